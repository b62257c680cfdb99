//! Random sequences of grants, revocations, edited settings, restarts, partitions, healing, joins and promotions.
//!
//! After each step the operator writes a *stamp* with the number of the step, and [`clients`] use old and new credentials.
//!
//! * A deleted identity, or a login after the revocation of its password, reads no later stamp and changes nothing.
//! * A second set is bound by that from the moment at which it is known to be in contact.
//! * Whenever the faults have ended, every node accepts every valid credential, and refuses every revoked one.
//!
//! Not drawn, because they may restore access: commands and edits that grant it again, restores, and the promotion of a
//! lagging replica.

mod clients;
mod deployment;
mod oracle;
mod steps;

use emberkeep::internal::tool::crash_test::random::Random;

use self::{
    clients::Clients,
    deployment::{Deployment, Role, STAMP, STAMP_KEYS, Settings},
    oracle::{Change, DEFAULT, Oracle},
    steps::{ALL, COMMANDS, EDITS, Edit, JOINS, PARTITIONS, RESTARTS, Step},
};
use super::{wait_login, wait_refusal};
use crate::support::{
    Security, budget,
    size::{number, seed, sized},
    wait::wait_for,
    wire::ValueExt,
};

#[test]
fn sampled_histories_of_a_set_that_begins_open_keep_revocations() {
    explore(3, Security::Plain, "", &[COMMANDS, PARTITIONS]);
}

#[test]
fn sampled_histories_of_a_set_with_tls_and_keys_keep_revocations() {
    explore(3, Security::TlsAndKeys, "first", &[COMMANDS, JOINS, &PARTITIONS[..1]]);
}

#[test]
fn sampled_histories_of_a_set_with_a_password_keep_revocations() {
    explore(3, Security::Plain, "first", &[COMMANDS, EDITS, RESTARTS]);
}

#[test]
fn sampled_histories_of_a_primary_and_its_replica_keep_revocations() {
    explore(1, Security::Keys, "first", ALL);
}

/// Each run takes the steps of `sample` in a random order, or at full size all steps.
fn explore(members: usize, security: Security, password: &str, sample: &[&[Step]]) {
    budget::reserve(2 * members);
    for seed in (seed()..).take(number("EMBERKEEP_REVOCATION_SEEDS").unwrap_or(1) as usize) {
        let size = sized(0, 1);
        println!("EMBERKEEP_FULL_SIZE={size} EMBERKEEP_SEED={seed} EMBERKEEP_REVOCATION_SEEDS=1 draws:");
        let mut random = Random::new(seed).part(security as u64).part(password.len() as u64);
        let (mut model, mut deck) = (Model::start(members, security, password), sized(sample, ALL).concat());
        while !deck.is_empty() {
            let step = deck.swap_remove(random.within(0..deck.len() as u64) as usize);
            // The number of draws in a step depends on timing, and must not affect the next step.
            model.random = Random::new(random.next());
            model.take(step);
        }
        model.settle();
        assert!(model.clients.reads > 0);
    }
}

struct Model {
    live: Deployment,
    oracle: Oracle,
    clients: Clients,
    random: Random,
    step: u64,
    /// The node that took the last stamp of the first set.
    primary: usize,
    /// The latest edit of each user, which other nodes can repeat. A node that was down would take an older one for new.
    edits: Vec<Edit>,
}

impl Model {
    fn start(members: usize, security: Security, password: &str) -> Model {
        let (mut live, mut oracle, mut settings) =
            (Deployment::new(security), Oracle::default(), Settings::default());
        oracle.acknowledge(0, DEFAULT, &Change::Secret(String::new()));
        for (user, password) in [(DEFAULT, password), ("ann", "first"), ("bob", "first"), ("eve", "first")] {
            if !password.is_empty() {
                oracle.acknowledge(0, user, &Change::Secret(password.into()));
                settings.passwords.insert(user.into(), password.into());
            }
        }
        live.add(Role::Member, members, &settings, None);
        if members == 1 {
            live.add(Role::Replica, 1, &settings, None);
        }
        let (clients, random) = (Clients::default(), Random::new(0));
        let mut model = Model { live, oracle, clients, random, step: 0, primary: 0, edits: vec![] };
        model.settle();
        model.add_key();
        model
    }

    fn begin(&mut self, what: &str) {
        self.step += 1;
        println!("{:3} (primary node{}) {what}", self.step, self.primary);
    }

    /// Ends a step.
    fn check(&mut self) {
        self.primary = self.live.stamp(Role::Member, self.step);
        self.run_clients();
        if !self.live.is_disturbed(self.primary) {
            self.live.expect_no_trace(self.primary);
        }
    }

    fn run_clients(&mut self) {
        self.clients.act(self.step, &self.oracle, &self.live, &mut Random::new(self.random.next()));
    }

    /// Ends all faults, and checks every credential on every node.
    fn settle(&mut self) {
        self.begin("settle");
        self.live.relays.reconnect();
        self.run_clients();
        self.live.recover();
        self.primary = self.live.stamp(Role::Member, self.step);
        for (index, node) in self.live.nodes.iter().enumerate() {
            self.wait_for_users(index);
            self.oracle.revoked().for_each(|credential| wait_refusal(node, &credential.login()));
            self.oracle.valid().for_each(|credential| drop(wait_login(node, &credential.login())));
            for key in self.oracle.valid().filter(|credential| credential.is_key()) {
                let mut client = node.client().with_key(Some(&key.secret));
                wait_for(&key.name, || client.ok("GET", &format!("/v1/keys/{}", STAMP_KEYS[0]), &[], b""));
            }
        }
        let second =
            self.live.roles.contains(&Role::SecondSet).then(|| self.live.stamp(Role::SecondSet, self.step));
        self.live.contact = second.map(|_| self.step);
        for (node, role) in self.live.roles.iter().enumerate() {
            wait_for("the stamp on every node", || {
                // A stamp that a cut has held back may overwrite a newer one.
                self.live.stamp([Role::Member, Role::SecondSet][role.set()], self.step);
                let found = self.live.ask(node, &format!("GET {}", STAMP_KEYS[role.set()]))?.to_string();
                found.contains(&format!("{STAMP}{};", self.step)).then_some(()).ok_or(found)
            });
        }
        self.check();
        second.into_iter().for_each(|primary| self.live.expect_no_trace(primary));
    }

    /// Waits until a node lists no deleted user. A refused login does not show that, if the user was off before.
    fn wait_for_users(&self, node: usize) {
        wait_for(&format!("node{node} to drop the deleted users"), || {
            let users = self.live.ask(node, "ACL USERS")?;
            let mut deleted = self.oracle.revoked().filter(|credential| credential.deleted.is_some());
            let listed = deleted.find(|deleted| users.items().iter().any(|user| user.text() == deleted.name));
            listed.map_or(Ok(()), |listed| Err(format!("{listed:?}")))
        });
    }
}

fn pick<T>(random: &mut Random, items: impl IntoIterator<Item = T>) -> Option<T> {
    let mut items = Vec::from_iter(items);
    let index = (random.next() as usize).checked_rem(items.len())?;
    Some(items.swap_remove(index))
}
