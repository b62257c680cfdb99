//! The steps of a [`Follower`] that copies a snapshot, and the log up to its end.
//!
//! A copy replaces the data of this node only when it needs nothing more from the primary.

use emberkeep_storage::{ErrorKind, internal::SnapshotCopy};

use super::{Follower, Next, Phase, Taken};
use crate::node::replication::Link;

impl Follower {
    /// The copy that has not replaced the data of this node yet.
    pub(in crate::replication) fn copy(&self) -> Option<&SnapshotCopy> {
        if let Phase::Copy(copy) = &self.step { Some(copy) } else { None }
    }

    /// Whether that copy has its log, so that the connection for it is to be closed.
    pub(in crate::replication) fn has_copied_log(&self) -> bool {
        self.copy().is_some_and(|copy| copy.missing_log().is_none())
    }

    /// Handles the description of the snapshot. `None`: there is no snapshot.
    pub(crate) fn described(&mut self, description: Option<&[u8]>) {
        let Some(description) = description else {
            // The log holds everything after all.
            self.step = Phase::Follow;
            return;
        };
        match self.engine.copy_snapshot(description) {
            Ok(copy) => {
                self.link = Link::Copying(copy.progress().0, copy.progress().1);
                self.step = Phase::Copy(Box::new(copy));
            }
            // This node already has everything that is in the snapshot: ask for the log again.
            Err(error) if error.kind() == ErrorKind::Invalid => {
                self.step = Phase::Follow;
                self.failures += 1;
            }
            Err(error) => {
                self.failed_here(&error);
                // The primary answers, so requests can still be forwarded to it.
                if let (Some(_), Ok((snapshot, _))) = (&self.no_room, SnapshotCopy::describe(description)) {
                    self.link = Link::Copying(0, snapshot.bytes);
                    self.too_large = Some((description.to_vec(), 0));
                }
            }
        }
    }

    /// Handles the next bytes of the requested file. Returns whether to read on.
    pub(crate) fn received(&mut self, bytes: &[u8]) -> bool {
        let Phase::Copy(copy) = &mut self.step else { return false };
        match copy.write(bytes) {
            Ok(()) => {
                let (done, total) = copy.progress();
                (self.failures, self.link) = (0, Link::Copying(done, total));
                true
            }
            Err(error) => {
                self.failed_here(&error);
                false
            }
        }
    }

    /// Stores frames that the copy needs.
    pub(super) fn take_for_copy(&mut self, frames: &[u8]) -> Result<Taken, String> {
        let Phase::Copy(copy) = &mut self.step else { unreachable!("the caller has checked the phase") };
        let (written, (done, total)) = (copy.write_log(frames), copy.progress());
        self.link = Link::Copying(done, total);
        match &written {
            Ok(()) => self.failures = 0,
            // The copy continues at this frame when there is room.
            Err(error) if error.kind() == ErrorKind::DiskFull => self.no_room = Some(error.to_string()),
            Err(error) => self.failed_here(error),
        }
        written.map(|()| Taken::Nothing).map_err(|error| error.to_string())
    }

    pub(super) fn finish_copy(&mut self, on_step: &(dyn Fn() + Sync)) -> Next {
        let Phase::Copy(copy) = std::mem::replace(&mut self.step, Phase::Follow) else { return Next::Stop };
        match copy.finish_with(&|_| {}, on_step) {
            Ok(position) => self.ask_for_log(position),
            Err(error) => {
                self.failed_here(&error);
                if matches!(self.step, Phase::Stopped) { Next::Stop } else { Next::Pause(self.pause()) }
            }
        }
    }
}
