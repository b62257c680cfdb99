//! openraft's own tests of a log and a state machine, on the ledger of the product. After every call its machine loses power.
//! The tests of `emberkeep_storage::internal::ledger` cover power cuts within a call.

use std::{path::Path, sync::Arc};

use emberkeep_storage::{
    Result,
    internal::{
        ledger::Ledger,
        sim::{choice::Choice, disk::SimDisk},
        vfs::Vfs,
    },
};
use openraft::{
    RaftLogReader, StorageError,
    storage::RaftLogStorage,
    testing::log::{StoreBuilder, Suite},
};

use super::{Groups, Memory};
use crate::replica_set::raft::{
    ledger,
    ledger::{EntryRef, Found, Place},
    log::Log,
    machine::{Machine, Shared},
    types::{LogId, Member, Types, Vote},
};

const DIR: &str = "/data";

/// Reopens the ledger after each call, as a power cut has left it, and compares it with a ledger in memory.
struct PowerCuts {
    disk: SimDisk,
    ledger: Option<Ledger>,
    expected: Memory,
}

impl PowerCuts {
    fn new() -> PowerCuts {
        let disk = SimDisk::new();
        disk.create_dir(Path::new(DIR)).and_then(|()| disk.sync_dir(Path::new("/"))).unwrap();
        let mut new = PowerCuts { disk, ledger: None, expected: Memory::default() };
        new.open();
        new
    }

    fn open(&mut self) -> Found {
        let (ledger, found) =
            Ledger::open_with(Arc::new(self.disk.clone()), Path::new(DIR), 64 << 10, 1).unwrap();
        self.ledger = Some(ledger);
        found
    }

    fn call(&mut self, call: impl Fn(&mut dyn ledger::Ledger) -> Result<()>) -> Result<()> {
        call(self.ledger.as_mut().unwrap())?;
        call(&mut self.expected)?;
        self.ledger = None;
        self.disk = self.disk.image(self.disk.op_count(), &Choice::None);
        let (found, expected) = (self.open(), self.expected.open().1);
        assert_eq!((found.state, found.entries), (expected.state, expected.entries));
        Ok(())
    }
}

impl ledger::Ledger for PowerCuts {
    fn save_state(&mut self, state: &[u8]) -> Result<()> {
        self.call(|ledger| ledger.save_state(state))
    }

    fn append(&mut self, entries: &[EntryRef<'_>]) -> Result<()> {
        // openraft's suite begins empty logs at any index.
        let first = entries[0].place.index;
        let Found { entries: known, purged, .. } = self.expected.open().1;
        if first > 1 && known.is_empty() && purged.is_none() {
            self.call(|ledger| ledger.purge(Place { term: 0, index: first - 1 }))?;
        }
        self.call(|ledger| ledger.append(entries))
    }

    fn truncate_after(&mut self, index: Option<u64>) -> Result<()> {
        self.call(|ledger| ledger.truncate_after(index))
    }

    fn purge(&mut self, upto: Place) -> Result<()> {
        self.call(|ledger| ledger.purge(upto))
    }
}

struct New;

impl StoreBuilder<Types, Log, Machine> for New {
    async fn build(&self) -> Result<((), Log, Machine), StorageError<Types>> {
        let log = Log::new(PowerCuts::new(), Found::default()).unwrap();
        let data = Shared::new(Arc::new(Groups::default()));
        let machine = Machine::new(data, log.clone(), Member::default()).unwrap();
        Ok(((), log, machine))
    }
}

#[tokio::test]
async fn log_and_machine_pass_the_suite_of_openraft() {
    Suite::test_all(New).await.unwrap();
}

#[tokio::test]
async fn a_reopened_log_is_the_same() {
    let ledger = Memory::default();
    let (opened, found) = ledger.open();
    let mut log = Log::new(opened, found).unwrap();
    Suite::<Types, Log, Machine, New, ()>::feed_10_logs_vote_self(&mut log).await.unwrap();
    log.truncate_after(Some(LogId::new(1.into(), 7))).await.unwrap();
    let vote = Vote::new(3, 5);
    log.save_vote(&vote).await.unwrap();
    let state = log.get_log_state().await.unwrap();
    log.close().await.unwrap();

    let (opened, found) = ledger.open();
    let mut log = Log::new(opened, found).unwrap();
    assert_eq!(log.get_log_state().await.unwrap(), state);
    assert_eq!(log.get_log_reader().await.read_vote().await.unwrap(), Some(vote));
}
