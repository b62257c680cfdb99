//! The nodes of a run, their settings, and the operator's access to them.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::oracle::DEFAULT;
use crate::{
    revocation::{ask, site, write_users},
    support::{
        Node, ReplyExt, Security, Site,
        relays::{Cut, Relays},
        wait::{TIMEOUT, eventually, wait_for},
        wire::Value,
    },
};

/// A key that stays in the first set, and one that moves to the second.
pub const STAMP_KEYS: [&str; 2] = ["b", "a"];
/// The value of these keys is this text, the number of a step, and a semicolon.
pub const STAMP: &str = "stamp=";
/// Part of every name and value that a revoked client tries to store.
pub const TRACE: &str = "trace";
/// How long the operator waits for a node that is cut off.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Role {
    /// A member of the first set, or a single primary.
    Member,
    /// A node that becomes a member when the deployment settles.
    Spare,
    Replica,
    SecondSet,
}

impl Role {
    pub fn set(self) -> usize {
        usize::from(self == Role::SecondSet)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The password of `default` is a flag. The others are lines of the ACL file.
    pub passwords: BTreeMap<String, String>,
    /// Whether the lines end with a rule that is unrelated to logins.
    pub has_rule: bool,
}

pub struct Deployment {
    pub nodes: Vec<Node>,
    pub roles: Vec<Role>,
    pub settings: Vec<Settings>,
    /// The one node that may be cut off, or is catching up. So the first set always has a quorum.
    pub disturbed: Option<(usize, Option<Cut>)>,
    /// The last step whose revocations the second set is known to have.
    pub contact: Option<u64>,
    pub relays: Relays,
    site: Site,
}

impl Deployment {
    pub fn new(security: Security) -> Deployment {
        let (mut site, (nodes, roles, settings, relays)) = (site(security), Default::default());
        site.flags.push("--segment-size=1MiB".into());
        Deployment { nodes, roles, settings, disturbed: None, contact: None, relays, site }
    }

    pub fn has_keys(&self) -> bool {
        self.site.security != Security::Plain
    }

    pub fn with_role(&self, role: Role) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.roles[*node] == role).collect()
    }

    pub fn is_disturbed(&self, node: usize) -> bool {
        self.disturbed.is_some_and(|(disturbed, _)| disturbed == node)
    }

    /// Starts new nodes. The cut applies to the last one.
    pub fn add(&mut self, role: Role, count: usize, settings: &Settings, cut: Option<Cut>) {
        let members =
            Vec::from_iter(self.with_role(Role::Member).iter().map(|at| self.relays.url(&self.nodes[*at])));
        let new = self.nodes.len()..self.nodes.len() + count;
        self.nodes.extend(new.clone().map(|node| self.site.node(format!("node{node}"), &[])));
        self.roles.resize(new.end, role);
        self.settings.resize(new.end, settings.clone());
        self.relays.add(&mut self.nodes[new.clone()]);
        for node in &mut self.nodes[new.clone()] {
            match role {
                Role::Member => {}
                Role::Spare => node.peers = members.clone(),
                Role::Replica => node.site.flags.push(format!("--replica-of={}", members[0])),
                Role::SecondSet => {
                    node.site.flags.extend([format!("--join={}", members[0]), "--allow-unreplicated".into()])
                }
            }
        }
        new.clone().for_each(|node| self.start(node, cut.filter(|_| node + 1 == new.end)));
    }

    pub fn write_settings(&mut self, node: usize) {
        let Settings { mut passwords, has_rule } = self.settings[node].clone();
        let flag = passwords.remove(DEFAULT).map(|password| format!("--requirepass={password}"));
        let rule = if has_rule { " -keys" } else { "" };
        let lines = passwords.iter().map(|(user, password)| format!("{user} >{password}{rule}"));
        self.nodes[node].flags = Vec::from_iter(flag);
        write_users(&mut self.nodes[node], &Vec::from_iter(lines.chain(["root >root".into()])));
    }

    /// Starts or restarts a node. Returns as soon as it listens, so that clients meet it before it has caught up.
    pub fn start(&mut self, index: usize, cut: Option<Cut>) {
        self.write_settings(index);
        self.disturbed = Some((index, cut));
        let (node, begun) = (&mut self.nodes[index], Instant::now());
        if node.is_running() {
            node.kill();
        }
        match cut {
            Some(cut) => self.relays.cut(node, cut),
            None => node.spawn(),
        }
        eventually(|| node.open(node.resp, PATIENCE).is_ok() || begun.elapsed() > PATIENCE);
    }

    /// How long the operator waits for a reply.
    pub fn patience(&self, node: usize) -> Duration {
        match self.disturbed {
            Some((cut_off, Some(_))) if cut_off == node => PATIENCE,
            Some(_) => 5 * PATIENCE,
            None => TIMEOUT,
        }
    }

    /// Runs a command once, as the operator.
    pub fn ask(&self, node: usize, line: &str) -> Result<Value, String> {
        let (patience, node) = (self.patience(node), &self.nodes[node]);
        let mut connection = node.open(node.resp, patience).map_err(|e| e.to_string())?;
        ask(&mut connection, &format!("AUTH {}", node.security.admin_key().unwrap_or("root root")))?;
        ask(&mut connection, "READONLY").ok();
        ask(&mut connection, line).map_err(|e| format!("{}: {e}", node.name))
    }

    /// Writes a stamp into the set of this role, and returns its primary.
    pub fn stamp(&self, role: Role, step: u64) -> usize {
        let (mut nodes, line) =
            (self.with_role(role), format!("SET {} {STAMP}{step};", STAMP_KEYS[role.set()]));
        nodes.sort_by_key(|node| self.is_disturbed(*node));
        let mut turns = nodes.into_iter().cycle();
        wait_for("a primary", || turns.next().map(|node| self.ask(node, &line).map(|_| node)).unwrap())
    }

    /// Ends the cut, completes the joins, and waits until all nodes are ready and all members vote.
    pub fn recover(&mut self) {
        self.relays.reconnect();
        self.disturbed = None;
        for spare in self.with_role(Role::Spare) {
            let target = format!("/cluster/nodes?url={}", self.relays.url(&self.nodes[spare]));
            self.nodes[0].insist("POST", &target, b"");
            self.roles[spare] = Role::Member;
        }
        self.nodes.iter().for_each(|node| node.wait_ready());
        for node in self.nodes.iter().filter(|node| !node.peers.is_empty()) {
            node.wait_json(TIMEOUT, "/health", "a whole set", |health| {
                health["checks"]["members"]["status"] == "ok"
            });
        }
    }

    /// Requires that this node shows no change by a revoked client.
    pub fn expect_no_trace(&self, node: usize) {
        let get = format!("GET {{{}}}{TRACE}", STAMP_KEYS[self.roles[node].set()]);
        for line in [&get, "ACL USERS", "CONFIG GET maxmemory-policy"] {
            let found = wait_for(line, || self.ask(node, line)).to_string();
            let is_changed = found.contains(TRACE) || found.contains("allkeys-lru");
            assert!(!is_changed, "a revoked client has made a change: {line} on node{node} is {found}");
        }
        if self.has_keys() {
            let keys = self.nodes[node].insist("GET", "/v1/api-keys", b"").text();
            assert!(!keys.contains(TRACE), "a revoked client has made a key: {keys}");
        }
    }
}
