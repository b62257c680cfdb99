//! Waits for the log before prepared replies are sent.
//!
//! An operation that takes or returns an [`AckBarrier`] is complete when the call returns, but its reply must not be sent before
//! the barrier is reached. For pipelined requests a protocol combines the barriers and waits once, so that they share a sync.

use emberkeep_storage::{AckBarrier, Level, internal::MaySync};

use super::ReplicatedLog;
use crate::{
    error::{Code, Error, Result},
    node::NEARLY_FULL,
};

impl ReplicatedLog {
    /// Waits until the barrier is reached.
    pub(crate) async fn wait_for(&self, barrier: AckBarrier) -> Result<()> {
        let leader_lease = self.replication.leader_lease();
        let _counted =
            (leader_lease.allows_one() && !self.is_reached(barrier)).then(|| leader_lease.await_quorum());
        self.storage.engine.wait_for(barrier).await.map_err(Error::from_commit)
    }

    /// As `ReplicatedLog::wait_for` on the primary of a replica set, but its own disk is enough while the quorum is not far behind.
    pub(crate) async fn wait_for_own_disk(&self, barrier: AckBarrier) -> Result<()> {
        let (mut stored, mut committed) =
            (self.replication.leader_lease().stored(), self.storage.engine.wait_for(barrier));
        loop {
            let last = *stored.borrow_and_update();
            // Checked second: a later term may have stored frames behind a lost one.
            if self.is_reached(barrier) {
                return committed.await.map_err(Error::from_commit);
            }
            if last >= barrier.last_on_disk() {
                return Ok(());
            }
            self.storage.engine.propose_ahead(last).map_err(Error::from_commit)?;
            tokio::select! {
                biased;
                done = &mut committed => return done.map_err(Error::from_commit),
                _ = stored.changed() => {}
            }
        }
    }

    /// Whether `ReplicatedLog::wait_for` would return at once, with an error or without.
    pub(crate) fn is_reached(&self, barrier: AckBarrier) -> bool {
        self.storage.engine.is_reached(barrier)
    }

    /// As `ReplicatedLog::wait_for`, but blocks this thread, as far as `may_sync` permits.
    pub(crate) fn wait_inline(&self, barrier: AckBarrier, may_sync: MaySync) -> Result<bool> {
        self.storage.engine.wait_inline(barrier, may_sync).map_err(Error::from_commit)
    }

    /// Requests the commit without waiting: no reply depends on it.
    pub(crate) fn request(&self, barrier: AckBarrier) {
        drop(self.storage.engine.wait_for(barrier));
    }

    /// Starts the commit for waiting replies. The primary of a replica set proposes their writes in this thread.
    pub(in crate::node) fn begin_commit(&self, barrier: AckBarrier) {
        if !self.is_reached(barrier) {
            // The waiting replies learn of a halted log.
            self.storage.engine.propose_inline(None).ok();
            self.request(barrier);
        }
    }

    /// A barrier that requires all writes so far to be on the disk.
    pub(crate) fn barrier_now(&self) -> AckBarrier {
        self.storage.engine.barrier_now()
    }

    /// The barrier of a reply that any write so far may have changed.
    pub(crate) fn barrier_of_counts(&self) -> AckBarrier {
        if self.storage.commit_level() == Level::Disk { self.barrier_now() } else { AckBarrier::default() }
    }

    /// As [`room`](Self::room), but leaves it to the retry to report a full disk, because a delete or a consumer has a reserve there.
    pub(crate) async fn room_for_retry(&self, bytes: usize) -> Result<()> {
        match self.room(bytes).await {
            Err(error) if error.code() == Code::StorageFull => {
                tokio::time::sleep(std::time::Duration::from_millis(5)).await
            }
            room => room?,
        }
        Ok(())
    }

    /// Waits for room for a write of this many bytes, after one was refused as overloaded.
    pub(crate) async fn room(&self, bytes: usize) -> Result<()> {
        loop {
            match tokio::time::timeout(crate::node::READY_WAIT, self.storage.engine.ready(bytes)).await {
                Ok(room) => break room.map_err(Error::from_engine)?,
                Err(_) if let Some(problem) = self.storage.tier_stats().and_then(|tier| tier.problem) => {
                    return Err(Error::from_engine(problem));
                }
                Err(_) if self.is_replicating() => {}
                Err(_) => {
                    let why = self
                        .storage
                        .engine
                        .awaits_disk_space()
                        .then(|| format!(": the disk is {NEARLY_FULL}"));
                    let what = format!("the log is still full, try again{}", why.unwrap_or_default());
                    return Err(Error::new(Code::Overloaded, what));
                }
            }
        }
        // The write may lack room in the cache, which the next sync frees: let it run.
        tokio::task::yield_now().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{self, IoSlice},
        path::Path,
        sync::{Arc, RwLock},
    };

    use emberkeep_storage::{
        Components, ErrorKind, Settings, Write,
        internal::{
            random::Random,
            sim::{
                around::{Around, wrap},
                disk::SimDisk,
            },
            vfs::File,
        },
    };
    use futures_util::FutureExt as _;

    use super::*;
    use crate::node::{Key, Node, Opening};

    /// Snapshots wait while this lock is held.
    #[derive(Debug)]
    struct SlowSnapshots(Arc<RwLock<()>>);

    impl Around for SlowSnapshots {
        fn write_at(&self, path: &Path, file: &dyn File, at: u64, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
            if path.starts_with("/data/snap") {
                drop(self.0.read());
            }
            file.write_at(at, bufs)
        }
    }

    #[test]
    fn a_refusal_and_health_name_the_snapshot_that_writes_wait_for() {
        let (disk, gate) = (SimDisk::new(), Arc::<RwLock<()>>::default());
        disk.set_capacity(Some(32 << 20));
        let vfs = wrap(Arc::new(disk), SlowSnapshots(gate.clone()));
        let components = Components { vfs, ..Components::os().unwrap() };
        let settings = Settings { segment_bytes: 4 << 20, ..Settings::new("/data") };
        let node = Node::open(settings, components, Opening::Primary, Default::default()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let mut random = Random::from_seed([1; 32]);
        let value = Vec::from_iter((0..60_000).map(|_| random.next_u64() as u8));
        let overwrite = || match node.engine().put("key", Write::new(&value)) {
            Err(error) if error.kind() == ErrorKind::Overloaded => {
                runtime.block_on(node.log().room(value.len()))
            }
            written => written.map(drop).map_err(Error::from_engine),
        };

        let held = gate.write().unwrap();
        let refusal = (0..10_000).find_map(|_| overwrite().err()).unwrap();
        let check = node.monitor().health().checks.into_iter().find(|check| check.0 == "disk").unwrap();
        drop(held);
        assert_eq!(refusal.code(), Code::Overloaded);
        assert!(refusal.detail().contains("a snapshot is freeing space"), "{refusal}");
        assert!(check.2.contains("a snapshot is freeing space"), "{check:?}");
        (0..1000).for_each(|_| overwrite().unwrap());
    }

    #[test]
    fn a_wait_for_a_quorum_is_counted_until_it_ends() {
        let node = Node::simulated();
        node.log().replication().leader_lease().allow_one();
        let (waits, mut barrier) =
            (node.log().replication().leader_lease().quorum_waits(), AckBarrier::default());
        node.put_now(Key::from("key"), Write::new(b"v"), None, &mut barrier).unwrap();
        let mut waiting = Box::pin(node.log().wait_for(barrier));
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!(*waits.borrow(), 1);
        drop(waiting);
        assert_eq!(*waits.borrow(), 0);
    }
}
