//! The configuration of the data set: the keys of clients, its functions, the settings of a replica set, and its place in a cluster.
//!
//! The configuration is in the log, so it is the same in all copies of the data set. Each change replaces the whole document with
//! one frame.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use emberkeep_client::internal::slot_of;
use emberkeep_storage::{
    AckBarrier, Level, Lsn,
    internal::{Config, Share, limits::CONFIG_LEN_MAX},
};
use serde::{Deserialize, Serialize, de::IgnoredAny};

use super::{
    ConfigStore,
    clock_lag::ClockLag,
    joins::Joins,
    key_rules::KeyRules,
    set_settings::Stored,
    upgrade::FORMAT_INCARNATIONS,
    users::{Users, json_len},
};
use crate::{
    authority::{Authority, Stage},
    error::{Code, Error, Result},
    placement::{FIRST, Placement, ServedSince, Slots, autoscale::Scaling, zone_policy::ZonePolicy},
    sync::MutexGuard,
};

/// The format version that added functions and the lag of the clock.
const FORMAT_FUNCTIONS: u16 = 2;
/// The format version that added zones, users, imports, and the steps of the autoscaler.
const FORMAT_ZONES: u16 = 3;
/// The format version that added joins, revocations, key rules and takeovers.
const FORMAT_OPERATIONS: u16 = 4;
/// Users, keys and functions may grow until the document has this length. The rest is kept for revocations.
const GROWN_LEN_MAX: usize = CONFIG_LEN_MAX - (8 << 10);

/// The content of the configuration. An unknown field is an error: it comes from a newer release.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::node) struct Document {
    /// The format version that the other fields need, if it is above 1. This field comes first, where the storage of replicas and
    /// backups looks for it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub format: u64,
    /// The primary was started with an operator's key, so every copy requires keys too.
    #[serde(default)]
    pub is_protected: bool,
    pub keys: Vec<StoredKey>,
    /// `None`: the set is not in a cluster, and has all keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,
    /// The minimum that a replica set adds to its vote terms to get the terms of LSNs.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub term_base: u64,
    /// The set serves no key until the cluster confirms its map: it began from a copy, was refused as one, or waits for a grant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_fenced: bool,
    /// The limits, the eviction policy, and the notifications of a replica set.
    #[serde(default, skip_serializing_if = "Stored::is_empty")]
    pub settings: Stored,
    /// The libraries of `FUNCTION LOAD`, as `functions` encodes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub functions: Option<String>,
    #[serde(default, skip_serializing_if = "ClockLag::is_zero")]
    pub clock_lag: ClockLag,
    #[serde(default, skip_serializing_if = "StoredZones::is_empty")]
    pub zones: StoredZones,
    #[serde(default, skip_serializing_if = "Scaling::is_empty")]
    pub scaling: Scaling,
    #[serde(default, skip_serializing_if = "Users::is_empty")]
    pub users: Users,
    /// The last import.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<Import>,
    #[serde(default, skip_serializing_if = "Joins::is_empty")]
    pub joins: Joins,
    #[serde(default, skip_serializing_if = "KeyRules::is_empty")]
    pub key_rules: KeyRules,
    #[serde(default, skip_serializing_if = "has_seen_no_force")]
    pub authority: Authority,
    /// Release 0.3.0 has recorded its takeovers here.
    #[serde(default, skip_serializing, rename = "takeovers")]
    _takeovers: IgnoredAny,
    /// The cluster has not accepted a takeover that this set began under release 0.3.0. It counts as refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_over: bool,
}

fn has_seen_no_force(authority: &Authority) -> bool {
    *authority == Authority::default()
}

/// An import that repeats the writes of another server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Import {
    /// Keeps the tools of an earlier import out.
    pub id: String,
    pub state: ImportState,
    /// Texts that the import tool stores for its later runs, such as the settings of the source before its fence.
    pub notes: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ImportState {
    Running,
    Complete,
    Aborted,
}

/// The zones of a replica set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredZones {
    pub policy: ZonePolicy,
    /// The last `--zone` of each member, so that it is known while the member is silent.
    pub members: BTreeMap<u64, String>,
}

impl StoredZones {
    pub(crate) fn is_empty(&self) -> bool {
        *self == StoredZones::default()
    }
}

/// The key of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredKey {
    pub(in crate::node) id: String,
    pub(in crate::node) name: String,
    pub(in crate::node) role: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(in crate::node) prefix64: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::node) databases: Vec<u16>,
    pub(in crate::node) sha256: String,
    pub(in crate::node) created_ms: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Why a fenced set with an incarnation in this stage serves no key.
pub(in crate::node) fn why_fenced(stage: Stage) -> &'static str {
    match stage {
        Stage::Serving => {
            "this replica set is a copy or may have been removed, and serves no key until the cluster confirms its map: stop the \
             original of a copy, start the other sets, and remove lost ones with `cluster forget`"
        }
        Stage::Asking => {
            "this node replaces its set, and serves no key until the cluster has granted that: start the other sets; if the \
             first set has moved, restart a node of each later set with --join and its address"
        }
        Stage::Announcing => {
            "this node replaces the first set, and serves no key until all other sets have stored that: start them, or remove \
             lost ones with `cluster forget`"
        }
        Stage::Refused => {
            "the cluster has refused to replace this set by this node, which serves no key: to insist, stop the other nodes of \
             the set, and repeat `promote --force` or `cluster recover`"
        }
    }
}

const FENCED: &str = "this replica set serves no key until the cluster confirms its map, because it is a copy or was replaced, or \
                      waits to replace another: see /health";

/// # Errors
/// `Moving`. Clients retry that, which suits the short wait during a promotion.
pub(in crate::node) fn refuse_if_fenced(is_fenced: bool) -> Result<()> {
    if is_fenced { Err(Error::new(Code::Moving, FENCED)) } else { Ok(()) }
}

impl Document {
    pub(in crate::node) fn parse(bytes: &[u8]) -> Result<Document> {
        if bytes.is_empty() {
            return Ok(Document::default());
        }
        serde_json::from_slice(bytes).or_else(|e| Document::with_missing_hosts(bytes).ok_or(e)).map_err(|e| {
            let what = "the configuration of the data set was written by a newer release, or is damaged";
            Error::new(Code::Unsupported, format!("{what}: {e}"))
        })
    }

    /// Preview 2 could store an address of the first set without its host, as `http://:6379`. The set corrects the
    /// placeholder when it starts with `--advertise`.
    fn with_missing_hosts(bytes: &[u8]) -> Option<Document> {
        let mut document: serde_json::Value = serde_json::from_slice(bytes).ok()?;
        let nodes = document.pointer_mut("/placement/map/sets/1/nodes")?;
        *nodes = serde_json::from_str(&nodes.to_string().replace("://:", "://localhost:")).ok()?;
        serde_json::from_value(document).ok()
    }

    fn format_needed(&self) -> u16 {
        if self.settings.max_items.is_some() || !has_seen_no_force(&self.authority) {
            FORMAT_INCARNATIONS
        } else if !self.joins.is_empty()
            || !self.users.revoked.is_empty()
            || !self.key_rules.is_empty()
            || self.takes_over
        {
            FORMAT_OPERATIONS
        } else if !self.zones.is_empty()
            || !self.scaling.is_empty()
            || !self.users.is_empty()
            || self.import.is_some()
        {
            FORMAT_ZONES
        } else if self.functions.is_some() || !self.clock_lag.is_zero() {
            FORMAT_FUNCTIONS
        } else {
            0
        }
    }

    /// # Errors
    /// `InvalidArgument` if an addition has taken the room for revocations.
    pub(crate) fn check_room(&self) -> Result<()> {
        match json_len(self) {
            ..=GROWN_LEN_MAX => Ok(()),
            len => Err(Error::invalid(format!(
                "the users, API keys and functions are too long together, len={len} max={GROWN_LEN_MAX}"
            ))),
        }
    }

    /// The length that the other fields leave to the users.
    pub(crate) fn room_for_users(&self) -> usize {
        (GROWN_LEN_MAX + json_len(&self.users)).saturating_sub(json_len(self))
    }

    pub(crate) fn is_importing(&self) -> bool {
        self.import.as_ref().is_some_and(|import| import.state == ImportState::Running)
    }

    pub(crate) fn served(&self) -> Slots {
        self.placement.as_ref().map_or_else(Slots::all, Placement::served)
    }
}

/// The changes of the document that this process has seen.
#[derive(Debug, Default)]
pub(in crate::node) struct History {
    /// The last document that `served` knows.
    lsn: Option<Lsn>,
    served: ServedSince,
    /// The document that this node is writing, and its slots.
    writing: Option<(Arc<[u8]>, Slots)>,
}

impl History {
    /// Notes the current document. One that cannot be read serves nothing.
    fn catch_up(&mut self, config: &Config) {
        if self.lsn.replace(config.lsn) == Some(config.lsn) {
            return;
        }
        let slots = match self.writing.take() {
            Some((bytes, slots)) if bytes == config.bytes => slots,
            // Another node has written the document, and perhaps others before it.
            _ => {
                self.served.interrupt();
                Document::parse(&config.bytes).map(|document| document.served()).unwrap_or_default()
            }
        };
        self.served.change_to(slots);
    }
}

/// The keys that a set serves according to its configuration.
#[derive(Debug)]
struct Served {
    slots: Slots,
    is_changing: bool,
    is_importing: bool,
}

impl Share for Served {
    fn has(&self, key: &[u8]) -> bool {
        self.slots.has(slot_of(key))
    }

    fn is_changing(&self) -> bool {
        self.is_changing
    }

    fn is_importing(&self) -> bool {
        self.is_importing
    }
}

/// The keys that this set serves, for the engine. None if the document cannot be read: another set may have them.
pub(in crate::node) fn share_of(config: &[u8]) -> Option<Arc<dyn Share>> {
    let served = match Document::parse(config) {
        Ok(document) if document.placement.is_none() && !document.is_importing() => return None,
        Ok(document) => Served {
            slots: document.served(),
            is_changing: document.placement.as_ref().is_some_and(Placement::is_changing),
            is_importing: document.is_importing(),
        },
        Err(_) => Served { slots: Slots::default(), is_changing: true, is_importing: false },
    };
    Some(Arc::new(served))
}

/// The protected prefixes, for the engine. A document that cannot be read may protect any key.
pub(in crate::node) fn never_evict_of(config: &[u8]) -> Vec<Vec<u8>> {
    match Document::parse(config) {
        Ok(document) => document.key_rules.never_evict.into_iter().map(String::into_bytes).collect(),
        Err(_) => vec![Vec::new()],
    }
}

/// The stored limits of keys and values, for the engine. Zero leaves a limit at its default.
pub(in crate::node) fn sizes_of(config: &[u8]) -> (usize, usize) {
    let rules = Document::parse(config).unwrap_or_default().key_rules;
    (rules.max_key_bytes.unwrap_or(0) as usize, rules.max_value_bytes.unwrap_or(0) as usize)
}

/// How far the time of the log is behind the system clock.
pub(in crate::node) fn clock_lag_of(config: &[u8]) -> Duration {
    Document::parse(config).map(|document| document.clock_lag.span()).unwrap_or_default()
}

/// Whether this is the placement of a set that has inherited its settings.
pub(in crate::node) fn is_joined(placement: &Placement) -> bool {
    !placement.is_awaited() && placement.own != FIRST
}

/// The stored settings, for the engine. `None` if the document cannot be read: it may forbid any eviction.
pub(in crate::node) fn settings_of(config: &[u8]) -> Option<Stored> {
    Document::parse(config).ok().map(|document| document.settings)
}

/// Whether this configuration has neither a memory limit nor an eviction policy.
pub(crate) fn has_no_stored_limits(config: &[u8]) -> bool {
    settings_of(config).is_none_or(|stored| stored.max_bytes.is_none() && stored.eviction.is_none())
}

impl ConfigStore {
    pub(in crate::node) fn document(&self) -> Result<Document> {
        Document::parse(&self.storage.engine.config().bytes)
    }

    /// The document, parsed once after each change. One that cannot be read is empty here, and `access` reports it.
    pub(in crate::node) fn cached_document(&self) -> Arc<Document> {
        let lsn = self.storage.engine.config_lsn();
        let mut cached = self.cached.lock();
        if cached.0 != lsn {
            *cached = (lsn, Arc::new(self.document().unwrap_or_default()));
        }
        cached.1.clone()
    }

    /// The slots of this primary, and since when it has served them.
    pub(crate) fn served_since(&self) -> ServedSince {
        self.history().served.clone()
    }

    /// Locks the history and updates it. Do not lock keys while holding the guard: a script locks keys first, then calls this.
    fn history(&self) -> MutexGuard<'_, History> {
        let mut history = self.history.lock();
        history.catch_up(&self.storage.engine.config());
        history
    }

    /// Changes the document; an error changes nothing. The reply must wait for the barrier: then the change is on the disk.
    ///
    /// # Errors
    /// The errors of `change`, and of a write; `ReadOnly` on a replica.
    pub(in crate::node) fn change_document<T>(
        &self,
        change: impl FnOnce(&mut Document) -> Result<T>,
    ) -> Result<(T, AckBarrier)> {
        let _turn = self.configuring.lock();
        let before = self.storage.engine.config().bytes;
        let mut document = Document::parse(&before)?;
        let outcome = change(&mut document)?;
        if self.format_version() < FORMAT_INCARNATIONS && !has_seen_no_force(&document.authority) {
            // The forced command has checked the nodes that answer. Followers raise their version when this frame arrives.
            self.storage.engine.upgrade_format_to(FORMAT_INCARNATIONS).map_err(Error::from_engine)?;
            tracing::warn!("a forced command has raised the data to format version {FORMAT_INCARNATIONS}");
        }
        if self.format_version() < FORMAT_INCARNATIONS {
            document.settings.max_items = None;
        }
        document.format = document.format_needed().into();
        let bytes = serde_json::to_vec(&document).expect("names and numbers are valid JSON");
        let mut barrier = AckBarrier::new(self.storage.engine.config_lsn(), Level::Disk);
        if bytes != *before {
            // An unreadable document would lock out every client, also after a restart.
            serde_json::from_slice::<Document>(&bytes).map_err(|e| {
                Error::invalid(format!("the new configuration of the data set is invalid: {e}"))
            })?;
            // The placement of keys must survive a power failure, even if this server rarely syncs.
            let level = (!self.storage.is_memory_only()).then_some(Level::Disk);
            self.history().writing = Some((bytes[..].into(), document.served()));
            let written = self.storage.engine.set_config(&bytes, level);
            // `history` first notes the new document, if it was written.
            self.history().writing = None;
            written.map_err(Error::from_engine)?.defer(&mut barrier);
        }
        Ok((outcome, barrier))
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread, time::Duration};

    use super::*;
    use crate::node::{Key, Node, set_settings::Chosen};

    /// No recorded directory has a drained set or a running import.
    #[test]
    fn the_fields_of_format_3_keep_their_bytes() {
        let stored = concat!(
            r#"{"format":3,"is_protected":false,"keys":[],"#,
            r#""zones":{"policy":{"revision":2,"primary":"east","voting":["east"]},"members":{"7":"west"}},"#,
            r#""scaling":{"wanted":2,"drained":[{"number":3,"weight":1,"data_set":"ab","node":"http://cache7:8080"}]},"#,
            r#""import":{"id":"cd","state":"running","notes":{"a":"b"}}}"#,
        );
        assert_eq!(serde_json::to_string(&Document::parse(stored.as_bytes()).unwrap()).unwrap(), stored);
    }

    #[test]
    fn a_join_keeps_its_bytes_and_needs_format_4() {
        let stored = concat!(
            r#"{"format":4,"is_protected":false,"keys":[],"#,
            r#""joins":{"9":{"http":"http://cache5:8080","replaces":[7],"only_if_gone":true}}}"#,
        );
        let document = Document::parse(stored.as_bytes()).unwrap();
        assert_eq!((&*serde_json::to_string(&document).unwrap(), document.format_needed()), (stored, 4));
    }

    #[test]
    fn revoked_passwords_keep_their_bytes_and_need_format_4() {
        let stored = concat!(
            r#"{"format":4,"is_protected":false,"keys":[],"#,
            r#""users":{"revision":2,"all":{},"configured":{},"revoked":["0123456789abcdef"]}}"#,
        );
        let document = Document::parse(stored.as_bytes()).unwrap();
        assert_eq!((&*serde_json::to_string(&document).unwrap(), document.format_needed()), (stored, 4));
    }

    #[test]
    fn key_rules_keep_their_bytes_and_need_format_4() {
        let stored = concat!(
            r#"{"format":4,"is_protected":false,"keys":[],"#,
            r#""key_rules":{"never_evict":["a:","b:"],"max_key_bytes":8192,"max_value_bytes":33554432}}"#,
        );
        let document = Document::parse(stored.as_bytes()).unwrap();
        assert_eq!((&*serde_json::to_string(&document).unwrap(), document.format_needed()), (stored, 4));
    }

    #[test]
    fn the_takeovers_of_format_4_are_read_and_an_unaccepted_one_stays() {
        let with = |fields: &str| {
            format!(r#"{{"format":4,"is_protected":false,"keys":[],{fields}"takes_over":true}}"#)
        };
        let document = Document::parse(with(r#""takeovers":{"2":[7,99]},"#).as_bytes()).unwrap();
        assert_eq!((serde_json::to_string(&document).unwrap(), document.format_needed()), (with(""), 4));
    }

    #[test]
    fn incarnations_keep_their_bytes_and_need_format_5() {
        let stored = concat!(
            r#"{"format":5,"is_protected":false,"keys":[],"authority":{"own":{"number":9,"id":1},"stage":"asking","#,
            r#""obeys":{"number":0,"id":0},"grants":{"2":{"granted":{"number":7,"id":2},"decided":{"number":8,"id":3}}}}}"#,
        );
        let document = Document::parse(stored.as_bytes()).unwrap();
        assert_eq!((&*serde_json::to_string(&document).unwrap(), document.format_needed()), (stored, 5));
    }

    #[test]
    fn a_limit_of_items_needs_format_5() {
        let settings = r#""max_bytes":null,"eviction":{"value":"noeviction","flag":""},"notifications":null"#;
        for (format, items, needed) in
            [("", "", 0), (r#""format":5,"#, r#","max_items":{"value":9,"flag":9}"#, 5)]
        {
            let stored =
                format!(r#"{{{format}"is_protected":false,"keys":[],"settings":{{{settings}{items}}}}}"#);
            let document = Document::parse(stored.as_bytes()).unwrap();
            assert_eq!(
                (serde_json::to_string(&document).unwrap(), document.format_needed()),
                (stored, needed)
            );
        }
    }

    /// A script that held a key and called `INFO` deadlocked with a change, which waited for that key.
    #[test]
    fn the_served_slots_are_known_while_a_change_waits_for_a_transaction() {
        let node = Node::simulated();
        let before = node.config().served_since();
        let (has_begun, (ask, asked)) = (mpsc::channel(), mpsc::channel());
        thread::scope(|scope| {
            let served = node.transact(&mut AckBarrier::default(), |tx| {
                tx.peek(Key::from("key"));
                scope.spawn(|| {
                    let change = node.config().change_document(|document| {
                        document.settings.max_bytes = Some(Chosen { value: 2 << 30, flag: 1 << 30 });
                        Ok(has_begun.0.send(()))
                    });
                    change.unwrap().0.unwrap();
                });
                has_begun.1.recv().unwrap();
                scope.spawn(|| ask.send(node.config().served_since()));
                asked.recv_timeout(Duration::from_secs(10))
            });
            assert_eq!(served.unwrap(), before);
        });
        assert_eq!(node.config().served_since().since(before.last_change()), Slots::all());
    }
}
