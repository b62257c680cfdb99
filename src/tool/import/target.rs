//! The emberkeep that is written to: a server, or the primaries of its replica set or its cluster.

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet},
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::internal::{Address as NodeAddress, Shards, resp::Value as Reply, slot_of};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};

use super::{
    Options,
    address::Address,
    clock::ServerTime,
    connection::{Connection, Trouble},
    fingerprint::Fingerprint,
    origin::Origin,
    refusal::Refusal,
    source::{self, About, Source},
};
use crate::{
    error::{KEY_SETTING, VALUE_SETTING},
    name,
    node::skew::Skew,
};

/// How long entries are sent again while no node takes them, and the pause in between.
const REDIRECTED_MAX: Duration = Duration::from_secs(10);
const REDIRECTED_PAUSE: Duration = Duration::from_millis(50);

/// Why a key cannot be routed.
pub(super) const NO_OWNER: &str = "no node has the slot of a key";

/// Why a target refuses a string with a content type.
const TOO_OLD: &str = "release 0.3.0 or older cannot import its content type, so upgrade the target";

/// This number of probes is enough to meet several sets of a cluster.
const PROBES: usize = 8;

/// The server that is copied to.
#[derive(Debug)]
pub(super) struct Target {
    /// The node that was named.
    seed: Address,
    shards: Shards,
    nodes: HashMap<NodeAddress, Node>,
    /// The connections that read the keys which a node has already.
    readers: HashMap<NodeAddress, Source>,
    /// The evictions of the primaries when they were last asked, and the sum of the increases.
    evicted: (HashMap<NodeAddress, u64>, u64),
    /// The probes of the last entries that the target has stored.
    pub probes: Vec<ResumeProbe>,
    /// The clock of the named node when the connection was made. All deadlines are by it.
    pub(super) clock: ServerTime,
    /// The longest key or value that it reads, in bytes.
    bulk_len_max: u64,
}

/// A key that the target had. If it is gone after an interruption, so may be the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ResumeProbe {
    db: u32,
    key64: String,
    expires: Option<u64>,
}

impl ResumeProbe {
    pub(super) fn new(db: u32, key: &[u8], expires: Option<u64>) -> ResumeProbe {
        ResumeProbe { db, key64: URL_SAFE_NO_PAD.encode(key), expires }
    }

    /// Its database and its key.
    pub(super) fn key(&self) -> (u32, Vec<u8>) {
        (self.db, URL_SAFE_NO_PAD.decode(&self.key64).unwrap_or_default())
    }
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) connection: Connection,
    db: Option<u32>,
    /// How its clock differs from that of the named node.
    skew: Skew,
    /// The node has received deadlines since its clock was last read.
    has_new_deadlines: bool,
}

/// An entry to store.
#[derive(Debug)]
pub(super) struct Entry<'k> {
    /// Its key.
    pub key: &'k [u8],
    /// Its value.
    pub value: Cow<'k, [u8]>,
    /// The content type of a string.
    pub content_type: Option<String>,
    /// Set if the value is a collection, as `DUMP` returns it.
    pub collection: Option<Fingerprint>,
    /// What the report counts for the value.
    pub bytes: u64,
    /// When it expires by the target's clock, in milliseconds since 1970.
    pub expires: Option<u64>,
    /// When the key or the first of its fields expires.
    pub lasts_until: Option<u64>,
}

impl<'k> Entry<'k> {
    pub(super) fn string(
        key: &'k [u8],
        value: Cow<'k, [u8]>,
        content_type: Option<String>,
        expires: Option<u64>,
    ) -> Entry<'k> {
        Entry {
            key,
            bytes: value.len() as u64,
            value,
            content_type,
            collection: None,
            expires,
            lasts_until: expires,
        }
    }

    pub(super) fn into_fingerprint(self) -> Fingerprint {
        self.collection.unwrap_or_else(|| {
            Fingerprint::of_string(&self.value, self.content_type.as_deref(), self.expires)
        })
    }
}

/// The target's reply for one entry.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stored {
    /// The entry is stored.
    Copied,
    /// The key existed already, and was not changed.
    AlreadyThere,
    /// The target refused it, with this error.
    Refused(String),
}

impl Target {
    /// Connects, and reads the target's time and its limit.
    ///
    /// # Errors
    /// See [`Connection::open`]; `Fatal` also if this is not emberkeep, or is the source itself.
    pub(super) fn open(options: &Options, source: &About) -> Result<Target, Trouble> {
        let mut connection = Connection::open("target", &options.target)?;
        let about = source::about(&mut connection, &["server", "replication"])?;
        check(options, source, &about)?;
        let clock = connection.time()?;
        let reply = connection.ask(&[b"CONFIG", b"GET", b"proto-max-bulk-len"])?;
        let bulk_len_max = parameter(&reply).ok_or_else(|| connection.unexpected("CONFIG GET", &reply))?;
        let seed = options.target.clone();
        let shards = shards(&mut connection, &seed, &about)?;
        let nodes = [(seed.place(), Node::new(connection, Skew::default()))].into();
        let mut target = Target {
            seed,
            shards,
            nodes,
            readers: HashMap::new(),
            evicted: Default::default(),
            probes: Vec::new(),
            clock,
            bulk_len_max,
        };
        // The source may be one of the primaries that take the writes.
        for place in target.shards.nodes().to_vec().iter().filter(|place| **place != options.target.place()) {
            check(options, source, &source::about(&mut target.node(place)?.connection, &["server"])?)?;
        }
        Ok(target)
    }

    pub(super) fn node(&mut self, place: &NodeAddress) -> Result<&mut Node, Trouble> {
        if !self.nodes.contains_key(place) {
            let mut connection = Connection::open("target", &self.seed.at(place))?;
            let skew = self.skew_of(&mut connection)?;
            self.nodes.insert(place.clone(), Node::new(connection, skew));
        }
        Ok(self.nodes.get_mut(place).expect("it was just added"))
    }

    pub(super) fn reader(&mut self, place: &NodeAddress) -> Result<&mut Source, Trouble> {
        if !self.readers.contains_key(place) {
            let mut reader = Source::on(Connection::open("target", &self.seed.at(place))?);
            reader.about()?;
            self.readers.insert(place.clone(), reader);
        }
        Ok(self.readers.get_mut(place).expect("it was just added"))
    }

    /// The nodes that take writes.
    pub(super) fn primaries(&self) -> Vec<NodeAddress> {
        self.shards.nodes().to_vec()
    }

    /// The connection to the node that was named.
    pub(super) fn named(&mut self) -> &mut Connection {
        &mut self.nodes.get_mut(&self.seed.place()).expect("it is never removed").connection
    }

    /// How the clock of a server differs from that of [`now`](Self::now).
    pub(super) fn skew_of(&self, server: &mut Connection) -> Result<Skew, Trouble> {
        Ok(self.clock.skew_of(&server.time()?))
    }

    /// Why a node may have misread the deadlines since the last call. After that, open the target again.
    pub(super) fn clock_jump(&mut self) -> Result<Option<String>, Trouble> {
        for Node { connection, has_new_deadlines, .. } in self.nodes.values_mut() {
            if *has_new_deadlines && self.clock.has_jumped(&connection.time()?) {
                return Ok(Some(connection.jump_doubt()));
            }
            *has_new_deadlines = false;
        }
        Ok(None)
    }

    /// Its clock, if deadlines were sent that [`clock_jump`](Self::clock_jump) has not cleared.
    pub(super) fn unchecked_clock(&self) -> Option<ServerTime> {
        self.nodes.values().any(|node| node.has_new_deadlines).then_some(self.clock)
    }

    /// Repeats `attempt` while it returns a reason for that, and asks before each repetition which node takes which key.
    pub(super) fn rerouting<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Target) -> Result<Result<T, String>, Trouble>,
    ) -> Result<T, Trouble> {
        let (begun, seed) = (Instant::now(), self.seed.clone());
        loop {
            match attempt(self)? {
                Ok(done) => return Ok(done),
                Err(why) if begun.elapsed() > REDIRECTED_MAX => return Err(Trouble::Lost(why)),
                Err(_) => thread::sleep(REDIRECTED_PAUSE),
            }
            let about = source::about(self.named(), &["server", "replication"])?;
            self.shards = shards(self.named(), &seed, &about)?;
        }
    }

    /// The primary that takes this key.
    pub(super) fn owner(&self, key: &[u8]) -> Option<NodeAddress> {
        self.shards.owner(slot_of(key)).cloned()
    }

    /// The longest key or value that it takes.
    pub(super) fn bulk_len_max(&self) -> u64 {
        self.bulk_len_max
    }

    /// Keys that its primaries have evicted since their start. One that is met later counts from then on.
    ///
    /// # Errors
    /// `Lost` or `Fatal`.
    pub(super) fn evicted(&mut self) -> Result<u64, Trouble> {
        let is_first = self.evicted.0.is_empty();
        for place in self.shards.nodes().to_vec() {
            let now = source::about(&mut self.node(&place)?.connection, &["stats"])?.evicted;
            let before = self.evicted.0.insert(place, now).unwrap_or(if is_first { 0 } else { now });
            self.evicted.1 += now.saturating_sub(before);
        }
        Ok(self.evicted.1)
    }

    /// Why an entry of this size must not be sent, if it is too long: the target would close the connection.
    pub(super) fn too_long(&self, key: &[u8], value_len: u64) -> Option<String> {
        let (key_len, max) = (key.len() as u64, self.bulk_len_max);
        let (what, len, setting) =
            if key_len > max { ("key", key_len, KEY_SETTING) } else { ("value", value_len, VALUE_SETTING) };
        (len > max).then(|| format!("{what} exceeds proto-max-bulk-len, len={len} max={max} {setting}"))
    }

    /// The target's time in milliseconds since 1970, late by at most one network delay. With it, neither a wrong
    /// clock here nor a repeated copy makes a lifetime longer.
    pub(super) fn now(&self) -> u64 {
        self.clock.now().0
    }

    /// Stores entries in a database, and returns the result of each, in order. Without `overwrite`, an existing key
    /// is not changed.
    ///
    /// # Errors
    /// `Lost`: each may be stored or not. `Fatal` if the target refuses every entry.
    pub(super) fn store(
        &mut self,
        db: u32,
        entries: &[Entry<'_>],
        overwrite: bool,
    ) -> Result<Vec<Stored>, Trouble> {
        let mut results = Vec::from_iter(entries.iter().map(|_| None));
        let mut why = NO_OWNER.to_owned();
        self.rerouting(|target| {
            let mut by_node = HashMap::<NodeAddress, Vec<usize>>::new();
            for at in (0..entries.len()).filter(|at| results[*at].is_none()) {
                if let Some(node) = target.owner(entries[at].key) {
                    by_node.entry(node).or_default().push(at);
                }
            }
            for (place, places) in by_node {
                let (node, mut redirected) = (target.node(&place)?, HashSet::new());
                if places.iter().any(|at| entries[*at].lasts_until.is_some()) {
                    node.admit_deadlines()?;
                }
                let replies = node.set(db, places.iter().map(|at| &entries[*at]), overwrite)?;
                for (at, reply) in places.into_iter().zip(replies) {
                    match reply {
                        Reply::Error(text) if Refusal::of(&text).is_rerouted() => {
                            redirected.insert(entries[at].key);
                            why = format!("target {} refuses: {text}", place.authority());
                        }
                        // A later value of the same key must stay the last one.
                        _ if overwrite && redirected.contains(entries[at].key) => {}
                        Reply::Error(text)
                            if text == "ERR syntax error" && entries[at].content_type.is_some() =>
                        {
                            results[at] = Some(Stored::Refused(TOO_OLD.to_owned()));
                        }
                        reply => results[at] = Some(node.stored(reply)?),
                    }
                }
            }
            Ok(if results.iter().all(Option::is_some) { Ok(()) } else { Err(why.clone()) })
        })?;
        let results: Vec<_> = results.into_iter().flatten().collect();
        self.note_probes(db, entries, &results);
        Ok(results)
    }

    fn note_probes(&mut self, db: u32, entries: &[Entry<'_>], results: &[Stored]) {
        let is_there = |(_, stored): &(_, &Stored)| !matches!(stored, Stored::Refused(_));
        let mut stored: Vec<_> =
            entries.iter().zip(results).filter(is_there).map(|(entry, _)| entry).collect();
        // The keys that live longest make the best probes.
        stored.sort_by_key(|entry| entry.lasts_until.unwrap_or(u64::MAX));
        let probe = |entry: &Entry<'_>| ResumeProbe::new(db, entry.key, entry.lasts_until);
        self.probes.splice(..0, stored.into_iter().rev().take(PROBES).map(probe));
        self.probes.truncate(PROBES);
    }

    /// Whether one of these keys is gone, although it has not expired.
    ///
    /// # Errors
    /// `Lost` or `Fatal`.
    pub(super) fn has_lost(&mut self, probes: &[ResumeProbe]) -> Result<bool, Trouble> {
        for probe @ ResumeProbe { expires, .. } in probes {
            let (db, key) = probe.key();
            let owner = self.owner(&key);
            let node = self
                .node(&owner.ok_or_else(|| {
                    Trouble::Lost("no node of the target has the slot of a key".to_owned())
                })?)?;
            node.select(db)?;
            node.connection.stage(&[b"TYPE", &key]);
            match node.connection.send()?.pop() {
                Some(Reply::Error(text)) if !Shards::is_redirect(&text) => {
                    return Err(node.connection.refused(&text));
                }
                Some(Reply::Simple(kind)) if kind == "none" && expires.is_none_or(|at| at > self.now()) => {
                    return Ok(true);
                }
                _ => {}
            }
        }
        Ok(false)
    }
}

/// The nodes that take the writes for the server `seed`.
fn shards(connection: &mut Connection, seed: &Address, about: &About) -> Result<Shards, Trouble> {
    if about.is_cluster {
        let shards = connection.shards()?;
        if !source::is_only_primary(connection, &shards)? {
            return Ok(shards);
        }
    }
    Ok(Shards::of_one(match &about.primary {
        // During an election a follower still names the old primary.
        (host, port @ 1..) if about.is_replica && !about.has_lost_primary => {
            NodeAddress::new(host, *port).encrypted(seed.is_encrypted)
        }
        _ => seed.place(),
    }))
}

impl Node {
    fn new(connection: Connection, skew: Skew) -> Node {
        Node { connection, db: None, skew, has_new_deadlines: false }
    }

    /// Call it before deadlines are sent. Fails if this node would misread them.
    pub(super) fn admit_deadlines(&mut self) -> Result<(), Trouble> {
        self.has_new_deadlines = true;
        if self.skew.span() <= Skew::BETWEEN_NODES_MAX {
            return Ok(());
        }
        let what = "that of the node in --to, which would change TTLs: synchronise the clocks";
        Err(Trouble::fatal(format!("the clock of {} is {} {what}", self.connection.name, self.skew)))
    }

    pub(super) fn select(&mut self, db: u32) -> Result<(), Trouble> {
        if db >= crate::databases::DATABASES.into() {
            return Err(Trouble::fatal(format!(
                "the source has keys in database {db}, which emberkeep lacks: copy the others with --db"
            )));
        }
        if self.db != Some(db) {
            self.connection.ask(&[b"SELECT", db.to_string().as_bytes()])?;
            self.db = Some(db);
        }
        Ok(())
    }

    fn set<'e>(
        &mut self,
        db: u32,
        entries: impl Iterator<Item = &'e Entry<'e>>,
        overwrite: bool,
    ) -> Result<Vec<Reply>, Trouble> {
        self.select(db)?;
        for entry in entries {
            let end = entry.expires.map(|ms| ms.to_string());
            if entry.collection.is_some() {
                let end = end.as_deref().unwrap_or("0").as_bytes();
                let words = [&b"RESTORE"[..], entry.key, end, &entry.value, b"ABSTTL", b"REPLACE"];
                self.connection.stage(&words[..words.len() - usize::from(!overwrite)]);
                continue;
            }
            let mut words = vec![&b"SET"[..], entry.key, &entry.value];
            if !overwrite {
                words.push(b"NX");
            }
            if let Some(end) = &end {
                words.extend([&b"PXAT"[..], end.as_bytes()]);
            }
            if let Some(content_type) = &entry.content_type {
                words.extend([&b"MEDIATYPE"[..], content_type.as_bytes()]);
            }
            self.connection.stage(&words);
        }
        self.connection.send()
    }

    pub(super) fn stored(&self, reply: Reply) -> Result<Stored, Trouble> {
        match reply {
            Reply::Simple(_) => Ok(Stored::Copied),
            Reply::Nil => Ok(Stored::AlreadyThere),
            Reply::Error(text) if text.starts_with("BUSYKEY") => Ok(Stored::AlreadyThere),
            Reply::Error(text) if Refusal::of(&text).concerns_all_keys() => {
                Err(self.connection.refused(&text))
            }
            Reply::Error(text) => Ok(Stored::Refused(text)),
            reply => Err(self.connection.unexpected("SET", &reply)),
        }
    }
}

/// Refuses a server that must not be written to.
fn check(options: &Options, source: &About, target: &About) -> Result<(), Trouble> {
    let to = &options.target;
    let from = match &options.source {
        Origin::Server(address) => format!("redis://{address}"),
        other => other.to_string(),
    };
    if target.server_name != name::PRODUCT {
        let found = if target.server_name.is_empty() { "Redis" } else { &target.server_name };
        let right = if source.server_name == name::PRODUCT {
            let from = &options.source;
            format!(
                "to copy from there into the emberkeep at {from}: emberkeep import redis://{to} --to {from}"
            )
        } else {
            format!("name emberkeep's Redis-compatible port: emberkeep import {from} --to HOST:PORT")
        };
        return Err(Trouble::fatal(format!("target {to} is {found}, not emberkeep\n{right}")));
    }
    if !source.run_id.is_empty() && source.run_id == target.run_id {
        return Err(Trouble::fatal(
            "source and target are the same server; name emberkeep's Redis-compatible port with --to",
        ));
    }
    Ok(())
}

/// The number in a reply to CONFIG GET of one parameter.
fn parameter(reply: &Reply) -> Option<u64> {
    let Reply::Array(parts) = reply else { return None };
    let [_, Reply::Bulk(value)] = &parts[..] else { return None };
    std::str::from_utf8(value).ok()?.parse().ok()
}
