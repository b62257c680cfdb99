//! Moves entries to another data set, which will serve their keys.
//!
//! The old data set is read through [`Outgoing`]: first all entries of these keys, then their changes from the log. The
//! new one applies both with [`Engine::take_in`], in the same order, and so reaches the same state. An entry keeps its
//! value, version and deadline. A piece is a sequence of ops as in the log (`format::op`), but with deadlines of the system
//! clock. A large collection travels in parts, and its changes as edits.
//!
//! Having an entry does not mean serving its key: the configuration of each data set decides that (`index::share`).
//!
//! After a crash each side has a prefix of its writes. The mover begins again: it first removes these keys from the new data
//! set ([`Engine::drop_keys`]), because the old one may have deleted some of them since.

mod incoming;
mod outgoing;
#[cfg(test)]
mod tests;

pub use self::outgoing::Outgoing;
pub use crate::index::share::Chosen;
use crate::{
    clock::UnixMillis,
    engine::{core::Engine, ops::ack::Commit},
    error::{Error, Result},
    format::{
        collection::{Tag, with_deadlines},
        op::{Op, Put},
    },
    lsn::Lsn,
};

/// Appends a put whose deadlines, also those of fields, are converted to another clock.
fn encode_converted(put: Put<'_>, convert: impl Fn(UnixMillis) -> UnixMillis, out: &mut Vec<u8>) {
    let value = with_deadlines(Tag::of_put(&put), put.value, &convert);
    Op::Put(Put { deadline: put.deadline.map(convert), value: value.as_deref().unwrap_or(put.value), ..put })
        .encode(out);
}

#[doc(hidden)]
impl Engine {
    /// Makes the LSNs of all later frames greater than `lsn`, which is from another data set. So no later write gets a
    /// version that a moved entry already had. `term` must be greater than that of `lsn`, and no other primary may write in
    /// it. Does nothing if the LSNs are already greater.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub fn number_above(&self, lsn: Lsn, term: u64) -> Result<Commit<()>> {
        let core = &self.core;
        let level = core.level(None)?;
        if core.wal.appended() > lsn || !core.has_log() {
            return Ok(core.commit((), core.wal.appended(), level));
        }
        if term <= lsn.term() {
            return Err(Error::invalid(format!("the term is not greater, term={term} lsn={lsn}")));
        }
        let node_id = core.lock_manifest()?.current().node_id;
        let run_id = core.random.lock().expect("no panic with random numbers").next_id();
        let last = core.wal.begin_next_run(Lsn::first_of(term), run_id, node_id, core.timeline.now())?;
        Ok(core.commit((), last, level))
    }
}
