//! The public methods of [`Node`] that its parts carry out.

use std::{net::IpAddr, path::Path, sync::Arc, time::Duration};

use emberkeep_client::Address;
use emberkeep_storage::{AckBarrier, Eviction, Lsn, MaySync, Position, Role, Settings, Stats, UnixMillis};

use super::{
    Node,
    access::{KeyInfo, NewKey, Pass},
    error::Result,
    replication::{Advertised, Names, Replica, ReplicaSet, Replication, Upstream},
    settings::live::SetLogLevel,
    status::health::{Health, Readiness},
    topology::greeting::Greeting,
};
use crate::placement::{Owner, Placement};

impl Node {
    /// Time since an instant of the monotonic clock.
    pub fn uptime_since(&self, at: Duration) -> Duration {
        self.storage.uptime_since(at)
    }

    /// The settings at startup.
    pub fn settings(&self) -> &Settings {
        self.storage.settings()
    }

    /// The eviction policy in force.
    pub fn eviction(&self) -> Eviction {
        self.storage.eviction()
    }

    /// The time of the system clock, which all instants in requests and replies use. The engine compares deadlines with its own
    /// clock, and `node` converts them.
    pub fn now(&self) -> UnixMillis {
        self.storage.now()
    }

    /// Counters of the engine.
    pub fn stats(&self) -> Stats {
        self.storage.stats()
    }

    /// Where the data and the exports are; without a log, only the exports.
    pub fn data_dir(&self) -> &Path {
        self.storage.data_dir()
    }

    /// The state of replication.
    pub fn replication(&self) -> &Replication {
        self.log.replication()
    }

    /// The addresses at which others reach this node.
    pub fn names(&self) -> &Names {
        self.log.names()
    }

    /// Sets the addresses at which others reach this node, once.
    pub fn set_names(&self, names: Names) {
        self.log.set_names(names)
    }

    /// Whether this node takes writes or follows another node.
    pub fn role(&self) -> Role {
        self.log.role()
    }

    /// Whether this node is in a replica set.
    pub fn is_member(&self) -> bool {
        self.log.is_member()
    }

    /// The replica set that this node is in, with the primary of this moment.
    pub fn replica_set(&self) -> ReplicaSet {
        self.log.replica_set()
    }

    /// Whether this node was removed from its replica set. Its data is then stale.
    pub fn was_removed(&self) -> bool {
        self.log.was_removed()
    }

    /// Whether this member of a replica set still has to copy the data of the others. Its readers would miss entries.
    pub fn is_incomplete(&self) -> bool {
        self.log.is_incomplete()
    }

    /// The replicas that are connected, and the other members of the replica set that this node leads.
    pub fn replicas(&self) -> Vec<Replica> {
        self.log.replicas()
    }

    /// How many replicas have everything up to `lsn` on their disks.
    pub fn replicas_with(&self, lsn: Lsn) -> usize {
        self.log.replicas_with(lsn)
    }

    /// Waits until `count` replicas have everything up to `lsn` on their disks, or `within` has passed. Returns how many have it.
    pub async fn wait_for_replicas(&self, lsn: Lsn, count: usize, within: Option<Duration>) -> usize {
        self.log.wait_for_replicas(lsn, count, within).await
    }

    /// Waits while this node's replica set elects a primary, so that a failover only delays requests. Gives up after some
    /// seconds.
    pub async fn wait_for_election(&self) {
        self.log.wait_for_election().await
    }

    /// Waits until a node other than `primary` takes the writes.
    pub async fn until_replaced(&self, primary: &Address) {
        self.log.until_replaced(primary).await
    }

    /// The primary that this node follows.
    pub fn upstream(&self) -> Option<Upstream> {
        self.log.upstream()
    }

    /// How old the data of this node can be: the time since it was last up to date with its primary. `None` on a primary. If it
    /// has not heard from its primary since the start, this is the age of its last change. It is
    /// [`AGE_UNKNOWN`](super::replication::AGE_UNKNOWN) without data, and if this node does not follow its primary, which may have
    /// changed anything since their histories parted.
    pub fn staleness(&self) -> Option<Duration> {
        self.log.staleness()
    }

    /// Waits until this node has the frame `seq`, which a client has seen on another node, so that it reads its own write.
    ///
    /// # Errors
    /// `Behind` if that takes longer than `within`; `LostWrite` if the frame is not in the history of this node and
    /// never will be.
    pub async fn wait_for_seq(&self, seq: u64, within: Duration) -> Result<()> {
        self.log.wait_for_seq(seq, within).await
    }

    /// Waits until the barrier is reached.
    ///
    /// # Errors
    /// `OutcomeUnknown`: the log has stopped. None of the replies may be sent.
    pub async fn wait_for(&self, barrier: AckBarrier) -> Result<()> {
        self.log.wait_for(barrier).await
    }

    /// Whether [`Node::wait_for`] would return at once, with an error or without.
    pub fn is_reached(&self, barrier: AckBarrier) -> bool {
        self.log.is_reached(barrier)
    }

    /// As [`Node::wait_for`], but blocks this thread, as far as `may_sync` permits. Returns whether the barrier is reached.
    ///
    /// # Errors
    /// As [`Node::wait_for`].
    pub fn wait_inline(&self, barrier: AckBarrier, may_sync: MaySync) -> Result<bool> {
        self.log.wait_inline(barrier, may_sync)
    }

    /// Requests the commit without waiting: no reply depends on it.
    pub fn request(&self, barrier: AckBarrier) {
        self.log.request(barrier)
    }

    /// A barrier that requires all writes so far to be on the disk.
    pub fn barrier_now(&self) -> AckBarrier {
        self.log.barrier_now()
    }

    /// Waits for room for a write of this many bytes, after one was refused as overloaded.
    ///
    /// # Errors
    /// `StorageFull`, `WalWriteFailed`, `ShuttingDown`; `Overloaded` if there is still no room after some seconds in
    /// which no long write was being replicated.
    pub async fn room(&self, bytes: usize) -> Result<()> {
        self.log.room(bytes).await
    }

    /// How this node describes itself to nodes that want to form a replica set with it.
    pub fn greeting(&self) -> &Greeting {
        self.topology.greeting()
    }

    /// The place of the set in its cluster. `None`: it is in no cluster, and has all keys.
    pub fn placement(&self) -> Option<Arc<Placement>> {
        self.topology.placement()
    }

    /// Serves no key until the set is in a cluster. Call this before clients are served.
    pub fn await_cluster(&self) {
        self.topology.await_cluster()
    }

    /// The LSN of the configuration. If it is unchanged, so is the [`placement`](Self::placement).
    pub fn placement_lsn(&self) -> Lsn {
        self.topology.placement_lsn()
    }

    /// The set that serves a slot. The old set of a move may learn of its completion a moment before this one, the new set.
    pub fn owner<'p>(&self, placement: &'p Placement, slot: u16) -> Owner<'p> {
        self.topology.owner(placement, slot)
    }

    /// Waits while no set serves a slot. Returns the placement that names its set.
    ///
    /// # Errors
    /// `Moving` if that takes too long, or this set is fenced; `NoMember` on a detached copy that does not have the slot.
    pub async fn wait_for_owner(&self, slot: u16) -> Result<Option<Arc<Placement>>> {
        self.topology.wait_for_owner(slot).await
    }

    /// Chooses the node of another set to ask: its primary, if that was reachable the last time.
    pub fn way_to(&self, nodes: &[Advertised]) -> Option<Advertised> {
        self.topology.way_to(nodes)
    }

    /// The other sets of which no node answers.
    pub fn silent_sets(&self) -> Vec<u16> {
        self.topology.silent_sets()
    }

    /// Records that a node of another set could not be reached.
    pub fn avoid(&self, node: &Address) {
        self.topology.avoid(node)
    }

    /// Stores the primary in the file `ROLE`, and follows it from now on.
    ///
    /// # Errors
    /// `InvalidArgument` on a primary, which may have data of its own, and on a member of a replica set; `Io`.
    pub fn follow(&self, primary: Address) -> Result<()> {
        self.topology.follow(primary)
    }

    /// Stops taking writes and follows `successor`. Returns the end of this node's log: everything up to there is on its disk.
    ///
    /// May be repeated: the successor may have crashed before it was promoted.
    ///
    /// # Errors
    /// `InvalidArgument` if this node is a replica of a third node: only that one can hand over. `Io`: this node is still the
    /// primary. `WalWriteFailed`.
    pub fn hand_over(&self, successor: Address) -> Result<Position> {
        self.topology.hand_over(successor)
    }

    /// Another node was promoted in `term` of this data set. If this node is its old primary, it steps down now.
    ///
    /// # Errors
    /// `Fork` if this node has begun the same or a later term itself; `InvalidArgument` if it has other data. As
    /// [`hand_over`](Self::hand_over).
    pub fn succeeded_by(&self, successor: Address, data_set: &str, term: u64) -> Result<()> {
        self.topology.succeeded_by(successor, data_set, term)
    }

    /// Records in the data set that clients need keys. Otherwise a replica or a restored backup would serve every client.
    ///
    /// # Errors
    /// The errors of a write.
    pub fn mark_protected(&self) -> Result<()> {
        self.access.mark_protected()
    }

    /// Creates a key and returns it. It cannot be shown again. The reply must wait for the barrier. `by`: the requester, for
    /// the log.
    ///
    /// # Errors
    /// `InvalidArgument`, with the rule that is broken; `ReadOnly` on a replica; the errors of a write.
    pub fn add_key(&self, key: NewKey, by: &str) -> Result<(String, AckBarrier)> {
        self.access.add_key(key, by)
    }

    /// Revokes the key with this name or id. The next request with it is refused. The reply must wait for the barrier.
    ///
    /// # Errors
    /// `KeyNotFound`; as [`add_key`](Self::add_key).
    pub fn revoke_key(&self, name: &str, by: &str) -> Result<AckBarrier> {
        self.access.revoke_key(name, by)
    }

    /// All keys, in the order of their creation.
    ///
    /// # Errors
    /// `Unsupported` if a newer release has written them.
    pub fn list_keys(&self) -> Result<Vec<KeyInfo>> {
        self.access.list_keys()
    }

    /// Sets the operator's key, once and before the first request. `is_open`: clients need no key.
    pub fn protect(&self, operator: Option<&str>, is_open: bool) {
        self.access.protect(operator, is_open)
    }

    /// Whether clients need a key. On the Redis port a user's password may do instead.
    pub fn requires_key(&self) -> bool {
        self.access.requires_key()
    }

    /// Whether any key exists.
    pub fn has_keys(&self) -> bool {
        self.access.has_keys()
    }

    /// Authenticates a client that sends this key, or none.
    ///
    /// # Errors
    /// `Unauthenticated` if a key is needed and it is missing or wrong; `RateLimited` after many wrong ones from this address;
    /// `Recovering` for an unknown key on a replica, or in a joining set, that may not have received it yet.
    pub fn pass(&self, secret: Option<&[u8]>, from: IpAddr) -> Result<Pass> {
        self.access.pass(secret, from)
    }

    /// Whether requests with this pass need no further checks: it permits everything, and no rate limit is set.
    #[inline]
    pub fn is_free(&self, pass: &Pass) -> bool {
        self.access.is_free(pass)
    }

    /// Whether the configuration is unchanged since this pass was checked.
    #[inline]
    pub fn is_current(&self, pass: &Pass) -> bool {
        self.access.is_current(pass)
    }

    /// Checks a pass again after a change of the configuration. `None` if it is no longer valid.
    pub fn renewed(&self, pass: &Pass) -> Option<Pass> {
        self.access.renewed(pass)
    }

    /// Limits the requests per second of each key, and of each address without a key. `None`: no limit.
    pub fn set_rate_limit(&self, per_sec: Option<u32>) {
        self.access.set_rate_limit(per_sec)
    }

    /// The limit that [`set_rate_limit`](Self::set_rate_limit) has set.
    pub fn rate_limit(&self) -> Option<u32> {
        self.access.rate_limit()
    }

    /// Counts a request.
    ///
    /// # Errors
    /// `RateLimited` if there were too many: this request must not run.
    #[inline]
    pub fn count_request(&self, pass: &Pass, from: IpAddr) -> Result<()> {
        self.access.count_request(pass, from)
    }

    /// Registers the function that sets the log level.
    pub fn on_log_level(&self, set: SetLogLevel) {
        self.live.on_log_level(set)
    }

    /// Whether this node is shutting down, so that clients must continue on another node.
    pub fn is_closing(&self) -> bool {
        self.monitor.is_closing()
    }

    /// Makes [`Node::health`] report the shutdown.
    pub fn announce_shutdown(&self) {
        self.monitor.announce_shutdown()
    }

    /// Runs all health checks.
    pub fn health(&self) -> Health {
        self.monitor.health()
    }

    /// Whether this node can serve clients, and if not, why.
    pub fn readiness(&self) -> Readiness {
        self.monitor.readiness()
    }
}
