//! Runs a request on this node, and decides when its reply may leave.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use axum::http::HeaderValue;
use tokio::time::timeout;

pub(crate) use super::consistency::Effect;
use super::{
    Service,
    call::{Admission, Consistency, Context, Kind},
    consistency::ConsistencyBarrier,
};
use crate::{
    error::{Code, Error, Result},
    node::{AckBarrier, group_commit::GroupCommit},
};

/// How long a read waits until this node has a write that the client has seen on another node.
const SEQ_WAIT: Duration = Duration::from_secs(5);

/// A reply that must not leave yet.
pub(crate) struct Pending<T> {
    pub reply: T,
    pub effect: Effect,
    /// The writes that the reply depends on.
    pub barrier: Option<AckBarrier>,
}

impl Service {
    /// Whether a single write of this request is acknowledged when the primary alone has it.
    pub(crate) fn needs_no_quorum(&self, cx: Context) -> bool {
        cx.consistency == Some(Consistency::One) && self.node.log().replication().leader_lease().allows_one()
    }

    /// How many nodes have a write when it is acknowledged, such as `2/3`, if its client has asked for a level.
    pub(crate) fn acks(&self, cx: Context, is_single: bool) -> Option<HeaderValue> {
        let (level, (most, of)) = (cx.consistency?, self.node.log().replication().acks());
        let reached = match level {
            Consistency::All => of,
            _ if is_single && self.needs_no_quorum(cx) => 1,
            _ => most,
        };
        Some(HeaderValue::try_from(format!("{reached}/{of}")).expect("digits are a valid header"))
    }

    /// Runs `work`, and returns its reply when the writes that it depends on are durable, and its consistency level is reached.
    /// `work` is pinned by the caller, so that this future does not hold a second copy of it.
    ///
    /// # Errors
    /// The errors of `work`; `Behind`, `Overloaded`, `Unauthenticated`; `OutcomeUnknown` if a write may have happened.
    pub(crate) async fn run_local<T>(
        &self,
        cx: Context,
        admission: Option<&Arc<Admission>>,
        mut work: Pin<&mut impl Future<Output = Result<Pending<T>>>>,
    ) -> Result<T> {
        let node = &self.node;
        // Rare paths are boxed: otherwise the future of every request has the size of the largest one.
        if let Some(seq) = cx.min_seq
            && seq
                .set
                .is_none_or(|set| node.topology().placement().is_none_or(|placement| placement.own == set))
        {
            Box::pin(node.log().wait_for_seq(seq.lsn, SEQ_WAIT)).await?;
        }
        if matches!(cx.kind, Kind::Read | Kind::Write | Kind::Arrange) && node.access().holds_requests() {
            Box::pin(node.access().hold_request()).await;
            node.log().refuse_if_removed()?;
        }
        Admission::check(admission)?;
        let consistency = ConsistencyBarrier::begin(self.set.members().map(|members| &**members), cx)?;
        let committed = pin!(async {
            let pending = poll_fn(|task| {
                // A panic fails one request, not its connection.
                catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(task)))
                    .unwrap_or_else(|_| Poll::Ready(Err(panicked(cx))))
            });
            let pending = pending.await?;
            match pending.barrier {
                Some(barrier) if pending.effect == Effect::Wrote && self.needs_no_quorum(cx) => {
                    Box::pin(node.log().wait_for_own_disk(barrier)).await?
                }
                Some(barrier) => GroupCommit::wait_on_this_thread(node, barrier).await?,
                None => {}
            }
            Ok(pending)
        });
        let done = within(cx, committed).await;
        if cx.kind == Kind::Read {
            // A replica may have applied a revocation together with the data that was read.
            Admission::check(admission)?;
        }
        if let Some(consistency) = consistency {
            let effect = done.as_ref().map_or_else(Effect::of_error, |pending| pending.effect);
            if !consistency.is_met_by(effect) {
                Box::pin(consistency.wait(effect)).await?;
            }
        }
        done.map(|pending| pending.reply)
    }
}

fn panicked(cx: Context) -> Error {
    match cx.kind.changes_state() {
        true => Error::new(
            Code::OutcomeUnknown,
            "the server failed while it handled this write, which may or may not be stored",
        ),
        false => Error::new(Code::Io, "the server failed while it handled this request"),
    }
}

/// Runs a future within the time of the request. Most replies are ready at the first poll and need no timer.
async fn within<T>(cx: Context, mut future: Pin<&mut impl Future<Output = Result<T>>>) -> Result<T> {
    if let Poll::Ready(output) = poll_fn(|task| Poll::Ready(future.as_mut().poll(task))).await {
        return output;
    }
    let what = match cx.kind.changes_state() {
        true => "the request took too long, and it may still take effect",
        false => "the request took too long",
    };
    timeout(cx.timeout, future).await.unwrap_or_else(|_| Err(cx.kind.timed_out(what)))
}
