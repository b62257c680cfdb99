//! Reads and writes many keys, with a result for each operation.
//!
//! A batch is not a transaction: each operation runs as if it were a separate request, and needs its own permission. In a
//! cluster, the replica sets run their parts of the batch in parallel. The results are in the order of the operations.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use emberkeep_client::internal::slot_of;
use futures_util::future::{join, join_all};
use tokio::task::yield_now;

use super::{
    Service,
    call::{Action, Call, Kind, Op, Outcome},
    forward::{FORWARDED_BY, Hop},
    local::{Effect, Pending},
    routing::Target,
};
use crate::{
    error::{Code, Error, Result},
    net::budget::{Budget, Share},
    node::{AckBarrier, Put, cluster::NOT_IN_COPY, store::page::Paging},
    placement::Owner,
    sync::Mutex,
};

/// Maximum number of operations in a batch.
pub(crate) const OPS_MAX: usize = 10_000;
/// Maximum total length of the values in one reply, unless a single value may be longer. Reads beyond it return an error.
const REPLY_LEN_MAX: u64 = 16 << 20;
/// Maximum number of attempts for an operation whose key is moving to another replica set.
const ATTEMPTS: usize = 5;

const IS_MOVING: &str =
    "the key is moving to another replica set, and nothing was done: repeat the operation";

/// The results of a batch.
pub(crate) struct Outcomes {
    pub results: Vec<Result<Outcome>>,
    /// The total length of the values in the results.
    pub len: usize,
    /// The memory of those values. Must be held until the reply is sent.
    pub share: Share,
}

/// An operation without a result, and its index in the batch.
#[derive(Clone, Copy)]
struct Part<'o> {
    at: usize,
    op: &'o Op,
    slot: u16,
}

/// # Errors
/// `InvalidArgument` for a batch of more than [`OPS_MAX`] operations.
pub(crate) fn check_len(count: usize) -> Result<()> {
    match count {
        ..=OPS_MAX => Ok(()),
        _ => Err(Error::invalid(format!("a batch has at most {OPS_MAX} operations, got={count}"))),
    }
}

impl Service {
    /// Runs a batch on the primary. An operation that is an error already keeps it as its result.
    pub(crate) async fn batch(&self, call: &Call, ops: &[Result<Op>]) -> Result<Outcomes> {
        let remote = |hop| async move {
            let (room, ops) = (Room::new(self), Vec::from_iter(ops.iter().map(|op| call.admit(op))));
            let mut theirs = self
                .ask(call, &hop, &Vec::from_iter(ops.iter().flatten().copied()), &room)
                .await?
                .into_iter();
            Ok(room
                .with(ops.into_iter().map(|op| op.and_then(|_| theirs.next().expect("one each"))).collect()))
        };
        let local = || async { Ok(self.batch_here(call, ops).await) };
        self.execute((call, Kind::Write, Target::Any), local, remote).await
    }

    /// Runs a batch on this node, for a request that is inside [`Service::run_local`].
    pub(crate) async fn batch_here(&self, call: &Call, ops: &[Result<Op>]) -> Pending<Outcomes> {
        let (node, room, mut barrier) = (&self.node, Room::new(self), AckBarrier::default());
        let moving = || Error::new(Code::Moving, IS_MOVING);
        let (mut left, mut results) = (Vec::new(), Vec::new());
        for (at, op) in ops.iter().map(|op| call.admit(op)).enumerate() {
            left.extend(op.as_ref().map(|op| Part { at, op, slot: slot_of(&op.key) }));
            results.push(op.and_then(|_| Err(moving())));
        }
        if node.topology().throttle().is_on() {
            Box::pin(self.wait_for_turn_of(&left)).await;
        }
        // Only the node that the client has asked retries. Otherwise every node on the way would.
        let attempts = if call.headers.contains_key(FORWARDED_BY) { 1 } else { ATTEMPTS };
        for attempt in 1..=attempts {
            // Each slot's owner is looked up once, so that all operations on the slot run on one set, in their order.
            let (mut owners, mut by_set) = (HashMap::new(), BTreeMap::<_, Vec<_>>::new());
            for part in &left {
                let owner = *owners.entry(part.slot).or_insert_with(|| self.other_owner(part.slot));
                by_set.entry(owner).or_default().push(*part);
            }
            let here = by_set.remove(&None).unwrap_or_default();
            let asked =
                by_set.iter().map(|(set, parts)| self.ask_set(call, set.expect("the others"), parts, &room));
            let asked = Vec::from_iter(asked);
            let own = async {
                let mut moved = HashSet::new();
                for Part { at, op, slot } in here {
                    let result = match moved.contains(&slot) {
                        // An earlier operation on this slot has to be retried first.
                        true => Err(moving()),
                        false => self.apply(call, op, &mut barrier, &room).await,
                    };
                    results[at] = result.map_err(|error| match error.code() {
                        // No key ever arrives on a detached copy.
                        Code::Moving => {
                            node.topology().refuse_detached(NOT_IN_COPY).err().unwrap_or_else(|| {
                                moved.insert(slot);
                                error
                            })
                        }
                        _ => error,
                    });
                    // Lets other requests of this thread run.
                    yield_now().await;
                }
            };
            let ((), theirs) = join(Box::pin(own), join_all(asked)).await;
            for (part, result) in by_set.values().flatten().zip(theirs.into_iter().flatten()) {
                results[part.at] = result;
            }
            // A key may have moved while the batch ran.
            left.retain(|part| results[part.at].as_ref().is_err_and(|error| error.code() == Code::Moving));
            let Some(&Part { slot, .. }) = left.first().filter(|_| attempt < attempts) else { break };
            node.topology().wait_for_owner(slot).await.ok();
        }
        let may_have_written = |result: &Result<Outcome>| match result {
            Ok(outcome) => !matches!(outcome, Outcome::Found { .. }),
            Err(error) => error.code() == Code::OutcomeUnknown,
        };
        let effect = if results.iter().any(may_have_written) { Effect::Mixed } else { Effect::Read };
        Pending { reply: room.with(results), effect, barrier: Some(barrier) }
    }

    /// Waits for the throttle once for all of a batch's writes to moving slots.
    async fn wait_for_turn_of(&self, parts: &[Part<'_>]) {
        let (throttle, mut moving, mut bytes) = (self.node.topology().throttle(), None, 0);
        for Part { op, slot, .. } in parts.iter().filter(|part| throttle.covers(part.slot)) {
            bytes += match &op.action {
                Action::Get => continue,
                Action::Put { value, .. } => op.key.len() + value.len(),
                _ => op.key.len(),
            };
            moving = Some(*slot);
        }
        if let Some(slot) = moving {
            throttle.pass(bytes).await;
            // The freeze may have ended the wait.
            self.node.topology().wait_for_owner(slot).await.ok();
        }
    }

    /// The other replica set that serves a slot. `None` if it is this one, or not decided yet.
    fn other_owner(&self, slot: u16) -> Option<u16> {
        match self.node.topology().owner(&*self.node.topology().placement()?, slot) {
            Owner::Other(set, _) => Some(set),
            Owner::Own | Owner::Undecided => None,
        }
    }

    /// Sends operations to another set. If the request fails, each operation gets its error.
    async fn ask_set(
        &self,
        call: &Call,
        set: u16,
        parts: &[Part<'_>],
        room: &Room<'_>,
    ) -> Vec<Result<Outcome>> {
        let ops = Vec::from_iter(parts.iter().map(|part| part.op));
        let placement = self.node.topology().placement();
        let nodes = placement.as_ref().map(|placement| placement.map.nodes(set)).unwrap_or_default();
        let asked = async {
            self.ask(call, &Hop::to_set(self.node.topology(), nodes, &call.headers)?, &ops, room).await
        };
        asked.await.unwrap_or_else(|error| vec![Err(error); ops.len()])
    }

    async fn ask(
        &self,
        call: &Call,
        hop: &Hop,
        ops: &[&Op],
        room: &Room<'_>,
    ) -> Result<Vec<Result<Outcome>>> {
        // Only reads can fail for lack of room. The writes have already happened.
        let fitting = |result: Result<Outcome>| match &result {
            Ok(Outcome::Found { value, .. }) => room.take(value.len()).and(result),
            _ => result,
        };
        Ok(self.remote_batch(call, hop, ops, room.len_max).await?.into_iter().map(fitting).collect())
    }

    async fn apply(
        &self,
        call: &Call,
        op: &Op,
        barrier: &mut AckBarrier,
        room: &Room<'_>,
    ) -> Result<Outcome> {
        let (node, key, condition, level) =
            (&self.node, call.key(&op.key), op.guard.condition(), call.durability);
        match &op.action {
            Action::Get => {
                let entry = node.get_in(key).await?.ok_or_else(Error::key_not_found)?;
                // Fails early if the reply is full, because measuring a page is work.
                room.take(0)?;
                let page = node.page(&entry, &Paging::default()).await?;
                room.take(page.as_ref().map_or(entry.value_len(), |page| page.len))?;
                let value = match page {
                    Some(page) => Bytes::from(page.json().await?),
                    None => Bytes::from_owner(node.value(&entry).await?),
                };
                let media_type = entry.data_type().map(|data_type| data_type.media_type().to_owned());
                let ttl_ms = entry.deadline().map(|at| at.0.saturating_sub(node.storage().now().0));
                Ok(Outcome::Found { value, version: entry.version(), ttl_ms, media_type })
            }
            Action::Put { value, content_type, expiry } => {
                let (value, content_type) = (value.clone(), Some(*content_type));
                let put = Put { key: key.bytes, value, content_type, expiry: *expiry, condition, level };
                let written = node.put_in(key.namespace, &put).await?;
                barrier.and(written.barrier);
                Ok(Outcome::Stored { version: written.seq, created: written.created })
            }
            Action::Increment { by, expiry } => {
                let (value, written) = node.increment(key, *by, *expiry, level).await?;
                barrier.and(written.barrier);
                Ok(Outcome::Counted { value, version: written.seq })
            }
            Action::Touch(expiry) => {
                let written = node.touch(key, *expiry, condition, level).await?;
                barrier.and(written.barrier);
                Ok(Outcome::Stored { version: written.seq, created: false })
            }
            Action::Delete => {
                barrier.and(
                    node.delete_in(key, condition, level).await?.ok_or_else(Error::key_not_found)?.barrier,
                );
                Ok(Outcome::Deleted)
            }
        }
    }
}

/// The memory for the values in a reply, and their total length. It comes out of the budget for requests.
struct Room<'b> {
    budget: &'b Budget,
    taken: Mutex<(Share, u64)>,
    len_max: u64,
}

impl Room<'_> {
    fn new(service: &Service) -> Room<'_> {
        let len_max = REPLY_LEN_MAX.max(service.node.value_len_max());
        Room { budget: &service.requests, taken: Mutex::default(), len_max }
    }

    fn take(&self, bytes: usize) -> Result<()> {
        let (share, len) = &mut *self.taken.lock();
        *len += bytes as u64;
        if *len > self.len_max {
            let what = format!("the values in the reply exceed the limit of a batch, max={}", self.len_max);
            return Err(Error::new(Code::ValueTooLarge, what).naming_value_limit());
        }
        // Each value is in memory twice: by itself, and in the encoded reply.
        if self.budget.extend(share, 2 * *len) { Ok(()) } else { Err(Error::no_room()) }
    }

    fn with(self, results: Vec<Result<Outcome>>) -> Outcomes {
        let (share, len) = self.taken.into_inner();
        Outcomes { results, len: len as usize, share }
    }
}
