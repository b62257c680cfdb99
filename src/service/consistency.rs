//! Holds back a reply until its consistency level is reached.
//!
//! | reply of a member of a replica set | what it waits for |
//! |---|---|
//! | a write that changed data | nothing more: the engine has already waited for a quorum of disks, or at `ONE` perhaps for its own |
//! | a write that changed nothing: an absent key, a failed condition | the same as a read at `QUORUM`: it reveals the state |
//! | a read without a level | nothing more: `routing` has let this member catch up first |
//! | a read at `ONE` | nothing |
//! | a read at `QUORUM` | a quorum confirms that this member is still the primary |
//! | anything at `ALL` | in addition, every member has all the data that this one had |

use super::call::{Consistency, Context, Kind};
use crate::{
    error::{Code, Error, Result},
    replica_set::peer_server::Members,
};

/// What a reply says about the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Nothing: the request was refused.
    None,
    /// The reply shows the state of the data.
    Read,
    /// The reply confirms one write.
    Wrote,
    /// The reply may do both, as that of a batch does.
    Mixed,
}

impl Effect {
    pub(crate) fn of_error(error: &Error) -> Effect {
        let shows_state =
            matches!(error.code(), Code::KeyNotFound | Code::PreconditionFailed | Code::WrongType);
        if shows_state { Effect::Read } else { Effect::None }
    }
}

/// The confirmations that a reply has to wait for.
pub(super) struct ConsistencyBarrier<'a> {
    members: &'a Members,
    of_all: bool,
    /// The term in which the request is handled. `None`: this member is not the primary.
    term: Option<u64>,
}

impl<'a> ConsistencyBarrier<'a> {
    /// Creates the barrier. Call it before the request is handled. Returns `None` if there is nothing to wait for.
    ///
    /// # Errors
    /// `Behind` at the level `ALL`, if a member is known not to answer.
    pub(super) fn begin(members: Option<&'a Members>, cx: Context) -> Result<Option<Self>> {
        let is_needed = cx.kind == Kind::Write || cx.kind == Kind::Read && !cx.allows_stale();
        let Some(members) = members.filter(|_| is_needed) else { return Ok(None) };
        let of_all = cx.consistency == Some(Consistency::All);
        let silent = if of_all { members.own().silent() } else { vec![] };
        if !silent.is_empty() {
            let what = "not all nodes of the replica set answer, so nothing was done at the level ALL; QUORUM needs only a majority";
            return Err(Error::new(Code::Behind, format!("{what}, silent={}", silent.join(","))));
        }
        Ok(Some(ConsistencyBarrier { members, of_all, term: members.own().leads() }))
    }

    /// Whether the commit of a write has proved the level. The caller then need not allocate the future of [`wait`](Self::wait).
    pub(super) fn is_met_by(&self, effect: Effect) -> bool {
        effect == Effect::Wrote && !self.of_all
    }

    /// Waits until the reply may be sent.
    ///
    /// # Errors
    /// `Behind` if nothing was written, else `OutcomeUnknown`.
    pub(super) async fn wait(self, effect: Effect) -> Result<()> {
        let (code, not_all) = match effect {
            Effect::None => return Ok(()),
            Effect::Read => (Code::Behind, "not all nodes have this value yet"),
            Effect::Wrote | Effect::Mixed => {
                (Code::OutcomeUnknown, "the write is on most disks, but not on all")
            }
        };
        let own = self.members.own();
        let leads = match self.term {
            _ if effect == Effect::Wrote => true,
            Some(term) => own.confirm(term).await,
            None => false,
        };
        if !leads {
            let what = "this node cannot reach a majority of its replica set, so it may not know the newest value: try again";
            return Err(Error::new(code, what));
        }
        match self.of_all {
            true => own.reach_all().await.map_err(|why| Error::new(code, format!("{not_all}: {why}"))),
            false => Ok(()),
        }
    }
}
