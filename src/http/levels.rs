//! Holds back a reply until its consistency level is reached.
//!
//! | reply of a member of a replica set | what it waits for |
//! |---|---|
//! | a write that changed data | nothing more: the engine has already waited for a quorum of disks |
//! | a write that changed nothing: 404, 412, "deleted": false | the same as a read at `QUORUM`: it reveals the state |
//! | a read at `ONE` | nothing |
//! | a read at `QUORUM` | a quorum confirms that this member is still the primary |
//! | anything at `ALL` | in addition, every member has all the data that this one had |

use axum::{http::StatusCode, response::Response};

use super::{
    headers::{self, Consistency},
    routes::Does,
};
use crate::{
    node::error::{Code, Error, Result},
    replica_set::members::Members,
};

/// The confirmations that a reply has to wait for.
pub(super) struct Promise<'a> {
    members: &'a Members,
    of_all: bool,
    writes: bool,
    /// The term in which the request is handled. `None`: this member is not the primary.
    term: Option<u64>,
}

impl<'a> Promise<'a> {
    /// To be called before the request is handled. `None`: there is nothing to wait for.
    ///
    /// # Errors
    /// `Behind` at the level `ALL`, if a member is known not to answer.
    pub(super) fn begin(
        members: Option<&'a Members>,
        consistency: Option<Consistency>,
        does: Does,
    ) -> Result<Option<Promise<'a>>> {
        let is_needed = match does {
            Does::Write => true,
            Does::Read => consistency.is_some_and(Consistency::needs_primary),
            Does::Arrange | Does::Report | Does::Operate | Does::Peer => false,
        };
        let Some(members) = members.filter(|_| is_needed) else { return Ok(None) };
        let of_all = consistency == Some(Consistency::All);
        let silent = if of_all { members.own().silent() } else { vec![] };
        if !silent.is_empty() {
            let what = "not all nodes of the replica set answer, so nothing was done at the level ALL; QUORUM needs only a majority";
            return Err(Error::new(Code::Behind, format!("{what}, silent={}", silent.join(","))));
        }
        Ok(Some(Promise { members, of_all, writes: does == Does::Write, term: members.own().leads() }))
    }

    /// Waits until the reply may be sent.
    ///
    /// # Errors
    /// `Behind` if nothing was written, else `OutcomeUnknown`.
    pub(super) async fn keep(self, reply: &Response) -> Result<()> {
        let (own, status) = (self.members.own(), reply.status());
        let has_written = reply.headers().contains_key(headers::SEQ);
        let tells_what_was_there = status.is_success()
            || [StatusCode::NOT_MODIFIED, StatusCode::NOT_FOUND, StatusCode::PRECONDITION_FAILED]
                .contains(&status);
        if !tells_what_was_there {
            return Ok(());
        }
        if !has_written {
            let leads = match self.term {
                Some(term) => own.confirm(term).await,
                None => false,
            };
            if !leads {
                // Some writes, such as a batch, succeed without this header.
                let may_have_written = self.writes && status.is_success();
                let code = if may_have_written { Code::OutcomeUnknown } else { Code::Behind };
                let what = "this node cannot reach a majority of its replica set, so it may not know the newest value: try again";
                return Err(Error::new(code, what));
            }
        }
        match self.of_all {
            true => own.reach_all().await.map_err(|why| match has_written {
                true => Error::new(
                    Code::OutcomeUnknown,
                    format!("the write is on most disks, but not on all: {why}"),
                ),
                false => Error::new(Code::Behind, format!("not all nodes have this value yet: {why}")),
            }),
            false => Ok(()),
        }
    }
}
