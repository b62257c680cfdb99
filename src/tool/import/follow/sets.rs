//! The target: the primaries of its replica sets, which are found again after a failover.

use std::{
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::internal::{Address as Place, resp::Value as Reply};

use super::position::Position;
use crate::{
    node::{
        import_mode::{Import, ImportState, ImportStatus},
        skew::Skew,
    },
    placement::Slots,
    tool::import::{
        address::Address,
        connection::{Connection, Trouble},
        refusal::is_temporary,
    },
};

const SILENCE_MAX: Duration = Duration::from_secs(15);
/// How long a step is retried while the operator waits for it.
const RETRY_FOR: Duration = Duration::from_secs(30);
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Set {
    pub address: Address,
    pub connection: Connection,
    pub status: ImportStatus,
}

impl Set {
    fn open(role: &str, address: &Address) -> Result<Set, Trouble> {
        let mut connection = Connection::open_within(role, address, SILENCE_MAX)?;
        Ok(Set { status: status(&mut connection)?, connection, address: address.clone() })
    }

    /// Sends a command. A temporary refusal becomes `Lost`, and any other one is returned as the reply.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Result<Reply, Trouble> {
        match self.connection.call(words)? {
            Reply::Error(text) if is_temporary(&text) => {
                Err(Trouble::Lost(format!("{} refuses: {text}", self.connection.name)))
            }
            reply => Ok(reply),
        }
    }

    /// Sends a subcommand of `IMPORT` that takes the id.
    pub(crate) fn import(&mut self, subcommand: &str, more: &[&[u8]]) -> Result<(), Trouble> {
        self.change_mode(subcommand, &[&[self.id().as_bytes()], more].concat())
    }

    /// Sends a subcommand of `IMPORT`, and reads the status that it leaves.
    pub(crate) fn change_mode(&mut self, subcommand: &str, more: &[&[u8]]) -> Result<(), Trouble> {
        match self.call(&[&[b"IMPORT", subcommand.as_bytes()], more].concat())? {
            Reply::Error(text) => Err(self.connection.refused(&text)),
            _ => status(&mut self.connection).map(|status| self.status = status),
        }
    }

    pub(crate) fn id(&self) -> String {
        self.status.import.as_ref().map(|import| import.id.clone()).unwrap_or_default()
    }

    pub(crate) fn is(&self, state: ImportState) -> bool {
        self.status.import.as_ref().is_some_and(|import| import.state == state && !import.is_stop())
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.status.import.as_ref().is_some_and(Import::is_stop)
    }

    /// Checks that the clocks of both sides agree, because deadlines are copied unchanged.
    pub(crate) fn check_clock(&mut self, other: &mut Connection) -> Result<(), Trouble> {
        let skew = self.connection.time()?.skew_of(&other.time()?);
        if skew.span() <= Skew::BETWEEN_NODES_MAX {
            return Ok(());
        }
        Err(Trouble::fatal(format!(
            "the clock of {} is {skew} that of {}, which would change TTLs: synchronise the clocks",
            other.name, self.connection.name
        )))
    }

    pub(super) fn position(&self, shard: &str) -> Option<Position> {
        Position::parse(self.status.positions.get(shard)?)
    }
}

fn status(connection: &mut Connection) -> Result<ImportStatus, Trouble> {
    match connection.call(&[b"IMPORT", b"STATUS"])? {
        Reply::Bulk(json) if let Ok(status) = serde_json::from_slice(&json) => Ok(status),
        Reply::Error(text) if text.starts_with("ERR unknown command") => {
            Err(Trouble::fatal(format!("{} is not emberkeep, or runs an earlier release", connection.name)))
        }
        Reply::Error(text) if text.starts_with("NO") => Err(Trouble::fatal(format!(
            "{} refuses: {text}\nset EMBERKEEP_KEY to an admin's key, or log in as a user without restrictions",
            connection.name
        ))),
        Reply::Error(text) => Err(Trouble::Lost(format!("{} refuses: {text}", connection.name))),
        reply => Err(connection.unexpected("IMPORT STATUS", &reply)),
    }
}

#[derive(Debug)]
pub(crate) struct Sets {
    /// The name of this side in messages.
    role: &'static str,
    /// Every node that was heard of.
    nodes: Vec<Address>,
    /// The sets that have slots, by their numbers.
    pub all: Vec<Set>,
    /// A connection may be dead, or in the middle of a reply.
    is_broken: bool,
}

impl Sets {
    pub(crate) fn open(role: &'static str, address: &Address) -> Result<Sets, Trouble> {
        // A server that was never reached is not retried: the address may be wrong.
        Connection::open(role, address)?;
        let mut sets = Sets { role, nodes: vec![address.clone()], all: Vec::new(), is_broken: true };
        sets.retrying(|_| Ok(())).map(|()| sets)
    }

    /// A copy for another thread, which connects at its first attempt.
    pub(crate) fn fork(&self) -> Sets {
        Sets { role: self.role, nodes: self.nodes.clone(), all: Vec::new(), is_broken: true }
    }

    /// Finds all sets anew.
    pub(crate) fn reconnect(&mut self) -> Result<(), Trouble> {
        let (mut found, mut missing, mut at) = (Vec::new(), Slots::all(), 0);
        let mut why = format!("a replica set of {} has no primary, or slots are moving", self.nodes[0]);
        while !missing.is_empty() {
            let Some(node) = self.nodes.get(at).cloned() else { return Err(Trouble::Lost(why)) };
            at += 1;
            let set = match Set::open(self.role, &node) {
                Err(Trouble::Lost(lost)) => {
                    why = lost;
                    continue;
                }
                set => set?,
            };
            for other in set.status.nodes.iter().map(|(host, port)| node.at(&Place::new(host, *port))) {
                if !self.nodes.contains(&other) {
                    self.nodes.push(other);
                }
            }
            if set.status.is_primary
                && !set.status.slots.is_empty()
                && set.status.slots.iter().all(|slot| missing.has(slot))
            {
                missing.remove(&set.status.slots);
                // The next search begins with the nodes that have answered.
                self.nodes[..at].rotate_right(1);
                found.push(set);
            }
        }
        found.sort_by_key(|set| set.status.set);
        self.all = found;
        Ok(())
    }

    /// Runs `step` once. After an error, the next attempt connects again and reads the status of all sets.
    pub(crate) fn attempt<T>(
        &mut self,
        step: impl FnOnce(&mut Sets) -> Result<T, Trouble>,
    ) -> Result<T, Trouble> {
        if self.is_broken {
            self.reconnect()?;
            self.is_broken = false;
        }
        step(self).inspect_err(|_| self.is_broken = true)
    }

    /// Runs a step that may be repeated, through a failover.
    pub(crate) fn retrying<T>(
        &mut self,
        mut step: impl FnMut(&mut Sets) -> Result<T, Trouble>,
    ) -> Result<T, Trouble> {
        let begun = Instant::now();
        loop {
            match self.attempt(&mut step) {
                Err(Trouble::Lost(_)) if begun.elapsed() < RETRY_FOR => thread::sleep(RETRY_PAUSE),
                done => return done,
            }
        }
    }

    /// Reads the status of all sets again.
    pub(crate) fn refresh(&mut self) -> Result<(), Trouble> {
        self.all.iter_mut().try_for_each(|set| match status(&mut set.connection)? {
            status if status.is_primary && status.slots == set.status.slots => {
                set.status = status;
                Ok(())
            }
            _ => Err(Trouble::Lost(format!("{} is no longer the primary of its slots", set.connection.name))),
        })
    }

    pub(crate) fn are(&self, state: ImportState) -> bool {
        self.all.iter().all(|set| set.is(state))
    }

    /// The import according to the first set, which decides how it ends and keeps its notes.
    pub(crate) fn import(&self) -> Option<&Import> {
        self.all[0].status.import.as_ref()
    }

    pub(crate) fn note<T: serde::de::DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_str(self.import()?.notes.get(name)?).ok()
    }

    /// Stores a note. `None` removes it.
    pub(crate) fn set_note(
        &mut self,
        name: &str,
        note: Option<&impl serde::Serialize>,
    ) -> Result<(), Trouble> {
        let text =
            note.map(|note| serde_json::to_vec(note).expect("texts are valid JSON")).unwrap_or_default();
        self.retrying(|sets| sets.all[0].import("NOTE", &[name.as_bytes(), &text]))
    }
}
