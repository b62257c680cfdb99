//! The order of a backup.
//!
//! A cluster is copied in two steps. First each set is brought up to date, which may take long. Then the primaries are asked for
//! the ends of their logs, between two looks at the map, and the logs are copied up to there. If the map is the same both times,
//! no slot has changed its set in between. So each set had all entries of its slots at its end: a set syncs them before a move is
//! completed, and deletes them only afterwards.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::{
    Clock, UnixMillis,
    internal::{Span, SystemClock},
};
use futures_util::future::{join_all, select_ok, try_join_all};
use tokio::time::{Instant, sleep, timeout};

use super::{
    catalog::Point,
    progress::Progress,
    source::{Source, peer},
};
use crate::{
    error::{Code, Error, Result},
    placement::{FIRST, Map},
};

/// A newer snapshot is copied when a restore would read more log than this, and more than the snapshot.
pub(super) const SNAPSHOT_AFTER: u64 = 64 << 20;
/// A replica that lags by more than this does not yield a current backup.
const STALE_MS: u64 = 10_000;
/// Failures in a row without progress after which a backup ends, and the pause after each. Together longer than a failover.
const FAILURES_MAX: u32 = 6;
const PAUSE: Duration = Duration::from_secs(1);
/// How often a backup restarts with a newer snapshot because the log was pruned. Each restart may copy all data.
const RESTARTS_MAX: u32 = 3;
/// How long a backup waits for a moment in which the cluster map does not change.
const SETTLE_MAX: Duration = Duration::from_secs(120);
/// How long a node may take to note the backup.
const NOTE_MAX: Duration = Duration::from_secs(3);

/// What to back up.
pub(crate) struct Job {
    pub node: Address,
    pub key: Option<PeerKey>,
    pub keep: Duration,
    /// In a cluster, only the replica set of that node.
    pub one_set: bool,
}

/// What a backup holds now.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// The restorable spans, for a backup of a single set.
    pub spans: Vec<Span>,
    /// For a cluster: the times that can be restored, and the number of sets.
    pub points: Vec<UnixMillis>,
    pub sets: usize,
    /// If only one set of a cluster was copied: its number, and the number of sets.
    pub part: Option<(u16, usize)>,
    /// Log was pruned before it was copied.
    pub has_gap: bool,
    /// Why the backup is not complete and current.
    pub doubt: Option<String>,
}

/// A place that takes the data of sets, by their numbers. Without a cluster the number is [`FIRST`].
pub(super) trait Destination {
    /// Whether a call may be repeated after an error.
    const CAN_RESUME: bool;

    /// Copies a snapshot if one is needed, and the log up to where the node was when it was found, or further.
    async fn catch_up(&mut self, set: u16, source: &Source, progress: &Progress<'_>) -> Result<()>;

    /// Copies only log, up to where the node was when it was found. False if that was pruned.
    async fn follow(&mut self, set: u16, source: &Source, progress: &Progress<'_>) -> Result<bool>;

    /// Records that the backup holds all writes up to `at`, and drops what only moments before `forget_before` need.
    async fn commit(
        &mut self,
        at: UnixMillis,
        point: Option<(Point, Map)>,
        forget_before: UnixMillis,
    ) -> Result<Outcome>;
}

impl Job {
    /// The map, if a whole cluster is to be copied.
    pub(super) fn cluster_of<'s>(&self, source: &'s Source) -> Option<&'s Map> {
        source.more.placement.as_ref().filter(|_| !self.one_set).map(|placement| &placement.map)
    }

    /// Finds the node that the user named, or the primary of its set if that node is a member that is cut off.
    pub(super) async fn find_current(&self) -> Result<Source> {
        let source = Source::find(&self.node, self.key.as_ref()).await?;
        if source.more.placement.as_ref().is_some_and(|placement| placement.is_awaited()) {
            return Err(Error::new(
                Code::Behind,
                format!("{} has not joined its cluster yet, and has no data", self.node),
            ));
        }
        if source.more.staleness_ms <= STALE_MS || source.status.members.is_empty() {
            return Ok(source);
        }
        Ok(self.find_primary(source.relatives(), &source.status.data_set).await.unwrap_or(source))
    }

    /// The primary among these nodes.
    async fn find_primary(&self, nodes: Vec<Address>, data_set: &str) -> Result<Source> {
        let ask = |node: Address| {
            Box::pin(async move {
                let source = Source::find(&node, self.key.as_ref()).await?;
                match source.status.is_primary()
                    && source.status.data_set == data_set
                    && !source.more.is_fenced
                {
                    true => Ok(source),
                    false => Err(Error::new(Code::Io, format!("{node} does not serve as its primary"))),
                }
            })
        };
        if nodes.is_empty() {
            return Err(Error::new(Code::Io, "no node of it is known"));
        }
        select_ok(nodes.into_iter().map(ask)).await.map(|(source, _)| source)
    }

    async fn primary_of(&self, map: &Map, number: u16) -> Result<Source> {
        let set = &map.sets[&number];
        let found =
            self.find_primary(set.nodes.iter().map(|node| node.http.clone()).collect(), &set.data_set).await;
        found.map_err(|e| {
            Error::new(e.code(), format!("set {number} has no primary that answers: {}", e.detail()))
        })
    }

    /// Runs the backup. `shortfall` says why only the set of `source` is copied, although it is in a cluster.
    pub(super) async fn run<D: Destination>(
        &self,
        to: &mut D,
        source: Source,
        shortfall: Option<String>,
        progress: &Progress<'_>,
    ) -> Result<Outcome> {
        let forget_before = UnixMillis(SystemClock.wall().0.saturating_sub(self.keep.as_millis() as u64));
        let tries = Tries { failures: 0, restarts: 0, copied: 0, can_resume: D::CAN_RESUME, progress };
        let outcome = match self.cluster_of(&source).filter(|_| shortfall.is_none()) {
            Some(map) => self.run_cluster(to, map.clone(), tries, forget_before).await,
            None => self.run_set(to, source, shortfall, tries, forget_before).await,
        };
        progress.leases.end();
        outcome
    }

    async fn run_cluster(
        &self,
        to: &mut impl Destination,
        mut map: Map,
        mut tries: Tries<'_>,
        forget_before: UnixMillis,
    ) -> Result<Outcome> {
        let (mut current, progress) = (BTreeSet::new(), tries.progress);
        let (at, sources) = loop {
            match self.copy_cluster(to, &mut map, &mut current, progress).await {
                Ok(cut) => break cut,
                Err(error) => tries.after(error).await.map_err(incomplete)?,
            }
        };
        let ends = sources.iter().map(|(number, source)| (*number, source.until.0)).collect();
        let point = Point { at: at.0, epoch: map.epoch, ends };
        let outcome = to.commit(at, Some((point, map.clone())), forget_before).await?;
        self.tell(map.sets.values().flat_map(|set| &set.nodes).map(|node| node.http.clone()).collect(), at)
            .await;
        Ok(Outcome { sets: map.sets.len(), ..outcome })
    }

    async fn run_set(
        &self,
        to: &mut impl Destination,
        mut source: Source,
        shortfall: Option<String>,
        mut tries: Tries<'_>,
        forget_before: UnixMillis,
    ) -> Result<Outcome> {
        let progress = tries.progress;
        while let Err(error) = self.catch_up(to, FIRST, &source, progress).await {
            // This member lags some writes behind the backup.
            if error.code() == Code::Behind
                && !source.status.is_primary()
                && !source.status.members.is_empty()
            {
                source = self
                    .find_primary(source.relatives(), &source.status.data_set)
                    .await
                    .map_err(|_| error)?;
                continue;
            }
            tries.after(error).await?;
            source = match self.find_current().await {
                Ok(again) => again,
                Err(_) => {
                    self.find_primary(source.relatives(), &source.status.data_set).await.unwrap_or(source)
                }
            };
        }
        let mut outcome = to.commit(source.current_at, None, forget_before).await?;
        outcome.part =
            source.more.placement.as_ref().map(|placement| (placement.own, placement.map.sets.len()));
        if source.more.staleness_ms > STALE_MS {
            let what = "has no contact to a primary, so the backup may lack the latest writes";
            outcome.doubt =
                Some(format!("{} {what}, staleness_ms={}", source.address(), source.more.staleness_ms));
        } else if shortfall.is_some() {
            outcome.doubt = shortfall;
        } else {
            self.tell(
                source.relatives().into_iter().chain([source.address().clone()]).collect(),
                source.current_at,
            )
            .await;
        }
        Ok(outcome)
    }

    /// Copies all sets up to a consistent point. Returns its time and the primaries, and leaves its map in `map`. `current`: the
    /// sets that are up to date.
    async fn copy_cluster(
        &self,
        to: &mut impl Destination,
        map: &mut Map,
        current: &mut BTreeSet<u16>,
        progress: &Progress<'_>,
    ) -> Result<(UnixMillis, BTreeMap<u16, Source>)> {
        loop {
            // The map of a follower or of another set may be old.
            let mut failure = self.renew(map).await.err();
            // The sets that answer are copied in any case: `restore --set` can use them.
            for number in
                map.sets.keys().filter(|number| !current.contains(number)).copied().collect::<Vec<_>>()
            {
                match self.primary_of(map, number).await {
                    Ok(source) => {
                        self.catch_up(to, number, &source, progress).await?;
                        current.insert(number);
                    }
                    Err(error) => failure = Some(error),
                }
            }
            failure.map_or(Ok(()), Err)?;
            let (at, sources) = self.cut(map).await?;
            if sources.keys().all(|number| current.contains(number)) {
                for (number, source) in &sources {
                    if !to.follow(*number, source, progress).await? {
                        current.remove(number);
                        return Err(source.too_late());
                    }
                }
                return Ok((at, sources));
            }
        }
    }

    /// Replaces the map with that of the first set.
    async fn renew(&self, map: &mut Map) -> Result<()> {
        let first = match self.primary_of(map, FIRST).await {
            Ok(first) => first,
            // The first set may have moved.
            Err(error) => {
                let named = Source::find(&self.node, self.key.as_ref())
                    .await
                    .ok()
                    .and_then(|named| named.more.placement);
                named.into_iter().for_each(|placement| take_newer(map, placement.map));
                return Err(error);
            }
        };
        let placement = first.more.placement.ok_or_else(|| {
            Error::new(
                Code::Unsupported,
                "the first set reports no cluster map: back up each set with --one-set",
            )
        })?;
        take_newer(map, placement.map);
        Ok(())
    }

    /// The primaries of all sets at a time in which `map` did not change.
    async fn cut(&self, map: &mut Map) -> Result<(UnixMillis, BTreeMap<u16, Source>)> {
        let begun = Instant::now();
        self.renew(map).await?;
        while begun.elapsed() < SETTLE_MAX {
            let (at, epoch) = (SystemClock.wall(), map.epoch);
            let sources = try_join_all(map.sets.keys().map(|number| self.primary_of(map, *number))).await?;
            self.renew(map).await?;
            if map.epoch == epoch {
                return Ok((at, map.sets.keys().copied().zip(sources).collect()));
            }
        }
        Err(Error::new(
            Code::Behind,
            "the map of the cluster keeps changing: try again when the slots have moved",
        ))
    }

    /// Lets the nodes note the backup, for their metric. One that misses it is no error: it notes the next one.
    async fn tell(&self, mut nodes: Vec<Address>, at: UnixMillis) {
        nodes.sort_by_key(Address::to_string);
        nodes.dedup();
        let tell = async |node| {
            let peer = peer(node, self.key.as_ref());
            timeout(NOTE_MAX, peer.note_backup(SystemClock.wall().since(at))).await
        };
        join_all(nodes.into_iter().map(tell)).await;
    }

    /// Copies what is new in a set. If the node is repairing damage, a failure is returned only after that, when a retry can succeed.
    async fn catch_up(
        &self,
        to: &mut impl Destination,
        set: u16,
        source: &Source,
        progress: &Progress<'_>,
    ) -> Result<()> {
        progress.leases.keep_log(set, peer(source.address().clone(), self.key.as_ref()));
        let copied = to.catch_up(set, source, progress).await;
        if copied.is_err() {
            source.wait_for_repair().await;
        }
        copied
    }
}

fn take_newer(map: &mut Map, other: Map) {
    if other.cluster == map.cluster && other.epoch > map.epoch && other.is_sound() {
        *map = other;
    }
}

fn incomplete(error: Error) -> Error {
    Error::new(
        error.code(),
        format!("{}\nthe cluster was not backed up; earlier backups stay valid", error.detail()),
    )
}

/// Decides whether a failed attempt is repeated.
struct Tries<'a> {
    failures: u32,
    restarts: u32,
    /// The bytes that were copied at the last failure.
    copied: u64,
    can_resume: bool,
    progress: &'a Progress<'a>,
}

impl Tries<'_> {
    async fn after(&mut self, error: Error) -> Result<()> {
        let has_advanced = std::mem::replace(&mut self.copied, self.progress.bytes()) < self.copied;
        self.failures = if has_advanced { 1 } else { self.failures + 1 };
        self.restarts += u32::from(error.code() == Code::TooOld);
        if !matches!(error.code(), Code::Io | Code::TooOld) {
            return Err(error);
        }
        let why = std::error::Error::source(&error)
            .map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"));
        if self.failures > FAILURES_MAX || self.restarts > RESTARTS_MAX || !self.can_resume {
            return Err(Error::new(Code::Io, why));
        }
        self.progress.retry(&why);
        sleep(PAUSE).await;
        Ok(())
    }
}
