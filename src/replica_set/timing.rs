//! Every interval and timeout of a replica set. The compiler checks their relations. [`Timing`] has those that follow from
//! `--election-timeout`.

use std::{sync::LazyLock, time::Duration};

use tokio::time::{Instant, sleep_until};

// Heartbeats and the lease

/// Interval of the leader's heartbeats. On a longer round trip, each is sent when the one before is answered.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);
/// After a quorum has acknowledged a message that was sent at some instant, no other member is elected for this long.
///
/// The lease is a constant because members may have different election timeouts.
pub(crate) const LEASE: Duration = Duration::from_millis(320);
/// A member supports no candidate for this long after a message of its leader, even if that is known to be gone.
pub(crate) const VOTE_HOLDOFF: Duration = Duration::from_millis(400);
/// Pause between two attempts to begin leading, and between two renewals of the lease.
pub(crate) const LEADER_PAUSE: Duration = Duration::from_millis(20);
/// Heartbeats are refused when the disk has hung or been full for this time: openraft keeps those that wait in memory.
pub(crate) const DISK_HUNG_MAX: Duration = Duration::from_secs(60);
/// A message times out this much before openraft would drop it, so that the transport learns of the timeout.
pub(crate) const TIMEOUT_MARGIN: Duration = Duration::from_millis(20);

// Elections and handovers

/// Resolution of the election timer.
pub(crate) const ELECTION_POLL: Duration = Duration::from_millis(20);
/// The longest that a disk is expected to need for a vote.
pub(crate) const VOTE_SYNC_MAX: Duration = Duration::from_secs(8);
/// An early election waits this much longer than the holdoff: the others may have heard the leader later.
pub(crate) const EARLY_ELECTION_SKEW: Duration = Duration::from_millis(5);
/// In an early election members campaign this far apart, in the order of their ids, and retry after twice as long.
pub(crate) const EARLY_ELECTION_STEP: Duration = Duration::from_millis(30);
/// Entries that were sent before a hand-over begin to arrive within this time after it.
pub(crate) const HANDOVER_ENTRIES_WAIT: Duration = Duration::from_millis(300);
/// Pause before a member whose engine cannot lead hands over: the number of terms is limited.
pub(crate) const CANNOT_LEAD_PAUSE: Duration = Duration::from_secs(1);
/// A member gives way for mere slowness at most once in this time, so that disks that are slow in turn cause no storm.
pub(crate) const SLOW_HANDOVER_PAUSE: Duration = Duration::from_secs(30);
/// After stepping down, replies wait this long for the disk.
pub(crate) const ABANDON_REPLIES_AFTER: Duration = Duration::from_secs(1);

// The time of the set

/// How long a new leader waits for further clocks once a majority has answered, and the pause before a follower asks again.
pub(crate) const TIME_QUERY_GRACE: Duration = Duration::from_millis(200);
/// How often a follower asks its leader for the time. Even bad clocks drift apart by only a few milliseconds in between.
pub(crate) const TIME_QUERY_EVERY: Duration = Duration::from_secs(3);
/// Pause before a new leader asks for the time again.
pub(crate) const TIME_RETRY_PAUSE: Duration = Duration::from_millis(500);

// Replication

/// Pause before a refused proposal is retried.
pub(crate) const PROPOSAL_RETRY_PAUSE: Duration = Duration::from_millis(10);
/// No write is acknowledged without a quorum while an earlier one has waited this long for it.
pub(crate) const QUORUM_LAG_MAX: Duration = Duration::from_secs(1);
/// Groups are pipelined when a commit takes this long.
pub(crate) const SLOW_COMMIT: Duration = Duration::from_millis(4);
/// A follower gets messages that no client waits for at most this often.
pub(crate) const PACING_INTERVAL: Duration = Duration::from_millis(5);
/// After a client has waited for the followers, the leader delays no entries for this long. Such a client signals its wait only
/// after the commit, so a delayed entry would cost it two syncs in a row.
pub(crate) const UNPACED_FOR: Duration = Duration::from_millis(100);
/// The time that a follower needs for a message beside its sync, rounded up to the resolution of timers.
pub(crate) const MESSAGE_TIME: Duration = Duration::from_millis(2);
/// How often a message with entries checks whether they are still wanted.
pub(crate) const ENTRIES_WANTED_POLL: Duration = Duration::from_millis(100);
/// How often entries check whether a silent member is back.
pub(crate) const MEMBER_BACK_POLL: Duration = Duration::from_millis(20);
/// How long entries wait for room before they are refused. The leader may have given them up, and sent them again.
pub(crate) const ROOM_WAIT: Duration = Duration::from_secs(5);
/// How often entries check whether there is room.
pub(crate) const ROOM_POLL: Duration = Duration::from_millis(10);
/// How long a write or read at the level ALL waits for a member that makes no progress.
pub(crate) const LEVEL_ALL_MAX: Duration = Duration::from_secs(5);
/// How long the level ALL waits for a member that makes progress.
pub(crate) const LEVEL_ALL_WITH_PROGRESS_MAX: Duration = Duration::from_secs(60);
/// How often the followers receive the keys that were read.
pub(crate) const SHARE_HITS_EVERY: Duration = Duration::from_secs(1);
/// A follower that takes longer for a chunk of the eviction order misses the rest of it.
pub(crate) const ACCESS_CHUNK_DEADLINE: Duration = Duration::from_secs(10);

// The engine and its disk

/// How long a purge waits for the sync of the data before it gives up until the next check.
pub(crate) const SNAPSHOT_TIME_MAX: Duration = Duration::from_secs(10);
/// A copy without progress for this time is abandoned. It is retried, perhaps from another member.
pub(crate) const COPY_STALLED_AFTER: Duration = Duration::from_secs(10);
/// How often a member that steps down checks whether its attempt to lead has ended.
pub(crate) const STEP_DOWN_POLL: Duration = Duration::from_millis(1);
/// How often the progress of a copy, or of the engine's log, is checked.
pub(crate) const ENGINE_POLL: Duration = Duration::from_millis(10);
/// How long the measured time of a write counts.
pub(crate) const DISK_TIMES_KEPT_FOR: Duration = Duration::from_secs(10);
/// Pause between two attempts to write to a full disk.
pub(crate) const DISK_FULL_PAUSE: Duration = Duration::from_millis(250);

// Connections

/// How long a member may take to accept a connection. Short, because TCP waits ever longer between its own attempts.
pub(crate) const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
/// The longest pause within a message.
pub(crate) const MESSAGE_SILENCE_MAX: Duration = Duration::from_secs(10);
/// In effect no timeout. The system closes a connection whose data are not acknowledged.
pub(crate) const UNTIL_ANSWERED: Duration = Duration::from_secs(24 * 3600);

// Membership and settings

/// How long a node may take to say who it is. With TLS and a peer key that takes four round trips.
pub(crate) const HELLO_DEADLINE: Duration = Duration::from_secs(3);
/// Pause between two rounds of questions while a set forms.
pub(crate) const BOOTSTRAP_PAUSE: Duration = Duration::from_millis(200);
/// How often the leader looks after new members.
pub(crate) const PROMOTE_EVERY: Duration = Duration::from_millis(500);
/// A node that has just started knows within this time which of its `--peers` answer.
pub(crate) const PEERS_ASKED_WITHIN: Duration = Duration::from_secs(4);
/// The copy of a new member counts as running if it reports progress of at most this age.
pub(crate) const COPY_ACTIVE_WITHIN: Duration = Duration::from_secs(2);
/// A primary that leaves the set tries to hand over at most once in this time, because each attempt pauses writes.
pub(crate) const LEAVING_HANDOVER_PAUSE: Duration = Duration::from_secs(5);
/// How often the primary of a set without disks looks for restarted members.
pub(crate) const REJOIN_EVERY: Duration = Duration::from_millis(250);
/// How long a damaged member waits for the primary to take its vote, which takes three commits.
pub(crate) const RETIRE_DEADLINE: Duration = Duration::from_secs(15);
/// How often members look for one that has moved, and store new addresses.
pub(crate) const SEARCH_EVERY: Duration = Duration::from_millis(500);
/// How long `cluster add` waits until the set has adopted the new address of a member.
pub(crate) const ADDRESS_ADOPTED_WITHIN: Duration = Duration::from_secs(10);
/// How often an operator's command checks what it waits for.
pub(crate) const COMMAND_POLL: Duration = Duration::from_millis(50);
/// How long a follower waits for the primary to store a change of settings, and to evict.
pub(crate) const SETTINGS_CHANGE_MAX: Duration = Duration::from_secs(50);
/// How long a follower waits for its own copy of a stored change of settings.
pub(crate) const SETTINGS_ARRIVAL_MAX: Duration = Duration::from_secs(5);
/// How long a member may take to sync the mark of a new format version.
pub(crate) const FORMAT_MARK_MAX: Duration = Duration::from_secs(3);

// Zones

/// The lead moves to a better zone only if the successor lags by less. Writes pause while it catches up.
pub(crate) const ZONE_HANDOVER_LAG_MAX: Duration = Duration::from_secs(1);
/// How long a member that stops for a recovery waits for its last writes, or for the end of a copy.
pub(crate) const RECOVERY_STOP_MAX: Duration = Duration::from_secs(15);

// Health

/// How often a member asks each other one for its report.
pub(crate) const REPORT_EVERY: Duration = Duration::from_millis(300);
/// The pause between two reports while producers may have to wait for the next one.
pub(crate) const REPORT_EARLY_AFTER: Duration = Duration::from_millis(5);
/// A long write asks for its reserve again after this time, so that the request of a client that has given up ends.
pub(crate) const RESERVE_WANTED_FOR: Duration = Duration::from_secs(2);
/// An outage that lasts longer than this, and than any failover, makes the node unready. So do data of this age.
pub(crate) const UNREADY_AFTER: Duration = Duration::from_secs(5);
/// A set is idle when its log has not grown for this long.
pub(crate) const IDLE_AFTER: Duration = Duration::from_secs(1);

/// Fails the build unless `short`, taken `times` times, is at most `long`.
const fn assert_fits(times: u128, short: Duration, long: Duration, otherwise: &str) {
    assert!(times * short.as_nanos() <= long.as_nanos(), "{}", otherwise);
}

// Safety: no member is elected while another has a lease.
const _: () = {
    assert_fits(5, LEASE, VOTE_HOLDOFF.saturating_mul(4), "clocks could not differ in speed by a quarter");
    assert_fits(1, VOTE_HOLDOFF, Timing::ELECTION_MIN, "a timeout or a restart would cut the holdoff short");
};

// Availability: a working set keeps its primary, and a dead one is replaced early.
const _: () = {
    let renewal = HEARTBEAT.saturating_add(LEADER_PAUSE);
    assert_fits(2, renewal, LEASE, "one late heartbeat would end the lease");
    let heartbeat_timeout = Timing::ELECTION_MIN.saturating_sub(TIMEOUT_MARGIN);
    assert_fits(4, HEARTBEAT, heartbeat_timeout, "a few late heartbeats would cause an election");
    assert_fits(1, REPORT_EVERY.saturating_add(HEARTBEAT), VOTE_HOLDOFF, "a death would be noticed late");
    let second_campaign =
        VOTE_HOLDOFF.saturating_add(EARLY_ELECTION_SKEW).saturating_add(EARLY_ELECTION_STEP);
    assert_fits(1, second_campaign, Timing::ELECTION_MIN, "an early election would not be early");
    assert_fits(1, HANDOVER_ENTRIES_WAIT, heartbeat_timeout, "a handover would time out while it waits");
    assert_fits(10, ELECTION_POLL, Timing::ELECTION_MIN, "the timer would be too coarse for its jitter");
    assert_fits(1, Timing::ELECTION_MAX, DISK_HUNG_MAX, "a disk within the timeout would refuse heartbeats");
    assert_fits(1, VOTE_SYNC_MAX, DISK_TIMES_KEPT_FOR, "a slow disk would be forgotten during one vote");
    assert_fits(1, DISK_TIMES_KEPT_FOR, SLOW_HANDOVER_PAUSE, "one measurement would cause two handovers");
};

// A wait outlasts the steps that it waits for.
const _: () = {
    assert_fits(10, PROPOSAL_RETRY_PAUSE, HEARTBEAT, "a proposal would miss the renewal of the lease");
    assert_fits(10, PACING_INTERVAL, UNPACED_FOR, "pacing would resume between two writes of a client");
    assert_fits(2, DISK_FULL_PAUSE, ROOM_WAIT, "entries would be refused before the disk is tried again");
    assert_fits(2, LEVEL_ALL_MAX, LEVEL_ALL_WITH_PROGRESS_MAX, "progress would not prolong the wait");
    assert_fits(1, HELLO_DEADLINE, PEERS_ASKED_WITHIN, "one dead peer would get a new node refused");
    assert_fits(2, REPORT_EVERY, COPY_ACTIVE_WITHIN, "the progress of a copy could fall between two reports");
    let search = SEARCH_EVERY.saturating_add(HELLO_DEADLINE);
    assert_fits(2, search, ADDRESS_ADOPTED_WITHIN, "a command would give up during one search");
    assert_fits(1, COPY_STALLED_AFTER, RECOVERY_STOP_MAX, "a copy from a lost site would fail a recovery");
    assert_fits(2, REPORT_EVERY, UNREADY_AFTER, "one lost report would make a node unready");
};

/// The pause before the set adds a node again that has failed to join this often: from 10 s to about five minutes.
pub(crate) fn undone_pause(failures: u32) -> Duration {
    Duration::from_secs(5 << failures.min(6))
}

/// Waits for up to a [`HEARTBEAT`]. All callers wake together, so an idle member wakes rarely.
pub(crate) async fn tick() {
    tick_after(Duration::ZERO).await;
}

/// Waits for about this long, until a [`tick`].
pub(crate) async fn ticks(span: Duration) {
    if span > HEARTBEAT / 2 {
        tick_after(span - HEARTBEAT / 2).await;
    }
}

async fn tick_after(pause: Duration) {
    static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
    let (first, earliest) = (*FIRST, Instant::now() + pause);
    let past = (earliest - first).as_nanos() % HEARTBEAT.as_nanos();
    sleep_until(earliest + (HEARTBEAT - Duration::from_nanos(past as u64))).await;
}

/// The election timeout of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    /// A follower that has not heard its leader for this time grants votes, and soon campaigns. Also the timeout of a heartbeat
    /// and of a vote.
    pub election: Duration,
}

impl Timing {
    /// The range of `--election-timeout`.
    pub(crate) const ELECTION_MIN: Duration = Duration::from_millis(500);
    pub(crate) const ELECTION_MAX: Duration = Duration::from_secs(60);

    /// A follower waits a random part of this in addition, so that two rarely campaign together.
    pub(crate) fn jitter(self) -> Duration {
        self.election / 3
    }

    /// By this time every follower of a silent leader has campaigned.
    pub(crate) fn silence(self) -> Duration {
        self.election + self.jitter()
    }

    /// The lead returns to a member of the primary zone that has been healthy for this time: a minute by default.
    pub(crate) fn probation(self) -> Duration {
        40 * self.election
    }

    /// A member gets its vote only if it stores an entry within this time after the quorum. It allows for the longest round trip.
    pub(crate) fn voter_lag(self) -> Duration {
        self.election / 2
    }

    /// What has made no progress for this time is stuck.
    pub(crate) fn patience(self) -> Duration {
        2 * self.election
    }
}

impl Default for Timing {
    /// Tolerates a round trip of 700 ms, queues included, and replaces a silent primary in two seconds.
    fn default() -> Timing {
        Timing { election: Duration::from_millis(1500) }
    }
}
