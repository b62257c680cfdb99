//! Takes over the slots of a move: the work of the new set.
//!
//! ```text
//! 0  get a new number for the move              an earlier attempt cannot complete it any more
//! 1  delete the entries of these slots here     leftovers of such an attempt
//! 2  copy the entries, then follow the changes  the old set still serves the slots
//! 3  let the old set freeze the slots           for some milliseconds no set serves them
//! 4  copy the last changes, and sync
//! 5  let the first set complete the move        this set serves the slots
//! ```
//!
//! The remote members of both sets must be up to date before steps 3 and 5. Otherwise a recovery in their zone could find the keys in
//! neither set, or keep writes of the old set and lose earlier ones.
//!
//! If a step fails, or this primary dies, the move is cancelled unless it was completed, and the old set serves the slots again.
//! Every attempt begins at step 0, also if this set has evicted the copy of a collection whose edits arrive.

use std::{
    collections::BTreeSet,
    sync::{Arc, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use emberkeep_client::{Address, slot_of};
use emberkeep_storage::{Chosen, Commit, Cursor, Engine, ErrorKind, Lsn, Moment};
use tokio::time::Instant;

use super::{
    driver::FROZEN_MAX,
    handlers::Cluster,
    message::{NEXT_PIECE, NextPiece, Piece, Reply, Request},
    sets::ask,
};
use crate::{
    node::{
        error::{Code, Error, Result},
        replication::Advertised,
        run_blocking,
        skew::Skew,
    },
    placement::{Move, Placement},
};

/// How long the old set may take for a piece.
const PIECE_MAX: Duration = Duration::from_secs(10);
/// When a piece is shorter than this, the slots are frozen.
const NEARLY: usize = 64 << 10;

/// How often a move asks again whether the zones without votes are up to date.
const REMOTE_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A move waits this long for them, and then begins again: the old set keeps its log meanwhile.
const REMOTE_OUTAGE_MAX: Duration = Duration::from_secs(600);

/// The result of a move.
#[derive(Debug, Default)]
pub(super) struct Taken {
    attempt: u64,
    pub bytes: usize,
    /// How long no set has served the slots.
    pub frozen: Duration,
}

/// A [`Piece`], and what converts its deadlines.
struct Fetched {
    reached: u64,
    entries: Bytes,
    /// Of the old set, against the system clock of `moment`.
    skew: Skew,
    moment: Moment,
}

impl Cluster {
    /// Carries out a move to this set. When this returns without an error, this set serves the slots, also after a crash.
    pub(super) async fn take(&self, placement: &Placement, id: u64) -> Result<Taken> {
        self.until_remote_is_current(id).await?;
        // An earlier attempt may have asked to complete the move, without getting the answer.
        self.consult(placement, &Request::Restart(id)).await?;
        let placement = &*self.placement()?;
        let Some((id, listed)) = placement.coming() else {
            return Err(Error::new(Code::Behind, "the move is complete, or was ended"));
        };
        let slots = listed.slots.clone();
        let chosen: Chosen = Arc::new(move |key| slots.has(slot_of(key)));
        let attempt = self.begin_attempt();
        self.drop_keys(attempt, chosen.clone()).await?;
        self.check_share(placement, listed)?;
        let old = placement.map.nodes(listed.from);
        let mut taken = Taken { attempt, ..Taken::default() };
        let source = match self.copy(placement, id, old, &mut taken).await {
            Err(error) if error.code() == Code::CacheFull => {
                // The entries would take the room of those that this set serves.
                self.drop_keys(attempt, chosen).await?;
                return Err(error);
            }
            copied => copied?,
        };
        let begun = Instant::now();
        self.receive(placement, id, listed, &source, &mut taken).await?;
        taken.frozen = begun.elapsed();
        self.tell_old_set(placement, listed).await;
        Ok(taken)
    }

    /// Otherwise the old set learns the end of a move only with its next report, and its clients wait until then.
    pub(super) async fn tell_old_set(&self, Placement { map, .. }: &Placement, listed: &Move) {
        if let Ok(Some(common)) = self.node.common().await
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
                map.moves.get(&id).filter(|_| !self.node.stored_zones().policy.voting.is_empty())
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

    /// Pauses a move while a zone without votes is cut off or behind, which health reports. Returns whether it has paused.
    async fn until_remote_is_current(&self, id: u64) -> Result<bool> {
        let (begun, mut has_paused) = (Instant::now(), false);
        while let Err(error) = self.sync_remote(&*self.placement()?, id).await {
            if !self.placement()?.map.moves.contains_key(&id) || begun.elapsed() > REMOTE_OUTAGE_MAX {
                return Err(error);
            }
            has_paused = true;
            tokio::time::sleep(REMOTE_RETRY_PAUSE).await;
        }
        Ok(has_paused)
    }

    /// Steps 3 to 5: lets the old set freeze the slots, copies the last changes, and completes the move.
    async fn receive(
        &self,
        placement: &Placement,
        id: u64,
        listed: &Move,
        source: &Address,
        taken: &mut Taken,
    ) -> Result<()> {
        let (_receiving, frozen_at) = (self.node.receives(), Instant::now());
        let _awaited = self.node.replication().leader_lease().await_quorum();
        let old = placement.map.nodes(listed.from);
        let (reply, _) =
            ask(&*self.transport, old, Some(&placement.map.cluster), &Request::Freeze(id)).await?;
        let Reply::Frozen(last) = reply else { return Err(unexpected()) };
        while self.copy_piece(placement, source, id, taken).await?.0 < last {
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
        let now = self.node.placement();
        let is_ours = now.as_ref().is_some_and(|now| {
            now.map.sets.get(&now.own).is_some_and(|own| !own.slots.is_disjoint(&listed.slots))
        });
        match is_ours {
            true => Ok(()),
            false => Err(Error::new(Code::Behind, "the move was ended before it was complete")),
        }
    }

    /// Step 2: copies entries and changes until little is missing. Returns the node that sends them.
    async fn copy(
        &self,
        placement: &Placement,
        id: u64,
        nodes: &[Advertised],
        taken: &mut Taken,
    ) -> Result<Address> {
        let mut last = Error::new(Code::Behind, "the old set has no nodes");
        for node in nodes {
            let mut piece = match self.fetch(placement, &node.http, NextPiece::first(id)).await {
                Ok(first) => first,
                Err(error) => {
                    last = error;
                    continue;
                }
            };
            // No other node may continue from here: it would not delete the keys that have gone since they were copied.
            while piece.reached == 0 || piece.entries.len() >= NEARLY {
                // The old set reads the next piece while this one is stored.
                let next = self.fetch(placement, &node.http, NextPiece::further(id));
                let (next, stored) = tokio::join!(next, self.store(placement, piece, taken));
                piece = stored.and(next)?;
            }
            self.store(placement, piece, taken).await?;
            self.catch_up(placement, &node.http, id, taken).await?;
            return Ok(node.http.clone());
        }
        Err(last)
    }

    /// A slow store, or a slow zone, makes the last piece stale. Copies the changes since then now, not while the slots are frozen.
    async fn catch_up(
        &self,
        placement: &Placement,
        from: &Address,
        id: u64,
        taken: &mut Taken,
    ) -> Result<()> {
        loop {
            if let (reached @ 1.., ..NEARLY) = self.copy_piece(placement, from, id, taken).await? {
                // Begins a new term if necessary, while the old set still serves the slots.
                self.number_above(Lsn(reached)).await?;
                if !self.until_remote_is_current(id).await? {
                    return Ok(());
                }
            }
        }
    }

    /// Copies the next piece. Returns the LSN as in [`Piece`], and the length of the entries.
    async fn copy_piece(
        &self,
        placement: &Placement,
        from: &Address,
        id: u64,
        taken: &mut Taken,
    ) -> Result<(u64, usize)> {
        let piece = self.fetch(placement, from, NextPiece::further(id)).await?;
        self.store(placement, piece, taken).await
    }

    async fn fetch(&self, placement: &Placement, from: &Address, next: NextPiece) -> Result<Fetched> {
        let (of, moment) = (Some(&*placement.map.cluster), self.node.engine().moment());
        let piece = self.transport.call(from, of, NEXT_PIECE, next.encode(), PIECE_MAX).await;
        let Piece { now, reached, entries } = piece
            .and_then(Piece::decode)
            .map_err(|why| Error::new(Code::Behind, format!("{from} does not send the entries: {why}")))?;
        let answered = moment.to_system(self.node.engine().now());
        let skew = now.map(|now| Skew::measure(moment.now(), now, answered)).unwrap_or_default();
        Ok(Fetched { reached, entries, skew, moment })
    }

    async fn store(&self, placement: &Placement, piece: Fetched, taken: &mut Taken) -> Result<(u64, usize)> {
        let Fetched { reached, entries, skew, moment } = piece;
        let len = entries.len();
        taken.bytes += len;
        self.check_piece(placement, len)?;
        let to_engine = move |deadline| moment.to_engine(skew.to_local(deadline));
        self.change_entries(taken.attempt, len, move |engine| engine.take_in_with(&entries, to_engine))
            .await?;
        Ok((reached, len))
    }

    /// Removes these keys. This set must not serve them.
    pub(super) async fn drop_keys(&self, attempt: u64, chosen: Chosen) -> Result<()> {
        #[cfg(test)]
        if self.drops_nothing {
            return Ok(());
        }
        let mut cursor = Some(Cursor::START);
        while let Some(from) = cursor {
            let chosen = chosen.clone();
            cursor = self.change_entries(attempt, 0, move |engine| engine.drop_keys(from, &chosen)).await?;
        }
        Ok(())
    }

    /// Begins another attempt, and invalidates the work for earlier ones.
    fn begin_attempt(&self) -> u64 {
        let mut attempts = self.attempts.lock().unwrap_or_else(PoisonError::into_inner);
        *attempts += 1;
        *attempts
    }

    /// The last attempt that has begun.
    pub(super) fn attempt(&self) -> u64 {
        *self.attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes entries that this set does not serve, in another thread. Fails if a later attempt has begun, because that may
    /// concern the same slots. `bytes`: the length of the change, for backpressure.
    async fn change_entries<T: Send + Unpin + 'static>(
        &self,
        attempt: u64,
        bytes: usize,
        change: impl Fn(&Engine) -> emberkeep_storage::Result<Commit<T>> + Send + Sync + 'static,
    ) -> Result<T> {
        let (change, _awaited) = (Arc::new(change), self.node.replication().leader_lease().await_quorum());
        loop {
            let (engine, attempts, change) =
                (self.node.engine().clone(), self.attempts.clone(), change.clone());
            let changed = run_blocking(move || {
                let attempts = attempts.lock().unwrap_or_else(PoisonError::into_inner);
                match *attempts == attempt {
                    true => Ok(change(&engine)),
                    false => Err(Error::new(Code::Behind, "another move has begun")),
                }
            });
            match changed.await? {
                Ok(commit) => return commit.await.map(|done| done.outcome).map_err(Error::from_commit),
                Err(error) if error.kind() == ErrorKind::Overloaded => self.node.room(bytes).await?,
                Err(error) if error.kind() == ErrorKind::NeedsUpgrade => self.node.upgrade_format().await?,
                Err(error) => return Err(Error::from_engine(error)),
            }
        }
    }

    async fn number_above(&self, lsn: Lsn) -> Result<()> {
        #[cfg(test)]
        if self.numbers_nothing {
            return Ok(());
        }
        if let Some(members) = &self.members {
            return members.own().number_above(lsn).await;
        }
        let engine = self.node.engine().clone();
        let above = move || engine.number_above(lsn, lsn.term() + 1).map_err(Error::from_engine);
        run_blocking(above).await?.await.map(drop).map_err(Error::from_commit)
    }
}

fn unexpected() -> Error {
    Error::new(Code::Behind, "the old set of a move sent an unexpected answer")
}
