//! The operator's actions and the faults. A step that does not apply to the deployment returns `None`.

use self::Step::*;
use super::{
    Model,
    deployment::Role,
    oracle::{Change, Credential, DEFAULT},
    pick,
};
use crate::{
    revocation::{ALL_RIGHTS, key_request, wait_login, wait_refusal},
    support::{
        ReplyExt,
        damage::{files, flip},
        relays::Cut,
        size::sized,
        wait::wait_for,
    },
};

#[derive(Clone, Copy)]
pub enum Step {
    AddUser,
    AddKey,
    Revoke,
    RequirePass,
    LoadFile,
    EditRule,
    EditUser,
    RepeatEdit,
    ForgetFlag,
    Restart,
    Partition(Cut),
    Damage,
    Join(Role),
    Promote,
}

pub const COMMANDS: &[Step] = &[AddUser, AddUser, AddKey, Revoke, Revoke, RequirePass];
pub const EDITS: &[Step] = &[LoadFile, EditRule, EditUser, EditUser, RepeatEdit, ForgetFlag, ForgetFlag];
pub const RESTARTS: &[Step] = &[Restart, Damage, Promote];
pub const PARTITIONS: &[Step] =
    &[Partition(Cut::Incoming), Partition(Cut::Incoming), Partition(Cut::Outgoing), Partition(Cut::Both)];
pub const JOINS: &[Step] = &[Join(Role::Spare), Join(Role::Replica), Join(Role::SecondSet)];
pub const ALL: &[&[Step]] = &[COMMANDS, COMMANDS, EDITS, RESTARTS, PARTITIONS, JOINS];

/// A change of one user's password in the settings. `None` is the absence of its line or flag.
#[derive(Clone, Debug)]
pub struct Edit {
    user: String,
    from: Option<String>,
    to: Option<String>,
}

impl Model {
    pub fn take(&mut self, step: Step) -> Option<()> {
        if self.live.disturbed.is_some() && !matches!(step, AddUser | AddKey | Revoke | RequirePass | Restart)
        {
            self.settle();
        }
        let (node, secret) = (pick(&mut self.random, 0..self.live.nodes.len())?, self.fresh("pw"));
        let member = pick(&mut self.random, self.live.with_role(Role::Member))?;
        let cut = pick(&mut self.random, [None, Some(Cut::Incoming), Some(Cut::Outgoing), Some(Cut::Both)])?;
        match step {
            AddUser => {
                let user = self.fresh("user");
                self.command(
                    &format!("ACL SETUSER {user} on >{secret} {ALL_RIGHTS}"),
                    &user,
                    Change::Secret(secret),
                )
            }
            AddKey => self.add_key(),
            Revoke => self.revoke(),
            RequirePass => {
                self.command(&format!("CONFIG SET requirepass {secret}"), DEFAULT, Change::Secret(secret))
            }
            LoadFile => self.load_file(member),
            EditRule => {
                self.live.settings[node].has_rule ^= true;
                self.restart(node, cut, "an edited rule")
            }
            EditUser => self.edit_user(member),
            RepeatEdit => self.repeat_edit(cut),
            ForgetFlag => self.forget_flag(member, cut),
            Restart => {
                let (node, cut) = self.live.disturbed.unwrap_or((node, cut));
                self.restart(node, cut, "the same settings")
            }
            Partition(cut) => self.partition(node, cut),
            Damage => self.damage(node, cut),
            Join(role) => self.join(role, node, cut),
            Promote => self.promote(),
        }
    }

    /// A name or a password for the next step.
    fn fresh(&self, prefix: &str) -> String {
        format!("{prefix}{}", self.step + 1)
    }

    fn is_set(&self) -> bool {
        self.live.with_role(Role::Member).len() > 1
    }

    /// A node that takes the operator's request. It is rarely one that cannot answer, since the oracle then learns nothing.
    fn entry(&mut self) -> Option<usize> {
        let (live, is_careless) = (&self.live, self.random.chance(10));
        let second = live.contact.map(|_| live.with_role(Role::SecondSet)).unwrap_or_default();
        let answers =
            |node| node == self.primary || !live.is_disturbed(node) && !live.is_disturbed(self.primary);
        let nodes = live.with_role(Role::Member).into_iter().chain(second);
        pick(&mut self.random, nodes.filter(|node| is_careless || answers(*node)))
    }

    fn record(&mut self, name: &str, outcome: Result<Change, String>) {
        match outcome {
            Ok(change) => self.oracle.acknowledge(self.step, name, &change),
            Err(error) => {
                println!("    the outcome for {name} is unknown: {error}");
                self.oracle.unknown.insert(name.into());
            }
        }
    }

    fn command(&mut self, line: &str, user: &str, change: Change) -> Option<()> {
        let node = self.entry()?;
        self.begin(&format!("node{node}: {line}"));
        self.record(user, self.live.ask(node, line).map(|_| change));
        self.check();
        Some(())
    }

    /// Creates or deletes an API key.
    fn request(&mut self, method: &str, target: &str, body: &str, name: &str) -> Option<()> {
        let node = self.entry().filter(|_| self.live.has_keys())?;
        self.begin(&format!("node{node}: {method} {target} {body}"));
        let mut client = self.live.nodes[node].client().with_timeout(self.live.patience(node));
        let outcome = client.ok(method, target, &[], body.as_bytes()).map(|reply| match method {
            "POST" => Change::Secret(reply.json()["key"].as_str().unwrap().into()),
            _ => Change::Delete,
        });
        self.record(name, outcome);
        self.check();
        Some(())
    }

    pub fn add_key(&mut self) -> Option<()> {
        let name = self.fresh("key");
        self.request("POST", "/v1/api-keys", &key_request(&name), &name)
    }

    fn revoke(&mut self) -> Option<()> {
        let may_be_off = self.random.chance(20);
        let candidates = self.oracle.existing().filter(|found| may_be_off || found.revoked.is_none());
        // Keys and the anonymous client are few, but have the most ways in.
        let candidates = candidates.flat_map(|found| vec![found; if found.opens_http() { 4 } else { 1 }]);
        let credential = pick(&mut self.random, candidates)?.clone();
        let (name, secret) = (&credential.name, self.fresh("pw"));
        match self.random.within(0..3) {
            _ if credential.is_key() => self.request("DELETE", &format!("/v1/api-keys/{name}"), "", name),
            0 if name != DEFAULT => self.command(&format!("ACL DELUSER {name}"), name, Change::Delete),
            1 if name != DEFAULT => self.command(&format!("ACL SETUSER {name} off"), name, Change::Off),
            _ => {
                self.command(&format!("ACL SETUSER {name} resetpass >{secret}"), name, Change::Secret(secret))
            }
        }
    }

    /// Loads a file with all valid users but one. The files of the other nodes become stale.
    fn load_file(&mut self, node: usize) -> Option<()> {
        let users = Vec::from_iter(self.oracle.existing().filter(|found| found.is_named_user()).cloned());
        let (dropped, passwords) = (pick(&mut self.random, &users)?, &mut self.live.settings[node].passwords);
        let kept = users.iter().filter(|user| user.revoked.is_none() && user.name != dropped.name);
        passwords.retain(|user, _| user == DEFAULT);
        passwords.extend(kept.map(|user| (user.name.clone(), user.secret.clone())));
        self.begin(&format!("node{node}: ACL LOAD of {:?}", self.live.settings[node]));
        self.live.write_settings(node);
        self.edits.retain(|edit| edit.user == DEFAULT);
        let outcome = self.live.ask(node, "ACL LOAD").map(|_| Change::Delete);
        for Credential { name, .. } in &users {
            if outcome.is_err() || !self.live.settings[node].passwords.contains_key(name) {
                self.record(name, outcome.clone());
            }
        }
        self.check();
        Some(())
    }

    /// Adds a line, deletes one, or replaces a password. That counts as acknowledged once all members show it.
    fn edit_user(&mut self, node: usize) -> Option<()> {
        let (passwords, new) = (&self.live.settings[node].passwords, [self.fresh("user"), DEFAULT.into()]);
        let users = passwords.keys().chain(&new).filter(|user| !self.oracle.unknown.contains(*user));
        let user = pick(&mut self.random, users)?.clone();
        let from = passwords.get(&user).cloned();
        let to = (user == DEFAULT || from.is_none() || self.random.chance(50)).then(|| self.fresh("pw"));
        let edit = Edit { user, from, to };
        self.begin(&format!("restart node{node} with {edit:?}"));
        self.write_edit(node, &edit);
        self.live.start(node, None);
        self.record(&edit.user, Ok(edit.to.clone().map_or(Change::Delete, Change::Secret)));
        for member in self.live.with_role(Role::Member) {
            self.wait_for_users(member);
            for credential in self.oracle.credentials.iter().filter(|found| found.name == edit.user) {
                match credential.revoked {
                    Some(_) => wait_refusal(&self.live.nodes[member], &credential.login()),
                    None => drop(wait_login(&self.live.nodes[member], &credential.login())),
                }
            }
        }
        self.edits.retain(|earlier| earlier.user != edit.user);
        self.edits.push(edit);
        self.check();
        Some(())
    }

    /// An edit reaches one more node, perhaps after commands have overruled it.
    fn repeat_edit(&mut self, cut: Option<Cut>) -> Option<()> {
        let edit = pick(&mut self.random, &self.edits)?.clone();
        let lacks_it =
            |node: &usize| self.live.settings[*node].passwords.get(&edit.user) == edit.from.as_ref();
        let node = pick(&mut self.random, (0..self.live.nodes.len()).filter(lacks_it))?;
        self.write_edit(node, &edit);
        self.restart(node, cut, &format!("the repeated {edit:?}"))
    }

    fn write_edit(&mut self, node: usize, edit: &Edit) {
        let passwords = &mut self.live.settings[node].passwords;
        passwords.remove(&edit.user);
        passwords.extend(edit.to.clone().map(|password| (edit.user.clone(), password)));
    }

    fn forget_flag(&mut self, node: usize, cut: Option<Cut>) -> Option<()> {
        let password = self.live.settings[node].passwords.get(DEFAULT)?;
        let is_stale = self.oracle.revoked().any(|old| old.name == DEFAULT && old.secret == *password);
        // A single node rightly drops a password that is still current.
        (self.is_set() || is_stale).then(|| self.live.settings[node].passwords.remove(DEFAULT))?;
        self.restart(node, cut, "no --requirepass")
    }

    fn restart(&mut self, node: usize, cut: Option<Cut>, with: &str) -> Option<()> {
        self.begin(&format!("restart node{node} with {with}, cut {cut:?}"));
        self.live.start(node, cut);
        self.run_clients();
        self.check();
        Some(())
    }

    /// A revocation follows at once, while the node still trusts its view.
    fn partition(&mut self, node: usize, cut: Cut) -> Option<()> {
        let followers = self.live.with_role(Role::Member).into_iter().filter(|node| *node != self.primary);
        let node = pick(&mut self.random, followers.chain([node]))?;
        self.begin(&format!("cut node{node}: {cut:?}"));
        self.live.disturbed = Some((node, Some(cut)));
        self.run_clients();
        self.live.relays.cut(&mut self.live.nodes[node], cut);
        self.primary = self.live.stamp(Role::Member, self.step);
        self.revoke()
    }

    /// The node copies all data again: a member heals, and a replica begins empty.
    fn damage(&mut self, node: usize, cut: Option<Cut>) -> Option<()> {
        let damaged = &mut self.live.nodes[node];
        if !damaged.peers.is_empty() {
            damaged.kill();
            files(&damaged.data_dir, "MANIFEST").iter().for_each(|file| flip(file, 20));
        } else if self.live.roles[node] == Role::Replica && node > 0 {
            damaged.kill();
            damaged.lose_disk();
        } else {
            return None;
        }
        self.restart(node, cut, "a damaged disk")
    }

    /// The new nodes get the settings of another one, however stale.
    fn join(&mut self, role: Role, template: usize, cut: Option<Cut>) -> Option<()> {
        // Adding a member needs an admin key.
        if !self.is_set() || role == Role::Spare && !self.live.has_keys() {
            return None;
        }
        let count = if self.random.chance(50) && role == Role::SecondSet { sized(1, 3) } else { 1 };
        let (first, settings) = (self.live.nodes.len(), self.live.settings[template].clone());
        self.begin(&format!("start {count} of {role:?} from node{first} with {settings:?}, cut {cut:?}"));
        self.live.add(role, count, &settings, cut);
        self.check();
        Some(())
    }

    fn promote(&mut self) -> Option<()> {
        if self.is_set() {
            self.live.nodes[self.primary].stop();
            return self.restart(self.primary, None, "a handover");
        }
        let replica = self.live.with_role(Role::Replica)[0];
        self.begin(&format!("promote node{replica}"));
        wait_for("the promotion", || self.live.ask(replica, "REPLICAOF NO ONE"));
        self.live.roles.swap(self.primary, replica);
        self.check();
        Some(())
    }
}
