//! The source: one primary, or those of a cluster, and positions in their streams.

use std::{fmt, time::Duration};

use emberkeep_client::{Address as Place, SLOTS, slot_of};

use crate::{
    placement::Slots,
    tool::import::{
        address::Address,
        connection::{Connection, Trouble},
        source::field,
    },
};

const SILENCE_MAX: Duration = Duration::from_secs(20);

/// How far a set of the target is with a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// The replication id of the source.
    pub history: String,
    pub offset: u64,
    /// The database that the stream has selected there.
    pub db: u32,
    /// While a dump is loaded: the id of that attempt. The offset then counts its writes.
    pub copy: Option<String>,
}

impl Position {
    pub fn parse(text: &str) -> Option<Position> {
        let mut words = text.split(' ');
        let (history, offset, db) =
            (words.next()?.to_owned(), words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Position { history, offset, db, copy: words.next().map(str::to_owned) })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.history, self.offset, self.db)?;
        self.copy.iter().try_for_each(|copy| write!(f, " {copy}"))
    }
}

/// The stream of a primary.
#[derive(Debug)]
pub(super) struct Head {
    pub history: String,
    pub offset: u64,
    /// The history before its last promotion or restart, and the first offset that is not part of it.
    earlier: (String, u64),
    /// The first offset that it can still send, and the size of that backlog.
    pub backlog_from: u64,
    pub backlog_len: u64,
}

impl Head {
    /// Whether this position is in its history.
    pub fn continues(&self, position: &Position) -> bool {
        let offset = if position.copy.is_some() { 0 } else { position.offset };
        position.history == self.history && offset <= self.offset
            || position.history == self.earlier.0 && offset < self.earlier.1
    }
}

#[derive(Debug)]
pub(super) struct Shard {
    /// It depends on the slots alone, so it stays after a failover and changes with a resharding.
    pub name: String,
    pub slots: Slots,
    pub primary: Address,
    connection: Option<Connection>,
}

impl Shard {
    fn new(slots: Slots, primary: Address) -> Shard {
        Shard {
            name: format!("{:08x}", crc32fast::hash(slots.to_string().as_bytes())),
            slots,
            primary,
            connection: None,
        }
    }

    pub fn connection(&mut self) -> Result<&mut Connection, Trouble> {
        let open = self
            .connection
            .take()
            .map_or_else(|| Connection::open_within("source", &self.primary, SILENCE_MAX), Ok)?;
        Ok(self.connection.insert(open))
    }

    pub fn head(&mut self) -> Result<Head, Trouble> {
        let info = self.connection()?.text("INFO", "replication").inspect_err(|_| self.connection = None)?;
        if field(&info, "role") != Some("master") {
            return Err(Trouble::Lost(format!("source {} is no primary", self.primary)));
        }
        let text = |name| field(&info, name).unwrap_or_default().to_owned();
        let number = |name| text(name).parse().unwrap_or(0);
        Ok(Head {
            history: text("master_replid"),
            offset: number("master_repl_offset"),
            earlier: (text("master_replid2"), number("second_repl_offset")),
            backlog_from: number("repl_backlog_first_byte_offset"),
            backlog_len: number("repl_backlog_size"),
        })
    }

    /// A key of this shard that no program uses.
    pub fn unused_key(&self) -> String {
        let nonce = emberkeep_client::peer::nonce();
        (0u32..)
            .map(|number| format!("emberkeep:{nonce}:{number}"))
            .find(|key| self.slots.has(slot_of(key.as_bytes())))
            .expect("it has a slot")
    }
}

#[derive(Debug)]
pub(super) struct Source {
    /// The node that was named.
    pub address: Address,
    pub is_cluster: bool,
    pub shards: Vec<Shard>,
    /// The other nodes, which may become primaries.
    pub replicas: Vec<Address>,
}

impl Source {
    pub fn open(address: &Address) -> Result<Source, Trouble> {
        let mut connection = Connection::open_within("source", address, SILENCE_MAX)?;
        let info = connection.text("INFO", "default")?;
        let is_cluster = field(&info, "cluster_enabled") == Some("1");
        let at = |host: &str, port: &str| {
            Some(address.at(&Place::new(host, port.parse().ok().filter(|port| *port > 0)?)))
        };
        let mut shards = Vec::new();
        if is_cluster {
            let owners = connection.shards()?;
            if let Some(slot) = (0..SLOTS).find(|slot| owners.owner(*slot).is_none()) {
                return Err(Trouble::Lost(format!("no node of the source has slot {slot}")));
            }
            let slots_of = |node| (0..SLOTS).filter(|slot| owners.owner(*slot) == Some(node)).collect();
            shards.extend(owners.nodes().iter().map(|node| Shard::new(slots_of(node), address.at(node))));
            shards.sort_by_key(|shard| shard.slots.iter().next());
        } else {
            let primary = field(&info, "master_host")
                .zip(field(&info, "master_port"))
                .and_then(|(host, port)| at(host, port));
            shards.push(Shard::new(Slots::all(), primary.unwrap_or_else(|| address.clone())));
        }
        let mut replicas = Vec::new();
        for shard in &mut shards {
            let info = shard.connection()?.text("INFO", "replication")?;
            let lines = (0..).map_while(|number| field(&info, &format!("slave{number}")));
            replicas.extend(lines.filter_map(|line| {
                let part = |name| line.split(',').find_map(|part| part.strip_prefix(name));
                at(part("ip=")?, part("port=")?)
            }));
        }
        Ok(Source { address: address.clone(), is_cluster, shards, replicas })
    }

    /// Finds the primaries again, through any node that was known.
    pub fn reopen(&self) -> Result<Source, Trouble> {
        let mut others = self
            .shards
            .iter()
            .map(|shard| &shard.primary)
            .chain(&self.replicas)
            .filter(|node| **node != self.address);
        let found = Source::open(&self.address)
            .or_else(|trouble| others.find_map(|node| Source::open(node).ok()).ok_or(trouble))?;
        if !found.shards.iter().map(|shard| &shard.name).eq(self.shards.iter().map(|shard| &shard.name)) {
            return Err(needs_recopy(RESHARDED));
        }
        Ok(found)
    }
}

pub(super) const RESHARDED: &str =
    "slots of the source have moved between its nodes, so the order of their writes is lost";

pub(super) fn needs_recopy(why: impl fmt::Display) -> Trouble {
    Trouble::fatal(format!(
        "{why}\nthe target keeps its data: --follow --recopy replaces that with a new copy, and --abort ends the import"
    ))
}
