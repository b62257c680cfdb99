//! Takes over the slots of a move. Runs on the new set.
//!
//! ```text
//! 0  get a new number for the move              an earlier attempt cannot complete it any more
//! 1  delete the entries of other sets here      leftovers of such an attempt
//! 2  copy the entries, then follow the changes  the old set serves the slots, and slows writers that outrun the copy
//! 3  let the old set freeze the slots           for some milliseconds no set serves them
//! 4  copy the last changes, and sync
//! 5  let the first set complete the move        this set serves the slots
//! ```
//!
//! The remote members of both sets must be up to date before steps 3 and 5. Otherwise a recovery in their zone could find the keys in
//! neither set, or keep writes of the old set and lose earlier ones.
//!
//! If a step fails, or this primary dies, the move is cancelled unless it was completed, and the old set serves the slots again.
//! A move is also cancelled after 20 s without progress. This set times the steps before the copy, and the old set times the rest.
//! Every attempt begins at step 0, also if this set has evicted the copy of a collection whose edits arrive.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use emberkeep_client::internal::{Address, slot_of};
use emberkeep_storage::{
    Commit, Cursor, Engine, ErrorKind, Lsn,
    internal::{Chosen, Moment},
};
use tokio::time::{Instant, sleep};

use super::{
    driver::FROZEN_MAX,
    handlers::Cluster,
    message::{NEARLY, NEXT_PIECE, NextPiece, PIECE_LEN, Piece, Reply, Request},
    sets::ask,
};
use crate::{
    error::{Code, Error, Result},
    node::{
        operations::{Kind, Progress, UNDO_AFTER},
        run_blocking,
        skew::Skew,
    },
    placement::{Move, Placement},
};

/// If the changes of one round trip fit into a piece that takes less than this, the freeze is short enough.
const QUICK: Duration = Duration::from_millis(50);
/// How often a move checks whether it was cancelled.
const CANCEL_POLL: Duration = Duration::from_millis(100);
/// How often a move asks again whether the zones without votes are up to date.
const REMOTE_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// One attempt of a move.
struct Import<'p> {
    placement: &'p Placement,
    id: u64,
    listed: &'p Move,
    attempt: u64,
    bytes: u64,
    progress: Progress,
}

/// Watches a lag that has to shrink.
struct Lag {
    least: u64,
    shrunk_at: Instant,
}

impl Lag {
    fn new() -> Lag {
        Lag { least: u64::MAX, shrunk_at: Instant::now() }
    }

    fn is_overdue(&mut self, bytes: u64) -> bool {
        if bytes < self.least {
            (self.least, self.shrunk_at) = (bytes, Instant::now());
        }
        self.shrunk_at.elapsed() >= UNDO_AFTER
    }
}

/// A [`Piece`], and the data to convert its deadlines.
struct Fetched {
    piece: Piece,
    /// The clock skew of the old set, against the system clock of `moment`.
    skew: Skew,
    moment: Moment,
}

impl Cluster {
    /// Carries out a move to this set. When this returns without an error, this set serves the slots, also after a crash.
    /// `id` gets the new number of the move.
    pub(super) async fn take(&self, placement: &Placement, id: &mut u64) -> Result<()> {
        // An earlier attempt may have asked to complete the move, without getting the answer.
        self.consult(placement, &Request::Restart(*id)).await?;
        let (placement, begun) = (&*self.placement()?, Instant::now());
        let Some((restarted, listed)) = placement.coming() else { return Ok(()) };
        *id = restarted;
        let Move { from, to, slots } = listed;
        let progress = self
            .node
            .monitor()
            .operations
            .begin(Kind::SlotMove, format!("moving slots from set {from} to set {to}"));
        let import =
            &mut Import { placement, id: *id, listed, attempt: self.begin_attempt(), bytes: 0, progress };
        let copied = tokio::select! {
            biased;
            copied = self.copy(import) => copied,
            () = self.until_cancelled(restarted) => Err(cancelled()),
        };
        if copied.is_err() && import.bytes > 0 {
            // The entries would take the room of those that this set serves, and the first set may be down.
            self.drop_keys(self.begin_attempt(), foreign_keys(placement), Some(&import.progress)).await.ok();
        }
        let frozen_at = Instant::now();
        self.receive(import, &copied?).await?;
        let (slots, bytes, took, frozen) = (slots.len(), import.bytes, begun.elapsed(), frozen_at.elapsed());
        self.tell_old_set(placement, listed).await;
        tracing::info!(
            "this replica set has {slots} more slots, from={from} bytes={bytes} took={took:?} frozen={frozen:?}"
        );
        Ok(())
    }

    async fn until_cancelled(&self, id: u64) {
        while self.node.topology().placement().is_some_and(|now| now.map.moves.contains_key(&id)) {
            sleep(CANCEL_POLL).await;
        }
    }

    /// Notifies the old set of the end of a move. Otherwise it learns that only with its next report, and its clients wait until
    /// then.
    pub(super) async fn tell_old_set(&self, Placement { map, .. }: &Placement, listed: &Move) {
        if let Ok(Some(common)) = self.node.topology().common().await
            && let Err(error) =
                ask(&*self.transport, map.nodes(listed.from), Some(&map.cluster), &Request::Learn(common))
                    .await
        {
            tracing::debug!("the old set of a move does not know yet that it has ended: {error}");
        }
    }

    /// Waits briefly for the remote members of both sets of a move.
    async fn sync_remote(&self, Placement { map, .. }: &Placement, id: u64) -> Result<()> {
        let of_old_set = async {
            let Some(listed) =
                map.moves.get(&id).filter(|_| !self.node.topology().stored_zones().policy.voting.is_empty())
            else {
                return Ok(BTreeSet::new());
            };
            match ask(&*self.transport, map.nodes(listed.from), Some(&map.cluster), &Request::SyncRemote)
                .await?
            {
                (Reply::Synced(synced), _) => synced.map_err(|why| Error::new(Code::Behind, why)),
                _ => Err(unexpected()),
            }
        };
        let (own, old) = tokio::try_join!(self.sync_own_remote(), of_old_set)?;
        match old.difference(&own).next() {
            Some(zone) => {
                Err(Error::new(Code::Behind, format!("this set has no remote member in zone {zone}")))
            }
            None => Ok(()),
        }
    }

    /// Whether the zones without votes are up to date. Pauses if they are not, and fails if they do not catch up.
    async fn is_remote_current(&self, import: &Import<'_>, lag: &mut Option<Lag>) -> Result<bool> {
        let Err(error) = self.sync_remote(import.placement, import.id).await else {
            import.progress.unblock();
            return Ok(true);
        };
        import.progress.block(error.detail(), None);
        let zones = self.node.monitor().zones_of_sets();
        let sets = [import.listed.from, import.listed.to].into_iter().filter_map(|set| zones.get(&set));
        let bytes = sets.flat_map(|set| &set.members).filter_map(|member| Some(member.lag?.1)).sum();
        if lag.get_or_insert_with(Lag::new).is_overdue(bytes) {
            return Err(error);
        }
        sleep(REMOTE_RETRY_PAUSE).await;
        Ok(false)
    }

    /// Steps 3 to 5: lets the old set freeze the slots, copies the last changes, and completes the move.
    async fn receive(&self, import: &mut Import<'_>, source: &Address) -> Result<()> {
        let Import { placement, id, listed, .. } = *import;
        let (_receiving, frozen_at) = (self.node.topology().receives(), Instant::now());
        let _awaited = self.node.log().replication().leader_lease().await_quorum();
        let old = placement.map.nodes(listed.from);
        let (reply, _) =
            ask(&*self.transport, old, Some(&placement.map.cluster), &Request::Freeze(id)).await?;
        let Reply::Frozen(last) = reply else { return Err(unexpected()) };
        while self.store(import, self.fetch(placement, source, NextPiece::further(id)).await?).await? < last {
            if frozen_at.elapsed() > FROZEN_MAX {
                return Err(Error::new(Code::Behind, "the old set does not send its last changes"));
            }
        }
        // No later write here may get an LSN that an entry has had there.
        self.number_above(Lsn(last)).await?;
        // Synced whatever `--fsync` says, because the old set will delete its copy.
        self.node.engine().sync().await.map_err(Error::from_commit)?;
        self.sync_remote(placement, id).await?;
        self.consult(placement, &Request::Complete(id)).await?;
        let now = self.node.topology().placement();
        let is_ours = now.as_ref().is_some_and(|now| {
            now.map.sets.get(&now.own).is_some_and(|own| !own.slots.is_disjoint(&listed.slots))
        });
        match is_ours {
            true => Ok(()),
            false => Err(cancelled()),
        }
    }

    /// Steps 1 and 2: copies entries and changes until little is missing. Returns the node that sends them.
    async fn copy(&self, import: &mut Import<'_>) -> Result<Address> {
        self.prepare(import).await?;
        // No other node may continue from here: it would not delete the keys that have gone since they were copied.
        let (source, mut remote_lag) = (self.find_source(import).await?, None);
        loop {
            let reached = self.catch_up(import, &source).await?;
            // Begins a new term if necessary, while the old set still serves the slots.
            self.number_above(Lsn(reached)).await?;
            if self.is_remote_current(import, &mut remote_lag).await? {
                // Copies the changes during these waits now, not while the slots are frozen.
                self.catch_up(import, &source).await?;
                return Ok(source);
            }
        }
    }

    async fn prepare(&self, import: &Import<'_>) -> Result<()> {
        let Import { placement, listed, attempt, progress, .. } = import;
        tokio::select! {
            biased;
            dropped = self.drop_keys(*attempt, foreign_keys(placement), Some(progress)) => dropped?,
            () = progress.until_overdue() => {
                return Err(Error::new(Code::Behind, format!("the writes of set {} hang", listed.to)));
            }
        }
        self.check_share(placement, listed)?;
        let mut remote_lag = None;
        while !self.is_remote_current(import, &mut remote_lag).await? {}
        Ok(())
    }

    /// Copies the first piece from the node that sends it.
    async fn find_source(&self, import: &mut Import<'_>) -> Result<Address> {
        let (Import { placement, id, listed, .. }, begun) = (&*import, Instant::now());
        let (placement, id, mut failure) = (*placement, *id, None);
        for node in placement.map.nodes(listed.from) {
            match self.fetch(placement, &node.http, NextPiece::first(id)).await {
                Ok(first) => return self.store(import, first).await.map(|_| node.http.clone()),
                Err(error) if begun.elapsed() >= UNDO_AFTER => return Err(error),
                // The first node is the primary, whose reason is the most informative.
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.unwrap_or_else(|| Error::new(Code::Behind, "the old set has no nodes")))
    }

    /// Copies pieces until one is short. Returns the LSN that it has reached.
    async fn catch_up(&self, import: &mut Import<'_>, source: &Address) -> Result<u64> {
        let Import { placement, id, .. } = *import;
        let fetch = || self.fetch(placement, source, NextPiece::further(id));
        let (mut fetched, mut short, mut lag) = (fetch().await?, NEARLY, None);
        while fetched.piece.reached == 0 || fetched.piece.entries.len() >= short {
            if fetched.piece.reached > 0 {
                let lag = lag.get_or_insert_with(Lag::new);
                let why = "clients write to the moving slots as fast as they are copied";
                match lag.is_overdue(fetched.piece.left) {
                    false => import.progress.unblock(),
                    true => import.progress.block(why, None),
                }
            }
            // The old set reads the next piece while this one is stored.
            let begun = Instant::now();
            let (next, stored) = tokio::join!(fetch(), self.store(import, fetched));
            fetched = stored.and(next)?;
            short = if begun.elapsed() < QUICK { PIECE_LEN } else { NEARLY };
        }
        self.store(import, fetched).await
    }

    async fn fetch(&self, placement: &Placement, from: &Address, next: NextPiece) -> Result<Fetched> {
        let (of, moment) = (Some(&*placement.map.cluster), self.node.engine().moment());
        let piece = self.transport.call(from, of, NEXT_PIECE, next.encode(), UNDO_AFTER).await;
        let piece = piece
            .and_then(Piece::decode)
            .map_err(|why| Error::new(Code::Behind, format!("{from} does not send the entries: {why}")))?;
        let answered = moment.to_system(self.node.engine().now());
        let skew = Skew::measure(moment.now(), piece.now, answered);
        Ok(Fetched { piece, skew, moment })
    }

    /// Returns the LSN as in [`Piece`].
    async fn store(&self, import: &mut Import<'_>, fetched: Fetched) -> Result<u64> {
        let Fetched { piece: Piece { reached, entries, left, .. }, skew, moment } = fetched;
        let len = entries.len();
        self.check_piece(import.placement, import.listed, len)?;
        import.bytes += len as u64;
        let to_engine = move |deadline| moment.to_engine(skew.to_local(deadline));
        self.change_entries(import.attempt, len, move |engine| engine.take_in_with(&entries, to_engine))
            .await
            .inspect_err(|error| self.note_if_full(import.listed, error))?;
        import.progress.set_bytes(import.bytes, Some(left));
        Ok(reached)
    }

    /// Removes these keys. This set must not serve them.
    pub(super) async fn drop_keys(
        &self,
        attempt: u64,
        chosen: Chosen,
        progress: Option<&Progress>,
    ) -> Result<()> {
        #[cfg(test)]
        if self.bug == Some(super::tests::Bug::NotDropped) {
            return Ok(());
        }
        let mut cursor = Some(Cursor::START);
        while let Some(from) = cursor {
            let chosen = chosen.clone();
            cursor = self.change_entries(attempt, 0, move |engine| engine.drop_keys(from, &chosen)).await?;
            progress.into_iter().for_each(Progress::advance);
        }
        Ok(())
    }

    /// Begins another attempt, and invalidates the work for earlier ones.
    fn begin_attempt(&self) -> u64 {
        let mut attempts = self.attempts.lock();
        *attempts += 1;
        *attempts
    }

    /// The last attempt that has begun.
    pub(super) fn attempt(&self) -> u64 {
        *self.attempts.lock()
    }

    /// Changes entries that this set does not serve, in another thread. Fails if a later attempt has begun, because that may
    /// concern the same slots. `bytes`: the length of the change, for backpressure.
    async fn change_entries<T: Send + Unpin + 'static>(
        &self,
        attempt: u64,
        bytes: usize,
        change: impl Fn(&Engine) -> emberkeep_storage::Result<Commit<T>> + Send + Sync + 'static,
    ) -> Result<T> {
        let (change, _awaited) =
            (Arc::new(change), self.node.log().replication().leader_lease().await_quorum());
        loop {
            let (engine, attempts, change) =
                (self.node.engine().clone(), self.attempts.clone(), change.clone());
            let changed = run_blocking(move || {
                let attempts = attempts.lock();
                match *attempts == attempt {
                    true => Ok(change(&engine)),
                    false => Err(Error::new(Code::Behind, "another move has begun")),
                }
            });
            match changed.await? {
                Ok(commit) => return commit.await.map(|done| done.outcome).map_err(Error::from_commit),
                Err(error) if error.kind() == ErrorKind::Overloaded => self.node.log().room(bytes).await?,
                Err(error) => return Err(Error::from_engine(error)),
            }
        }
    }

    async fn number_above(&self, lsn: Lsn) -> Result<()> {
        #[cfg(test)]
        if self.bug == Some(super::tests::Bug::NotNumbered) {
            return Ok(());
        }
        if let Some(members) = self.set.members() {
            return members.own().number_above(lsn).await;
        }
        let engine = self.node.engine().clone();
        let above = move || engine.number_above(lsn, lsn.term() + 1).map_err(Error::from_engine);
        run_blocking(above).await?.await.map(drop).map_err(Error::from_commit)
    }
}

fn foreign_keys(placement: &Placement) -> Chosen {
    let owned = placement.owned();
    Arc::new(move |key| !owned.has(slot_of(key)))
}

fn cancelled() -> Error {
    Error::new(Code::Behind, "the move was ended before it was complete")
}

fn unexpected() -> Error {
    Error::new(Code::Behind, "the old set of a move sent an unexpected answer")
}
