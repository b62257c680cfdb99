//! The limits that nodes compare before one follows another, or joins its set.

use emberkeep_storage::{Engine, Settings};
use serde::{Deserialize, Serialize};

use crate::node::{
    Node,
    set_settings::{DERIVED_PERCENT, NO_LIMIT, is_nearly},
};

/// The header in which a read replica sends its memory limit.
pub(crate) const MAX_MEMORY_HEADER: &str = "emberkeep-max-memory";

/// Limits that a replica must allow too, because it has to hold what its primary holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Bytes of all entries.
    pub max_memory: Option<u64>,
    /// Number of entries.
    pub max_items: Option<u64>,
    /// Longest key in bytes.
    pub max_key: u64,
    /// Longest value in bytes.
    pub max_value: u64,
    /// No memory limit was given. The node then takes that of its data, or yields to a smaller node.
    #[serde(default)]
    pub is_derived: bool,
    /// The flag that a live change of the memory limit overrides. It counts as absent on a replica too.
    #[serde(default)]
    pub overridden: Option<u64>,
}

/// The limit to which the source of this node's log yields. A member reports its own to its set instead.
pub(super) fn announced(node: &Node) -> u64 {
    match node.log().is_member() {
        true => NO_LIMIT,
        false => node.live().own_limits().limit().min(node.log().replication().lowest_replica_limit()),
    }
}

impl Limits {
    /// The limits of a node.
    pub fn of(settings: &Settings) -> Limits {
        Limits {
            max_memory: settings.max_bytes,
            max_items: settings.max_items,
            max_key: settings.max_key_bytes as u64,
            max_value: settings.max_value_bytes as u64,
            is_derived: false,
            overridden: None,
        }
    }

    /// The limits that the operator has given to this node, or that suit its machine.
    pub(crate) fn of_flags(node: &Node) -> Limits {
        let flags = node.live().own_limits();
        Limits {
            max_memory: Some(flags.limit()).filter(|max| *max != NO_LIMIT),
            max_items: flags.max_items.filter(|max| *max != NO_LIMIT),
            is_derived: flags.max_bytes.is_none(),
            ..Limits::of(node.storage().settings())
        }
    }

    /// What a copy of this node must be able to hold. A derived limit yields, so then only the present data counts.
    pub(crate) fn to_hold(node: &Node) -> Limits {
        let limits = Limits::in_force(node.engine());
        match node.live().in_force().max_bytes {
            Some(_) => {
                let stored = node.live().stored_settings().max_bytes;
                Limits { overridden: stored.filter(|it| it.value != it.flag).map(|it| it.flag), ..limits }
            }
            None => Limits { max_memory: Some(node.storage().stats().bytes), is_derived: true, ..limits },
        }
    }

    /// The current limits of an engine, which may have changed since the start.
    pub(super) fn in_force(engine: &Engine) -> Limits {
        let stats = engine.stats();
        Limits { max_memory: stats.max_bytes, max_items: stats.max_items, ..Limits::of(engine.settings()) }
    }

    /// Why a replica with these limits cannot follow a primary with the limits `primary`. `None` if it can.
    pub fn refusal(self, primary: Limits) -> Option<String> {
        let is_lower =
            |own: Option<u64>, its: Option<u64>| own.is_some_and(|own| its.is_none_or(|its| its > own));
        // A share of the memory varies by some pages even between equal machines. A start tolerates an excess of a 32nd.
        let max_memory = match self.max_memory {
            // It takes any given limit that its machine can hold.
            Some(share) if self.is_derived && !primary.is_derived => {
                primary.max_memory.map(|_| (share / u64::from(DERIVED_PERCENT)).saturating_mul(100))
            }
            own if own.zip(primary.overridden).is_some_and(|(own, flag)| is_nearly(own, flag)) => None,
            own => own.map(|own| own.saturating_add(own / 50)),
        };
        let is_enough = !is_lower(max_memory, primary.max_memory);
        let own = if is_enough { Limits { max_memory: primary.max_memory, ..self } } else { self };
        let lower = own.first(primary, is_lower)?;
        Some(format!(
            "a replica must be able to hold what its primary holds: {lower}; start this node with at least the limit of its \
             primary"
        ))
    }

    /// The first limit that differs, with both values.
    pub fn difference(self, other: Limits) -> Option<String> {
        self.first(other, |own, its| own != its)
    }

    /// The first limit that differs between two members of a replica set. The memory limits may differ slightly: the
    /// set uses the lowest limit. An absent limit matches any other.
    pub(crate) fn mismatch(self, other: Limits) -> Option<String> {
        let is_close = self.max_memory.zip(other.max_memory).is_some_and(|(own, its)| is_nearly(own, its));
        let matches = is_close || self.is_derived || other.is_derived;
        let max_memory = if matches { other.max_memory } else { self.max_memory };
        let max_items = other.max_items.and(self.max_items.or(other.max_items));
        Limits { max_memory, max_items, ..self }.difference(other)
    }

    fn first(self, other: Limits, is_meant: impl Fn(Option<u64>, Option<u64>) -> bool) -> Option<String> {
        let text = |max: Option<u64>| max.map_or_else(|| "none".to_owned(), |max| max.to_string());
        let table = [
            ("--max-memory", self.max_memory, other.max_memory),
            ("--max-items", self.max_items, other.max_items),
            ("the longest key", Some(self.max_key), Some(other.max_key)),
            ("the longest value", Some(self.max_value), Some(other.max_value)),
        ];
        let (name, own, its) = table.into_iter().find(|(_, own, its)| is_meant(*own, *its))?;
        Some(format!("{name} is {} here and {} there", text(own), text(its)))
    }
}
