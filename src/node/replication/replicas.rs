//! The replicas that follow this node, and how far behind each one is.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use emberkeep_client::internal::Address;
use emberkeep_storage::{Lsn, internal::Role};
use tokio::time::timeout;

use super::{Advertised, ReplicatedLog, Replication};

/// Polling interval for the replicas that have a write.
const CONFIRMED_POLL: Duration = Duration::from_millis(10);
/// Announcements that are kept for a replica that confirms nothing. Later ones are left out, so its age is exact.
const ANNOUNCED_MAX: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct Replicas {
    next: u64,
    connected: BTreeMap<u64, Connected>,
}

/// A replica that is connected.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    /// Where clients reach the replica.
    pub at: Advertised,
    /// Everything up to here is on the replica's disk and visible to its readers.
    pub lsn: Lsn,
    /// Frames that the replica does not have yet.
    pub behind_frames: u64,
    /// The approximate bytes of those frames.
    pub behind_bytes: u64,
    /// How long ago the replica was last up to date. `None`: not since it connected.
    pub behind: Option<Duration>,
}

#[derive(Debug)]
struct Connected {
    at: Advertised,
    /// The newest format that the replica's release reads.
    format_max: u16,
    /// The memory limit of the replica, and of its own replicas.
    max_memory: u64,
    lsn: Lsn,
    /// Bytes of the log that the replica lacked when this node had written `log_bytes`.
    missing_bytes: u64,
    /// Bytes of the log that this process had written at that time.
    log_bytes: u64,
    /// Bytes of frames that the replica has received on this connection.
    taken_bytes: u64,
    /// When the replica was last up to date.
    current_at: Option<Duration>,
    /// Positions that this node has announced to the replica, and when. The newest one that it has confirmed gives the age of its
    /// data.
    announced: VecDeque<(Lsn, Duration)>,
}

impl Connected {
    fn missing(&self, log_bytes: u64) -> u64 {
        self.missing_bytes + log_bytes.saturating_sub(self.log_bytes)
    }
}

impl Replication {
    /// Whether a client waits for replicas.
    pub(crate) fn is_awaited(&self) -> bool {
        self.confirmed.receiver_count() > 0
    }

    /// Updates the positions of the other members, which `replicas` computes from their addresses.
    pub(crate) fn set_positions(&self, replicas: impl FnOnce(&BTreeMap<u64, Advertised>) -> Vec<Replica>) {
        let members = self.set.read().members.clone();
        let replicas = replicas(&members);
        self.set.write().replicas = replicas;
        self.confirmed.send_replace(());
    }

    /// The addresses of the read replicas that are connected.
    pub(crate) fn read_replicas(&self) -> Vec<Address> {
        let members = self.set.read().members.clone();
        let replicas = self.replicas.lock();
        let connected = replicas.connected.values().map(|replica| &replica.at);
        // A member connects in the same way while it copies the data.
        connected
            .filter(|at| members.values().all(|member| member != *at))
            .map(|at| at.http.clone())
            .collect()
    }

    /// The lowest memory limit of the read replicas that are connected.
    pub(crate) fn lowest_replica_limit(&self) -> u64 {
        self.replicas.lock().connected.values().map(|replica| replica.max_memory).min().unwrap_or(u64::MAX)
    }

    /// Removes a replica that has disconnected.
    pub(crate) fn leave(&self, id: u64) {
        self.replicas.lock().connected.remove(&id);
        self.confirmed.send_replace(());
    }
}

impl ReplicatedLog {
    /// The replicas that are connected, and the other members of the replica set that this node leads.
    pub(crate) fn replicas(&self) -> Vec<Replica> {
        let (now, log_bytes) = (self.storage.clock.monotonic(), self.storage.engine.stats().log_bytes);
        let view = |replica: &Connected| {
            let behind_frames = self.storage.engine.frames_behind(replica.lsn);
            let is_current = behind_frames == 0;
            Replica {
                at: replica.at.clone(),
                lsn: replica.lsn,
                behind_frames,
                behind_bytes: if is_current { 0 } else { replica.missing(log_bytes) },
                behind: match replica.current_at {
                    _ if is_current => Some(Duration::ZERO),
                    at => at.map(|at| now.saturating_sub(at)),
                },
            }
        };
        let leads = self.role() == Role::Primary;
        let set = if leads { self.replication.set.read().replicas.clone() } else { Vec::new() };
        self.replication.replicas.lock().connected.values().map(view).chain(set).collect()
    }

    /// [`replicas`](Self::replicas) without silent and remote members. Redisson waits for as many replicas as `INFO` lists.
    pub(crate) fn answering_replicas(&self) -> Vec<Replica> {
        let (mut replicas, view, set) = (self.replicas(), self.set_view(), self.replication.set.read());
        replicas.retain(|replica| set.silent.iter().all(|id| set.members.get(id) != Some(&replica.at)));
        replicas.retain(|replica| {
            view.state.zones.at(&replica.at.http.to_string()).is_none_or(|it| !it.is_remote)
        });
        replicas
    }

    /// Adds a replica that has connected. It has everything up to `lsn`, and lacks `missing_bytes` of the log. Returns its
    /// number.
    pub(crate) fn replica_joined(
        &self,
        at: Advertised,
        lsn: Lsn,
        missing_bytes: u64,
        (format_max, max_memory): (u16, u64),
    ) -> u64 {
        let mut replicas = self.replication.replicas.lock();
        // This replica may have an older connection, whose end was not noticed. It must not count as a second replica.
        replicas.connected.retain(|_, known| known.at.http != at.http);
        replicas.next += 1;
        let id = replicas.next;
        let connected = Connected {
            at,
            format_max,
            max_memory,
            lsn,
            missing_bytes,
            log_bytes: self.storage.engine.stats().log_bytes,
            taken_bytes: 0,
            current_at: None,
            announced: VecDeque::new(),
        };
        replicas.connected.insert(id, connected);
        id
    }

    /// The connected replicas that cannot read this format version, each as a part of an error.
    pub(crate) fn old_replicas(&self, version: u16) -> Vec<String> {
        let replicas = self.replication.replicas.lock();
        let old = replicas.connected.values().filter(|replica| replica.format_max < version);
        old.map(|replica| format!("the replica {} runs an earlier release", replica.at.http)).collect()
    }

    /// Records that this node has announced everything up to `lsn` to a replica.
    pub(crate) fn announced_to_replica(&self, id: u64, lsn: Lsn) {
        let now = self.storage.clock.monotonic();
        if let Some(replica) = self.replication.replicas.lock().connected.get_mut(&id)
            && replica.announced.len() < ANNOUNCED_MAX
        {
            replica.announced.push_back((lsn, now));
        }
    }

    /// Records that a replica has everything up to `lsn` on its disk, and has received `bytes` of frames on this connection.
    pub(crate) fn replica_confirmed(&self, id: u64, lsn: Lsn, bytes: u64) {
        let stats = self.storage.engine.stats();
        // A replica cannot have more than this node has made durable.
        let (lsn, log_bytes) = (lsn.min(stats.durable), stats.log_bytes);
        if let Some(replica) = self.replication.replicas.lock().connected.get_mut(&id) {
            let taken = bytes.saturating_sub(replica.taken_bytes);
            replica.missing_bytes = replica.missing(log_bytes).saturating_sub(taken);
            (replica.lsn, replica.log_bytes, replica.taken_bytes) = (lsn, log_bytes, bytes);
            while let Some((_, at)) = replica.announced.pop_front_if(|(announced, _)| *announced <= lsn) {
                replica.current_at = Some(at);
            }
        }
        self.replication.confirmed.send_replace(());
    }

    /// How many replicas have everything up to `lsn` on their disks.
    pub(crate) fn replicas_with(&self, lsn: Lsn) -> usize {
        let connected =
            self.replication.replicas.lock().connected.values().filter(|replica| replica.lsn >= lsn).count();
        let members =
            self.replication.set.read().replicas.iter().filter(|replica| replica.lsn >= lsn).count();
        // The durable log of a primary is on a majority of the disks. The positions of the members are updated only now and then.
        let is_there = self.role() == Role::Primary && self.storage.engine.stats().durable >= lsn;
        let most = if is_there { self.replication.acks().0 - 1 } else { 0 };
        connected + members.max(most)
    }

    /// Waits until `count` replicas have everything up to `lsn` on their disks, or `within` has passed.
    pub(crate) async fn wait_for_replicas(&self, lsn: Lsn, count: usize, within: Option<Duration>) -> usize {
        let confirmed = || self.replicas_with(lsn);
        let mut changes = self.replication.confirmed.subscribe();
        let enough = async {
            if confirmed() < count {
                self.replication.awaited.notify_one();
            }
            while confirmed() < count {
                match self.is_member() {
                    // A write is on a majority of the disks before `confirmed` changes.
                    true => drop(timeout(CONFIRMED_POLL, changes.changed()).await),
                    false => changes.changed().await.expect("the sender lives in the node"),
                }
            }
        };
        match within {
            Some(within) => drop(timeout(within, enough).await),
            None => enough.await,
        }
        confirmed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_counts_once_even_if_its_dead_connection_is_still_there() {
        let log = ReplicatedLog::simulated();
        let at = |text: &str| Advertised { http: text.parse().unwrap(), resp: None };
        let dead = log.replica_joined(at("b:1"), Lsn(0), 0, (1, u64::MAX));
        let alive = log.replica_joined(at("b:1"), Lsn(0), 0, (1, u64::MAX));
        assert_eq!(log.replicas_with(Lsn(0)), 1);
        log.replica_joined(at("c:1"), Lsn(0), 0, (1, u64::MAX));
        log.replica_confirmed(alive, Lsn(1), 10);
        // Reports of the dead connection have no effect.
        log.replica_confirmed(dead, Lsn(2), 10);
        log.replication.leave(dead);
        assert_eq!([0, 1, 2].map(|lsn| log.replicas_with(Lsn(lsn))), [2, 1, 0]);
    }
}
