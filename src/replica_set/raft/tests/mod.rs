//! A ledger in memory, data in memory, and a network of function calls.

mod cluster;
mod cost;
mod elections;
mod golden;
mod suite;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use emberkeep_storage::Result;

use super::{
    Consensus, Data, Group, MessageClass, Reply, Time, Transport,
    ledger::{EntryRef, Found, Ledger, Place},
    types::Member,
};
use crate::replica_set::transport::body::Body;

/// A ledger in memory. Clones share the content, as two openings of one directory do.
#[derive(Clone, Default)]
struct Memory {
    found: Arc<Mutex<Found>>,
    vote_takes: Duration,
}

impl Memory {
    fn open(&self) -> (Memory, Found) {
        (self.clone(), self.found.lock().unwrap().clone())
    }
}

impl Ledger for Memory {
    fn save_state(&mut self, state: &[u8]) -> Result<()> {
        std::thread::sleep(self.vote_takes);
        self.found.lock().unwrap().state = state.to_vec();
        Ok(())
    }

    fn append(&mut self, entries: &[EntryRef<'_>]) -> Result<()> {
        let mut kept = self.found.lock().unwrap();
        for entry in entries {
            // openraft's suite begins empty logs at any index.
            let last = kept.entries.last().map(|last| last.place.index);
            assert!(last.is_none_or(|last| last + 1 == entry.place.index), "a gap behind {last:?}");
            kept.entries.push(entry.into());
        }
        Ok(())
    }

    fn truncate_after(&mut self, index: Option<u64>) -> Result<()> {
        self.found.lock().unwrap().entries.retain(|entry| Some(entry.place.index) <= index);
        Ok(())
    }

    fn purge(&mut self, upto: Place) -> Result<()> {
        let mut kept = self.found.lock().unwrap();
        kept.entries.retain(|entry| entry.place.index > upto.index);
        kept.purged = Some(upto);
        Ok(())
    }
}

/// Data in memory: the groups that were applied, by the LSN of their last frame.
#[derive(Clone, Default)]
struct Groups {
    applied: Arc<Mutex<BTreeMap<u64, Group>>>,
    /// The data of all members by name, to copy from.
    others: Arc<Mutex<BTreeMap<String, Groups>>>,
    /// How often data were copied here.
    copies: Arc<Mutex<u64>>,
    /// The next copy ends only when the sender is dropped.
    copy_gate: Arc<Mutex<Option<mpsc::Receiver<()>>>>,
    /// How often they were synced.
    syncs: Arc<Mutex<u64>>,
}

impl Data for Groups {
    fn writes_itself(&self, _term: u64, _group: &Group) -> bool {
        false
    }

    fn apply(&self, groups: &[Group]) -> std::result::Result<(), String> {
        let mut applied = self.applied.lock().unwrap();
        for group in groups {
            if applied.last_key_value().is_none_or(|(last, _)| *last < group.last) {
                applied.insert(group.last, group.clone());
            }
        }
        Ok(())
    }

    fn time(&self) -> Time {
        Time::default()
    }

    fn set_time(&self, _reported: u64, _age_max: std::time::Duration) {}

    fn last(&self) -> u64 {
        self.applied.lock().unwrap().last_key_value().map_or(0, |(last, _)| *last)
    }

    fn sync(&self) -> std::result::Result<u64, String> {
        *self.syncs.lock().unwrap() += 1;
        Ok(self.last())
    }

    fn catch_up(&self, from: &Member, upto: u64) -> std::result::Result<(), String> {
        if self.last() < upto {
            let other = self.others.lock().unwrap().get(&from.name).cloned().ok_or("no such member")?;
            let copy = other.applied.lock().unwrap().clone();
            *self.applied.lock().unwrap() = copy;
            *self.copies.lock().unwrap() += 1;
            if let Some(gate) = self.copy_gate.lock().unwrap().take() {
                gate.recv().unwrap_err();
            }
        }
        Ok(())
    }
}

/// Calls the other members directly. Members in `cut` neither send nor receive.
#[derive(Clone, Default)]
struct Calls {
    members: Arc<Mutex<BTreeMap<String, Consensus>>>,
    cut: Arc<Mutex<BTreeSet<String>>>,
}

/// The transport of one member.
struct From {
    name: String,
    calls: Calls,
}

impl Transport for From {
    fn send(&self, (_, to): (u64, &Member), request: Body, class: MessageClass) -> Reply {
        let within =
            if let MessageClass::Signal(within) = class { within } else { Duration::from_secs(3600) };
        let (from, to, calls) = (self.name.clone(), to.name.clone(), self.calls.clone());
        let lost = || io::Error::new(io::ErrorKind::ConnectionReset, "cut off");
        Box::pin(async move {
            let cut = |calls: &Calls| {
                let cut = calls.cut.lock().unwrap();
                cut.contains(&from) || cut.contains(&to)
            };
            let member = calls.members.lock().unwrap().get(&to).cloned();
            let member = member.filter(|_| !cut(&calls)).ok_or_else(lost)?;
            let answer = tokio::time::timeout(within, member.answer(request.to_vec().into(), None)).await?;
            if cut(&calls) { Err(lost()) } else { Ok(answer) }
        })
    }
}
