//! The Redis side: one primary or those of a cluster, and the other nodes that may become primaries.

use std::{fmt, time::Duration};

use emberkeep_client::internal::{SLOTS, slot_of};

use super::{
    endpoint::Endpoint,
    position::{Head, Position},
    seed::Seed,
    sentinel::{Sentinels, View},
    sets::Sets,
};
use crate::{
    placement::Slots,
    tool::import::{
        address::Address,
        connection::{Connection, Trouble},
        source::field,
    },
};

const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The note with the hosts and ports of all nodes. An old primary no longer lists the replica that has replaced it.
const NOTE: &str = "nodes";

#[derive(Debug)]
pub(crate) struct Shard {
    /// The name depends on the slots alone, so it stays after a failover and changes with a resharding.
    pub name: String,
    pub slots: Slots,
    pub primary: Address,
    role: &'static str,
    connection: Option<Connection>,
}

impl Shard {
    fn new(seed: &Seed, slots: Slots, primary: Address) -> Shard {
        Shard {
            name: format!("{:08x}", crc32fast::hash(slots.to_string().as_bytes())),
            slots,
            primary,
            role: seed.role,
            connection: None,
        }
    }

    pub(crate) fn connection(&mut self) -> Result<&mut Connection, Trouble> {
        let open = self
            .connection
            .take()
            .map_or_else(|| Connection::open_within(self.role, &self.primary, SILENCE_MAX), Ok)?;
        Ok(self.connection.insert(open))
    }

    pub(crate) fn head(&mut self) -> Result<Head, Trouble> {
        let info = self.connection()?.text("INFO", "replication").inspect_err(|_| self.connection = None)?;
        Some(Head::parse(&info))
            .filter(|head| head.is_primary)
            .ok_or_else(|| Trouble::Lost(format!("{} {} is no primary", self.role, self.primary)))
    }

    /// The position of the set that is furthest behind with this shard. `None` until all have its dump. `head` must be newer than
    /// their status.
    pub(super) fn slowest(&self, sets: &Sets, head: &Head) -> Result<Option<Position>, Trouble> {
        let positions = Vec::from_iter(sets.all.iter().map(|set| set.position(&self.name)));
        if let Some(ours) = positions.iter().flatten().find(|position| head.resume(position).is_none()) {
            return Err(needs_recopy(format_args!(
                "the history of source {} does not continue what was imported: it has restarted, has lost writes in a failover, or is \
                 another server; imported={}:{} source={}:{}",
                self.primary, ours.history, ours.offset, head.history, head.offset
            )));
        }
        let loaded: Option<Vec<_>> = positions
            .into_iter()
            .map(|position| head.resume(&position?).filter(|position| position.copy.is_none()))
            .collect();
        Ok(loaded.and_then(|positions| positions.into_iter().min_by_key(|position| position.offset)))
    }

    /// A key of this shard that no program uses.
    pub(crate) fn unused_key(&self) -> String {
        let nonce = emberkeep_client::internal::peer::nonce();
        (0u32..)
            .map(|number| format!("emberkeep:{nonce}:{number}"))
            .find(|key| self.slots.has(slot_of(key.as_bytes())))
            .expect("it has a slot")
    }
}

/// Who decides which node is the primary.
#[derive(Clone, Debug)]
pub(super) enum Authority {
    Nodes,
    Sentinels(Sentinels, View),
    /// Sentinels watch the source, and this is why they cannot be asked.
    Unasked(String),
}

#[derive(Debug)]
pub(crate) struct Source {
    pub seed: Seed,
    pub is_cluster: bool,
    pub shards: Vec<Shard>,
    /// Every other node that was heard of.
    pub others: Vec<Address>,
    pub(super) authority: Authority,
}

impl Source {
    /// Also takes the nodes that the target [remembers](Self::remember), if they are those of this source.
    pub(crate) fn open(seed: &Seed, sets: &Sets) -> Result<Source, Trouble> {
        let noted = sets.note::<Vec<Endpoint>>(NOTE).unwrap_or_default();
        let noted = Vec::from_iter(noted.iter().map(|node| seed.noted(node)));
        let mut source = match Sentinels::at_seed(seed)? {
            Some(sentinels) => Source::behind(seed, sentinels, &[])?,
            None if noted.contains(&seed.address) => Source::at_any(seed, &noted)?,
            None => Source::at(seed, &seed.address).map_err(with_sentinel_hint)?,
        };
        if source.nodes().any(|node| noted.contains(node)) {
            source.add(noted);
        }
        source.add(seed.named.iter().map(|named| seed.address.at(named)));
        source.with_its_sentinels()
    }

    /// Finds the primaries again, through the Sentinels or any node that was known.
    pub(crate) fn reopen(&self) -> Result<Source, Trouble> {
        let known = Vec::from_iter(self.nodes().cloned());
        let mut found = match &self.authority {
            Authority::Sentinels(sentinels, _) => Source::behind(&self.seed, sentinels.clone(), &known)?,
            authority => Source { authority: authority.clone(), ..Source::at_any(&self.seed, &known)? },
        };
        if !found.shards.iter().map(|shard| &shard.name).eq(self.shards.iter().map(|shard| &shard.name)) {
            return Err(needs_recopy(RESHARDED));
        }
        found.add(known);
        Ok(found)
    }

    /// Stores the nodes of this source in the target, for later runs.
    pub(crate) fn remember(&self, sets: &mut Sets) -> Result<(), Trouble> {
        let mut nodes = Vec::from_iter(self.nodes().map(Endpoint::from));
        nodes.sort();
        if sets.note(NOTE).as_ref() == Some(&nodes) { Ok(()) } else { sets.set_note(NOTE, Some(&nodes)) }
    }

    pub(crate) fn primaries(&self) -> impl Iterator<Item = &Address> {
        self.shards.iter().map(|shard| &shard.primary)
    }

    fn nodes(&self) -> impl Iterator<Item = &Address> {
        self.primaries().chain(&self.others)
    }

    fn add(&mut self, nodes: impl IntoIterator<Item = Address>) {
        for node in nodes {
            if !self.nodes().any(|known| *known == node) && !self.seed.skips(&node) {
                self.others.push(node);
            }
        }
    }

    fn at_any(seed: &Seed, known: &[Address]) -> Result<Source, Trouble> {
        let mut others = known.iter().filter(|node| **node != seed.address);
        Source::at(seed, &seed.address)
            .or_else(|trouble| others.find_map(|node| Source::at(seed, node).ok()).ok_or(trouble))
    }

    /// Reads the source as this node sees it.
    fn at(seed: &Seed, node: &Address) -> Result<Source, Trouble> {
        let mut connection = Connection::open_within(seed.role, node, SILENCE_MAX)?;
        let info = connection.text("INFO", "default")?;
        if field(&info, "cluster_enabled") != Some("1") {
            let primary = field(&info, "master_host").zip(field(&info, "master_port"));
            let primary = primary.and_then(|(host, port)| seed.reported(host, port));
            let shard = Shard::new(seed, Slots::all(), primary.unwrap_or_else(|| node.clone()));
            return Source::of(seed, vec![shard], false);
        }
        let owners = connection.shards()?;
        if let Some(slot) = (0..SLOTS).find(|slot| owners.owner(*slot).is_none()) {
            return Err(Trouble::Lost(format!("no node of the cluster of {node} has slot {slot}")));
        }
        let slots_of = |node| (0..SLOTS).filter(|slot| owners.owner(*slot) == Some(node)).collect();
        let mut shards = Vec::from_iter(
            owners
                .nodes()
                .iter()
                .map(|node| Shard::new(seed, slots_of(node), seed.node(node.host(), node.port()))),
        );
        shards.sort_by_key(|shard| shard.slots.iter().next());
        Source::of(seed, shards, true)
    }

    /// Sentinels that were only heard of may choose among the `known` nodes, but add none: the tool would send its password there.
    fn behind(seed: &Seed, mut sentinels: Sentinels, known: &[Address]) -> Result<Source, Trouble> {
        let mut view = sentinels.ask(seed)?;
        if !sentinels.is_named {
            let as_known =
                |node: &Address| known.iter().find(|known| Endpoint::from(*known).is(node)).cloned();
            let unknown = format!("Sentinel names the primary {}, which no node has reported", view.primary);
            view.primary = as_known(&view.primary).ok_or(Trouble::Lost(unknown))?;
            (view.replicas, view.down) = (Vec::new(), view.down.iter().filter_map(as_known).collect());
        }
        let mut source = Source::of(seed, vec![Shard::new(seed, Slots::all(), view.primary.clone())], false)?;
        source.add(view.replicas.clone());
        Ok(Source { authority: Authority::Sentinels(sentinels, view), ..source })
    }

    fn of(seed: &Seed, mut shards: Vec<Shard>, is_cluster: bool) -> Result<Source, Trouble> {
        let mut replicas = Vec::new();
        for shard in &mut shards {
            replicas.extend(Head::parse(&shard.connection()?.text("INFO", "replication")?).replicas);
        }
        let mut source = Source {
            seed: seed.clone(),
            is_cluster,
            shards,
            others: Vec::new(),
            authority: Authority::Nodes,
        };
        source.add(replicas.iter().map(|(host, port)| seed.node(host, *port)));
        Ok(source)
    }

    /// Asks the Sentinels instead, if the operator has named a node that they watch.
    fn with_its_sentinels(mut self) -> Result<Source, Trouble> {
        let is_asked = matches!(self.authority, Authority::Sentinels(..));
        if is_asked || self.is_cluster || !Sentinels::watch(self.shards[0].connection()?)? {
            return Ok(self);
        }
        let heard = Sentinels::heard_on(&self.seed, &self.shards[0].primary);
        let known = Vec::from_iter(self.nodes().cloned());
        Ok(match heard.and_then(|sentinels| Source::behind(&self.seed, sentinels, &known)) {
            Ok(mut source) => {
                source.add(known);
                source
            }
            Err(why) => {
                let why = format!(
                    "Sentinel watches {}, but cannot be asked for the primary: name a Sentinel instead of a node, and set \
                     {SENTINEL_PASSWORD} if it has a password of its own\n{why}",
                    self.shards[0].primary
                );
                Source { authority: Authority::Unasked(why), ..self }
            }
        })
    }
}

/// Adds a hint about Sentinel passwords to a failed login, because such a server does not reveal whether it is a Sentinel.
fn with_sentinel_hint(trouble: Trouble) -> Trouble {
    match trouble.to_string() {
        text if text.contains("WRONGPASS") || text.contains("NOAUTH") => Trouble::fatal(format!(
            "{text}\nif that is a Sentinel with a password of its own, set {SENTINEL_PASSWORD}"
        )),
        _ => trouble,
    }
}

/// The environment variable with the password of the Sentinels.
pub(crate) const SENTINEL_PASSWORD: &str = "REDISCLI_SENTINEL_AUTH";

pub(super) const RESHARDED: &str =
    "slots of the source have moved between its nodes, so the order of their writes is lost";

pub(super) fn needs_recopy(why: impl fmt::Display) -> Trouble {
    Trouble::fatal(format!(
        "{why}\nthe target keeps its data: --follow --recopy replaces that with a new copy, and --abort ends the import"
    ))
}
