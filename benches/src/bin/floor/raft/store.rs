//! The Raft log and the state machine. Snapshots are empty: they only let openraft purge entries.

use std::{
    collections::BTreeMap,
    io,
    ops::RangeBounds,
    sync::{Arc, Mutex, MutexGuard},
};

use futures_util::{Stream, TryStreamExt};
use openraft::{
    EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, Snapshot,
    storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine},
    type_config::alias::{SmSnapshotOf, SnapshotMetaOf, StoredMembershipOf},
};
use tokio::sync::mpsc;

use super::{Entry, Group, LogId, Types, Vote};
use crate::{Log, Map};

type Unsynced = (Vec<Group>, IOFlushed<Types>);

#[derive(Clone)]
pub(super) struct Entries {
    kept: Arc<Mutex<Kept>>,
    /// `None`: there is no disk.
    syncer: Option<mpsc::UnboundedSender<Unsynced>>,
}

#[derive(Default)]
struct Kept {
    vote: Option<Vote>,
    entries: BTreeMap<u64, Entry>,
}

impl Entries {
    pub(super) fn new(log: Option<Log>) -> Entries {
        let syncer = log.map(|log| {
            let (syncer, unsynced) = mpsc::unbounded_channel();
            tokio::spawn(sync(log, unsynced));
            syncer
        });
        Entries { kept: Arc::default(), syncer }
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().expect("no holder panics")
    }
}

/// Blocks the Raft thread, as the real set does while syncs are quick.
async fn sync(mut log: Log, mut unsynced: mpsc::UnboundedReceiver<Unsynced>) {
    let mut bytes = Vec::new();
    while let Some((groups, done)) = unsynced.recv().await {
        // Yields, so that the entries are sent to the followers first.
        tokio::task::yield_now().await;
        bytes.clear();
        groups.iter().for_each(|group| bytes.extend_from_slice(&group.0));
        done.io_completed(log.sync(&mut bytes));
    }
}

impl RaftLogReader<Types> for Entries {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(&mut self, range: R) -> io::Result<Vec<Entry>> {
        Ok(self.kept().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.kept().vote)
    }
}

impl RaftLogStorage<Types> for Entries {
    type LogReader = Entries;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState::default())
    }

    async fn get_log_reader(&mut self) -> Entries {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.kept().vote = Some(*vote);
        Ok(())
    }

    async fn append<I: IntoIterator<Item = Entry> + Send>(
        &mut self,
        entries: I,
        done: IOFlushed<Types>,
    ) -> io::Result<()> {
        let mut groups = Vec::new();
        for entry in entries {
            if let EntryPayload::Normal(group) = &entry.payload {
                groups.push(group.clone());
            }
            self.kept().entries.insert(entry.log_id.index, entry);
        }
        match &self.syncer {
            Some(syncer) => syncer.send((groups, done)).map_err(|_| io::ErrorKind::BrokenPipe)?,
            None => done.io_completed(Ok(())),
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.kept().entries.retain(|_, entry| Some(entry.log_id) <= last);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let entries = &mut self.kept().entries;
        *entries = entries.split_off(&(upto.index + 1));
        Ok(())
    }
}

pub(super) struct Machine {
    /// `None` on the leader, which applies a write when it arrives.
    map: Option<Map>,
    applied: Applied,
}

#[derive(Clone, Default)]
pub(super) struct Applied(SnapshotMetaOf<Types>);

impl Machine {
    pub(super) fn new(is_follower: bool) -> Machine {
        Machine { map: is_follower.then(Map::default), applied: Applied::default() }
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Applied;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembershipOf<Types>)> {
        Ok(Default::default())
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            if let (Some(map), EntryPayload::Normal(group)) = (&mut self.map, &entry.payload) {
                let mut rest = &group.0[..];
                while let Some((key, value)) = take_part(&mut rest).zip(take_part(&mut rest)) {
                    map.put(key, value);
                }
            }
            self.applied.0.last_log_id = Some(entry.log_id);
            responder.into_iter().for_each(|responder| responder.send(()));
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Applied {
        self.applied.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SmSnapshotOf<Types, Machine>>> {
        Ok(self.applied.0.last_log_id.and(Some(self.applied.build_snapshot().await?)))
    }
}

impl RaftSnapshotBuilder<Types> for Applied {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SmSnapshotOf<Types, Machine>> {
        Ok(Snapshot { meta: self.0.clone(), snapshot: () })
    }
}

fn take_part<'a>(group: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = u32::from_le_bytes(group.split_off(..4)?.try_into().ok()?);
    group.split_off(..len as usize)
}
