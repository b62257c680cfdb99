//! The server that is read: its databases, their keys page by page, and values with their remaining TTLs.

use std::{collections::BTreeMap, time::Duration};

use emberkeep_client::internal::{Address as Place, Shards, resp::Value as Reply, slot_of};
use emberkeep_storage::DataType;

use super::{
    address::Address,
    connection::{Connection, Trouble},
};
use crate::{
    name,
    placement::{ServedSince, Slots},
};

/// The server that is copied from.
#[derive(Debug)]
pub(crate) struct Source {
    pub(super) connection: Connection,
    db: Option<u32>,
    /// A transaction may have keys of one slot only.
    is_cluster: bool,
    /// It is an Emberkeep that reports the content types of strings.
    has_content_types: bool,
    /// Slots of keys that were not read, because the server has sent the request elsewhere.
    pub(super) redirected: Slots,
}

/// Keys that one SCAN requests.
pub(crate) const PAGE_KEYS: u64 = 500;
/// Bytes of values that are requested at once. A single value may be larger.
pub(crate) const BATCH_BYTES: u64 = 8 << 20;

/// What a server reports about itself in INFO.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct About {
    /// Changes with each start; empty if the server does not report it.
    pub run_id: String,
    /// The product; empty for Redis, which does not name itself.
    pub server_name: String,
    /// Keys that it has evicted since its start.
    pub evicted: u64,
    /// Databases that have keys.
    pub keys: BTreeMap<u32, Keys>,
    /// The server answers as a node of Redis Cluster.
    pub is_cluster: bool,
    pub is_replica: bool,
    /// The Redis port of the primary of a replica, if that is known.
    pub primary: (String, u16),
    /// A replica is connected to its primary.
    pub follows: bool,
    /// A replica reports that it neither follows its primary nor copies from it.
    pub has_lost_primary: bool,
    /// The identity that all copies of an Emberkeep's data share; empty if it has none.
    pub data_set: String,
}

/// How many keys a database has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Keys {
    /// All keys.
    pub all: u64,
    /// The keys that expire.
    pub timed: u64,
}

/// A reply to SCAN.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Page {
    /// Where the next page begins; 0 after the last page.
    pub cursor: u64,
    /// May hold a key that another page held too.
    pub keys: Vec<Vec<u8>>,
}

/// The type of the value of a key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A string, with its length in bytes.
    Text(u64),
    /// A hash, a list, a set or a sorted set.
    Collection(DataType),
    /// The key does not exist any more.
    Gone,
    /// Another node has the key.
    Moved,
    /// A type that is not copied.
    Other(String),
}

/// A string with its attributes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Text {
    pub value: Vec<u8>,
    /// Its [`Lifetime`] in milliseconds; `None`: until it is deleted.
    pub expires: Option<u64>,
    pub content_type: Option<String>,
}

/// A value as it was read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Value {
    /// A string.
    Text(Text),
    /// The key has expired or was deleted meanwhile.
    Gone,
    /// Another node has the key now.
    Moved,
    /// The key has become another type meanwhile.
    Changed,
}

/// How to request the lifetime of a value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lifetime {
    /// The remaining time. Every server supports it, and clocks do not matter.
    Left,
    /// The exact end, in milliseconds since 1970. Requires Redis 7.0.
    End,
}

impl Lifetime {
    pub(crate) fn command(self) -> &'static str {
        match self {
            Lifetime::Left => "PTTL",
            Lifetime::End => "PEXPIRETIME",
        }
    }
}

/// Groups keys so that the values of each group can be requested at once.
pub(crate) fn batches<K>(keys: impl IntoIterator<Item = (K, u64)>) -> Vec<Vec<K>> {
    let (mut batches, mut bytes) = (vec![Vec::new()], 0);
    for (key, len) in keys {
        if bytes + len > BATCH_BYTES && bytes > 0 {
            batches.push(Vec::new());
            bytes = 0;
        }
        batches.last_mut().expect("there is always one").push(key);
        bytes += len;
    }
    batches.retain(|batch| !batch.is_empty());
    batches
}

impl Source {
    /// Connects.
    ///
    /// # Errors
    /// See [`Connection::open`].
    pub(crate) fn open(address: &Address) -> Result<Source, Trouble> {
        Connection::open("source", address).map(Source::on)
    }

    /// As [`open`](Self::open), for a question to a node that may hang.
    pub(crate) fn open_soon(address: &Address) -> Result<Source, Trouble> {
        Connection::open_within("source", address, Duration::from_secs(2)).map(Source::on)
    }

    pub(super) fn on(connection: Connection) -> Source {
        Source {
            connection,
            db: None,
            is_cluster: false,
            has_content_types: false,
            redirected: Slots::default(),
        }
    }

    /// Its primary or its replicas, and the primaries of its cluster if [`about`](Self::about) has found one.
    pub(crate) fn neighbours(&mut self) -> Result<Vec<Place>, Trouble> {
        let (info, mut about) = (self.connection.text("INFO", "replication")?, About::default());
        about.add(&info);
        let of_set = replicas(&info).into_iter().chain([about.primary]).filter(|(_, port)| *port > 0);
        let mut nodes = Vec::from_iter(of_set.map(|(host, port)| Place::new(host, port)));
        if self.is_cluster {
            nodes.extend(self.shards().iter().flat_map(Shards::nodes).cloned());
        }
        Ok(nodes)
    }

    /// The identity of the server, and its numbers of keys.
    ///
    /// # Errors
    /// `Lost` or `Fatal`.
    pub(crate) fn about(&mut self) -> Result<About, Trouble> {
        let about = about(&mut self.connection, &["server", "keyspace", "replication"])?;
        (self.is_cluster, self.has_content_types) = (about.is_cluster, about.server_name == name::PRODUCT);
        Ok(about)
    }

    /// As [`Connection::shards`].
    pub(crate) fn shards(&mut self) -> Result<Shards, Trouble> {
        self.connection.shards()
    }

    /// As [`Connection::clock_doubt`].
    pub(crate) fn clock_doubt(&mut self) -> Result<Option<String>, Trouble> {
        self.connection.clock_doubt()
    }

    /// Lets a replica in a cluster answer reads itself.
    pub(crate) fn read_here(&mut self) -> Result<(), Trouble> {
        self.connection.ask(&[b"READONLY"]).map(drop)
    }

    /// The slots that this server has as a primary. Redis does not say since when, so its migrating ones are left out.
    pub(crate) fn served_slots(&mut self) -> Result<ServedSince, Trouble> {
        let served = served_slots(&mut self.connection)?;
        self.is_cluster = served.is_some();
        Ok(served.unwrap_or_else(|| Slots::all().into()))
    }

    /// As [`is_only_primary`].
    pub(crate) fn is_only_primary(&mut self, shards: &Shards) -> Result<bool, Trouble> {
        is_only_primary(&mut self.connection, shards)
    }

    /// The slots of the set of an Emberkeep, as text. `None` if it hides the keys of some of them.
    pub(crate) fn visible_slots(&mut self) -> Result<Option<String>, Trouble> {
        let info = self.connection.text("INFO", "cluster")?;
        let is_whole = field(&info, "emberkeep_withheld_slots").is_none_or(|count| count == "0");
        Ok(is_whole.then(|| field(&info, "emberkeep_own_slots").unwrap_or_default().to_owned()))
    }

    /// The slots of the keys that were reported as moved since the last call.
    pub(crate) fn take_redirected(&mut self) -> Slots {
        std::mem::take(&mut self.redirected)
    }

    /// Chooses the database of the following reads.
    pub(crate) fn select(&mut self, db: u32) -> Result<(), Trouble> {
        if self.db != Some(db) {
            self.connection.ask(&[b"SELECT", db.to_string().as_bytes()])?;
            self.db = Some(db);
        }
        Ok(())
    }

    /// Why the content types of its strings are unknown, if [`about`](Self::about) has found an Emberkeep that is too old.
    pub(crate) fn hidden_content_types(&mut self) -> Result<Option<String>, Trouble> {
        let is_old = self.has_content_types && self.connection.lacks("OBJECT|MEDIATYPE")?;
        Ok(is_old
            .then(|| format!("{} runs release 0.3.0 or older, so upgrade it first", self.connection.name)))
    }

    /// Whether `BLESS` of Redis 8.12 protects any of its keys from eviction.
    pub(crate) fn has_protected_keys(&mut self) -> Result<bool, Trouble> {
        Ok(number(&self.connection.text("INFO", "stats")?, "blessed_keys") > 0)
    }

    /// Whether each of these keys is protected. One about which the server refuses to answer counts as protected.
    pub(crate) fn are_protected(&mut self, keys: &[Vec<u8>]) -> Result<Vec<bool>, Trouble> {
        keys.iter().for_each(|key| self.connection.stage(&[b"BLESS", b"GET", key]));
        let is_protected = |reply: &Reply| match reply {
            Reply::Array(flags) => !flags.is_empty(),
            Reply::Error(text) => text.starts_with("NOPERM"),
            _ => false,
        };
        Ok(self.connection.send()?.iter().map(is_protected).collect())
    }

    /// A page of keys of a database, about `count` of them.
    ///
    /// # Errors
    /// `Lost` or `Fatal`.
    pub(crate) fn scan(
        &mut self,
        db: u32,
        cursor: u64,
        pattern: Option<&str>,
        count: u64,
    ) -> Result<Page, Trouble> {
        self.select(db)?;
        let (cursor, count) = (cursor.to_string(), count.to_string());
        let mut words = vec![&b"SCAN"[..], cursor.as_bytes(), b"COUNT", count.as_bytes()];
        if let Some(pattern) = pattern {
            words.extend([&b"MATCH"[..], pattern.as_bytes()]);
        }
        let reply = self.connection.ask(&words)?;
        page(&reply).ok_or_else(|| self.connection.unexpected("SCAN", &reply))
    }

    /// The types of these keys, in the database that was scanned last.
    ///
    /// # Errors
    /// `Lost` or `Fatal`.
    pub(crate) fn kinds(&mut self, keys: &[Vec<u8>]) -> Result<Vec<Kind>, Trouble> {
        for key in keys {
            self.connection.stage(&[b"TYPE", key]);
            self.connection.stage(&[b"STRLEN", key]);
        }
        let replies = self.connection.send()?;
        let kind = |pair: &[Reply]| match pair {
            [Reply::Simple(name), _] if name == "none" => Ok(Kind::Gone),
            // Another client may change the type between the two commands.
            [Reply::Simple(name), Reply::Int(len)] if name == "string" => Ok(Kind::Text(len.unsigned_abs())),
            [Reply::Simple(name), Reply::Error(_)] if name == "string" => Ok(Kind::Text(0)),
            [Reply::Simple(name), _] => {
                let data_type = DataType::ALL.into_iter().find(|data_type| data_type.as_str() == name);
                Ok(data_type.map_or_else(|| Kind::Other(name.clone()), Kind::Collection))
            }
            [Reply::Error(text), _] if Shards::is_redirect(text) => Ok(Kind::Moved),
            [Reply::Error(text), _] => Err(self.connection.refused(text)),
            _ => Err(self.connection.unexpected("TYPE", &pair[0])),
        };
        let kinds = replies.chunks(2).map(kind).collect::<Result<Vec<_>, _>>()?;
        let moved = keys.iter().zip(&kinds).filter(|(_, kind)| **kind == Kind::Moved);
        self.redirected.add(&moved.map(|(key, _)| slot_of(key)).collect());
        Ok(kinds)
    }

    /// The values of these keys. Read in transactions, so that each lifetime belongs to its value even if other
    /// clients write.
    ///
    /// # Errors
    /// `Lost` or `Fatal`.
    pub(crate) fn values(&mut self, keys: &[&[u8]], lifetime: Lifetime) -> Result<Vec<Value>, Trouble> {
        let (command, width) = (lifetime.command(), 2 + usize::from(self.has_content_types));
        let groups: Vec<&[&[u8]]> =
            keys.chunks(if self.is_cluster { 1 } else { keys.len().max(1) }).collect();
        for group in &groups {
            self.connection.stage(&[b"MULTI"]);
            for key in *group {
                self.connection.stage(&[b"GET", key]);
                self.connection.stage(&[command.as_bytes(), key]);
                if self.has_content_types {
                    self.connection.stage(&[b"OBJECT", b"MEDIATYPE", key]);
                }
            }
            self.connection.stage(&[b"EXEC"]);
        }
        let (mut replies, mut values) = (self.connection.send()?.into_iter(), Vec::with_capacity(keys.len()));
        for group in groups {
            let mut replies: Vec<Reply> = replies.by_ref().take(width * group.len() + 2).collect();
            // `EXEC` only says that there was one.
            let error = replies
                .iter()
                .find_map(|reply| if let Reply::Error(text) = reply { Some(text.clone()) } else { None });
            match (error, replies.pop().unwrap_or(Reply::Nil)) {
                // `CROSSSLOT` means that another set has just joined a single server.
                (Some(text), _) if Shards::is_redirect(&text) || text.starts_with("CROSSSLOT") => {
                    values.extend(group.iter().map(|_| Value::Moved));
                }
                // Release 0.3.0 does not report content types.
                (Some(text), _) if self.has_content_types && text.starts_with("ERR unknown subcommand") => {
                    self.has_content_types = false;
                    return self.values(keys, lifetime);
                }
                (Some(text), _) => return Err(self.connection.refused(&text)),
                (None, Reply::Array(replies)) if replies.len() == width * group.len() => {
                    let mut replies = replies.into_iter();
                    while let (Some(value), Some(lifetime)) = (replies.next(), replies.next()) {
                        let content_type = match self.has_content_types.then(|| replies.next()).flatten() {
                            Some(Reply::Bulk(bytes)) => String::from_utf8(bytes).ok(),
                            _ => None,
                        };
                        values.push(self.value(value, (command, &lifetime), content_type)?);
                    }
                }
                (None, reply) => return Err(self.connection.unexpected("EXEC", &reply)),
            }
        }
        let moved = keys.iter().zip(&values).filter(|(_, value)| **value == Value::Moved);
        self.redirected.add(&moved.map(|(key, _)| slot_of(key)).collect());
        Ok(values)
    }

    fn value(
        &self,
        value: Reply,
        (command, lifetime): (&str, &Reply),
        content_type: Option<String>,
    ) -> Result<Value, Trouble> {
        match (value, lifetime) {
            (Reply::Bulk(value), &Reply::Int(ms @ (-1 | 1..))) => {
                Ok(Value::Text(Text { value, expires: u64::try_from(ms).ok(), content_type }))
            }
            (Reply::Bulk(_), Reply::Int(0 | -2)) | (Reply::Nil, _) => Ok(Value::Gone),
            (Reply::Error(text), _) if Shards::is_redirect(&text) => Ok(Value::Moved),
            (Reply::Error(text), _) if text.starts_with("WRONGTYPE") => Ok(Value::Changed),
            (Reply::Error(text), _) => Err(self.connection.refused(&text)),
            (_, lifetime) => Err(self.connection.unexpected(command, lifetime)),
        }
    }
}

/// Reads these sections of a server's INFO.
///
/// # Errors
/// `Lost` or `Fatal`.
pub(crate) fn about(connection: &mut Connection, sections: &[&str]) -> Result<About, Trouble> {
    let mut about = About::default();
    for section in sections {
        let text = connection.text("INFO", section)?;
        if field(&text, "emberkeep_loading").is_some() {
            return Err(Trouble::Lost("the server is loading its data".to_owned()));
        }
        about.add(&text);
    }
    Ok(about)
}

impl About {
    /// Why this server may lack writes.
    pub(crate) fn doubt(&self, server: &Address) -> Option<String> {
        let what = "is a replica without contact to a primary, so it may lack the latest writes";
        (self.is_replica && !self.follows).then(|| format!("{server} {what}"))
    }

    /// Reads the known fields from lines such as `run_id:…` and `db0:keys=12,expires=3`.
    fn add(&mut self, text: &str) {
        for (name, value) in text.lines().filter_map(|line| line.trim_end().split_once(':')) {
            match name {
                "run_id" => value.clone_into(&mut self.run_id),
                "server_name" => value.clone_into(&mut self.server_name),
                "emberkeep_data_set" => value.clone_into(&mut self.data_set),
                "evicted_keys" => self.evicted = value.parse().unwrap_or(0),
                "redis_mode" | "server_mode" => self.is_cluster = value == "cluster",
                "role" => self.is_replica = value == "slave",
                "master_host" => value.clone_into(&mut self.primary.0),
                "master_port" => self.primary.1 = value.parse().unwrap_or(0),
                "master_link_status" => {
                    (self.follows, self.has_lost_primary) = (value == "up", value == "down")
                }
                "master_sync_in_progress" => self.has_lost_primary &= value == "0",
                _ => {}
            }
            let db = name.strip_prefix("db").and_then(|db| db.parse().ok());
            let count = |name| value.split(',').find_map(|field| field.strip_prefix(name)?.parse().ok());
            if let (Some(db), Some(all)) = (db, count("keys=")) {
                self.keys.insert(db, Keys { all, timed: count("expires=").unwrap_or(0) });
            }
        }
    }
}

/// The value of a field of `INFO`.
pub(crate) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.trim_end().strip_prefix(name)?.strip_prefix(':'))
}

/// The number in a field of `INFO`, or 0 if the field is missing or has no unsigned number.
pub(crate) fn number(info: &str, name: &str) -> u64 {
    field(info, name).and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// The hosts and ports of the replicas in `INFO replication`, except those without a port.
pub(super) fn replicas(info: &str) -> Vec<(String, u16)> {
    let address = |line: &str| {
        let part = |name| line.split(',').find_map(|part| part.strip_prefix(name));
        Some((part("ip=")?.to_owned(), part("port=")?.parse().ok().filter(|port| *port > 0)?))
    };
    (0..).map_while(|number| field(info, &format!("slave{number}"))).filter_map(address).collect()
}

/// `None` outside a cluster.
fn served_slots(connection: &mut Connection) -> Result<Option<ServedSince>, Trouble> {
    let info = connection.text("INFO", "cluster")?;
    match field(&info, "emberkeep_served_slots") {
        Some(slots) => slots.parse().map(Some).map_err(Trouble::fatal),
        None if field(&info, "cluster_enabled") == Some("1") => {
            Ok(Some(own_slots(&connection.text("CLUSTER", "NODES")?).into()))
        }
        None => Ok(None),
    }
}

/// Whether this server is the only primary of its cluster. It may know itself by an address that does not work from here.
pub(crate) fn is_only_primary(connection: &mut Connection, shards: &Shards) -> Result<bool, Trouble> {
    Ok(shards.nodes().len() == 1 && served_slots(connection)?.is_none_or(|served| !served.all().is_empty()))
}

/// Reads the line of `CLUSTER NODES` about the node itself. A slot that it gives away is also listed as `[7->-ID]`.
fn own_slots(nodes: &str) -> Slots {
    let is_own = |line: &&str| line.split(' ').nth(2).is_some_and(|flags| flags.contains("myself"));
    let fields = || nodes.lines().filter(is_own).flat_map(|line| line.split_whitespace().skip(8));
    let mut slots = Slots::default();
    fields().filter_map(|range| range.parse().ok()).for_each(|range| slots.add(&range));
    slots.remove(
        &fields()
            .filter_map(|field| field.strip_prefix('[')?.split_once("->-")?.0.parse().ok())
            .filter(|slot| *slot < emberkeep_client::internal::SLOTS)
            .collect(),
    );
    slots
}

/// Reads a reply to `SCAN`, or to a scan of a collection.
pub(super) fn page(reply: &Reply) -> Option<Page> {
    let Reply::Array(parts) = reply else { return None };
    let [Reply::Bulk(cursor), keys] = &parts[..] else { return None };
    Some(Page { cursor: std::str::from_utf8(cursor).ok()?.parse().ok()?, keys: bulks(keys)? })
}

/// Reads an array of strings.
pub(super) fn bulks(reply: &Reply) -> Option<Vec<Vec<u8>>> {
    let Reply::Array(all) = reply else { return None };
    all.iter().map(|reply| if let Reply::Bulk(bytes) = reply { Some(bytes.clone()) } else { None }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_fields_are_found_among_other_lines() {
        let mut about = About::default();
        about.add("# Server\r\nredis_version:7.2.4\r\nserver_name:valkey\r\nrun_id:abc\r\n");
        about.add("# Stats\r\nexpired_keys:1\r\nevicted_keys:7\r\n");
        about.add("# Keyspace\r\ndb0:keys=12,expires=3,avg_ttl=0\r\ndb11:keys=1,expires=0\r\ndbx:keys=1\r\ndb3:k=1\r\n");
        let keys = [(0, Keys { all: 12, timed: 3 }), (11, Keys { all: 1, timed: 0 })].into();
        assert_eq!(
            about,
            About {
                run_id: "abc".into(),
                server_name: "valkey".into(),
                evicted: 7,
                keys,
                ..About::default()
            }
        );
    }

    #[test]
    fn a_slot_that_is_migrating_is_left_out() {
        let nodes = "a h:1@2 master - 0 0 1 connected 20-30\nb h:3@4 myself,master - 0 0 2 connected 0-9 12 [5->-a] [20-<-a]\n";
        assert_eq!(own_slots(nodes).to_string(), "0-4,6-9,12");
    }

    #[test]
    fn a_batch_is_bounded_unless_one_value_alone_is_longer() {
        let key = |len| (&b"k"[..], len);
        let sizes =
            |lens: &[u64]| batches(lens.iter().map(|&len| key(len))).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(&[]), [0; 0]);
        assert_eq!(sizes(&[1, BATCH_BYTES - 1, 1]), [2, 1]);
        assert_eq!(sizes(&[BATCH_BYTES * 2, 0, BATCH_BYTES * 2]), [1, 2]);
    }

    #[test]
    fn a_malformed_reply_to_scan_is_no_page() {
        let bulk = |text: &str| Reply::Bulk(text.into());
        let of = |parts: &[Reply]| page(&Reply::Array(parts.to_vec()));
        let keys = Reply::Array(vec![bulk("a"), bulk("b")]);
        let whole = Page { cursor: u64::MAX, keys: vec![b"a".into(), b"b".into()] };
        assert_eq!(of(&[bulk("18446744073709551615"), keys.clone()]), Some(whole));
        for parts in [
            &[bulk("18446744073709551616"), keys.clone()][..],
            &[bulk("-1"), keys.clone()],
            &[Reply::Nil, keys.clone()],
            &[bulk("0"), Reply::Nil],
            &[bulk("0"), Reply::Array(vec![Reply::Nil])],
            &[bulk("0"), keys.clone(), Reply::Nil],
        ] {
            assert_eq!(of(parts), None, "{parts:?}");
        }
    }
}
