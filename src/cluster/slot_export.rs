//! Sends the slots of a move. Runs on the old set.
//!
//! A move costs this set three things: the log that its reader keeps, the throttle on its writers, and at the end the frozen slots.
//! If the new set falls silent, this one gives up the first two by itself. Only the first set can end the freeze, because it may
//! have completed the move.

use std::{sync::Arc, time::Duration};

use emberkeep_client::internal::slot_of;
use tokio::time::Instant;

use super::{
    handlers::{Cluster, no_cluster},
    message::{NextPiece, PIECE_LEN, Piece, Reply, Request},
    outgoing::Export,
    pace::{Pace, Sample},
};
use crate::{
    error::{Code, Error, Result},
    node::{operations::UNDO_AFTER, run_blocking},
    placement::{FIRST, Placement},
    sync::Mutex,
};

/// A piece with a large value is given the time that it takes at this many bytes per second.
const LINK_RATE_MIN: usize = 64 << 10;

impl Cluster {
    /// The next entries of a move from this set.
    pub(super) async fn next_piece(&self, next: NextPiece) -> Result<Vec<u8>> {
        let NextPiece { id, begins } = next;
        if !self.leads() {
            return Err(Error::new(Code::Behind, "this node does not lead its replica set"));
        }
        if begins {
            self.begin_export(id).await?;
        }
        let unknown =
            || Error::new(Code::Behind, "this primary has not begun to send these entries: begin again");
        let reader = self.export.lock().as_ref().filter(|it| it.id == id).ok_or_else(unknown)?.reader.clone();
        let engine = self.node.engine().clone();
        let read = run_blocking(move || {
            let mut reader = reader.lock();
            // Read before the entries: a later reading would hide more of a slow clock, which shortens TTLs.
            let now = reader.now();
            let entries = reader.next(PIECE_LEN).map_err(Error::from_engine)?.into();
            let piece = Piece { now, left: 0, reached: reader.reached().map_or(0, |lsn| lsn.0), entries };
            Ok((piece, reader.followed().map(|lsn| lsn.0), engine.stats().appended.0))
        });
        let (piece, followed, appended) = read.await?;
        let (mut export, throttle, piece_len) =
            (self.export.lock(), self.node.topology().throttle(), piece.entries.len());
        let export = export.as_mut().filter(|export| export.id == id).ok_or_else(unknown)?;
        let (at, admitted) = (export.begun.elapsed(), throttle.admitted());
        throttle.set_rate(export.pace.note(Sample { at, piece_len, admitted, appended, followed }));
        let transfer = Duration::from_secs((piece_len / LINK_RATE_MIN) as u64);
        // The new set asks for one more piece before it stores this one, so the deadline never shrinks.
        export.deadline = export.deadline.max(Instant::now() + UNDO_AFTER.max(transfer));
        Ok(Piece { left: export.pace.bytes_left(export.entry_bytes), ..piece }.encode())
    }

    async fn begin_export(&self, id: u64) -> Result<()> {
        self.hear_of(id).await?;
        let placement = self.placement()?;
        let listed = placement.map.moves.get(&id).filter(|listed| listed.from == placement.own);
        let slots = &listed.ok_or_else(|| Error::invalid("that move is not from this replica set"))?.slots;
        let (engine, chosen) = (self.node.engine().clone(), slots.clone());
        let read_out = move || engine.read_out(Arc::new(move |key| chosen.has(slot_of(key))));
        let reader = run_blocking(move || read_out().map_err(Error::from_engine)).await?;
        let (stats, begun, mut export) = (self.node.storage().stats(), Instant::now(), self.export.lock());
        if export.as_ref().is_none_or(|other| other.id <= id) {
            self.node.topology().throttle().begin(slots.clone());
            *export = Some(Export {
                id,
                reader: Arc::new(Mutex::new(reader)),
                pace: Pace::new(stats.appended.0),
                entry_bytes: stats.bytes * slots.len() as u64 / placement.served().len().max(1) as u64,
                begun,
                deadline: begun + UNDO_AFTER,
            });
        }
        Ok(())
    }

    /// Stops serving the slots of a move.
    pub(super) async fn freeze(&self, id: u64) -> Result<Reply> {
        self.hear_of(id).await?;
        let (is_frozen, barrier) = self
            .node
            .topology()
            .change_placement(|placement| Ok(placement.as_mut().ok_or_else(no_cluster)?.freeze(id)))?;
        if !is_frozen {
            return Err(Error::invalid("that move is not under way, or not from this replica set"));
        }
        self.node.topology().throttle().end();
        // After a crash before this commit the slots are served again, and the new set gets no answer.
        self.node.log().wait_for(barrier).await?;
        Ok(Reply::Frozen(self.node.topology().placement_lsn().0))
    }

    /// Makes sure that this set knows a move: the new set may know it earlier.
    async fn hear_of(&self, id: u64) -> Result<()> {
        let placement = self.placement()?;
        // The first set knows every move.
        if placement.own == FIRST || placement.map.moves.contains_key(&id) {
            return Ok(());
        }
        let request = Request::Report(self.report(&placement)?);
        self.consult(&placement, &request).await
    }

    /// Releases the log and the writers if the move has ended or is overdue, or this node no longer leads. Returns that move.
    pub(super) fn release_export(&self) -> Option<u64> {
        let placement = self.node.topology().placement().filter(|_| self.leads());
        let is_listed =
            |id| placement.as_deref().is_some_and(|now: &Placement| now.map.moves.contains_key(&id));
        let ended =
            self.export.lock().take_if(|export| !is_listed(export.id) || export.deadline < Instant::now())?;
        self.node.topology().throttle().end();
        Some(ended.id)
    }
}
