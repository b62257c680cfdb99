//! Many reads and writes at once.
//!
//! A batch is split by replica set, and the parts run concurrently. A long part is sent in several requests, one after the other.
//! Operations on the same key run in their order: if the key is in the current request already, a write to it begins a new
//! request.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    Method,
    header::{CONTENT_TYPE, HeaderValue},
};
use serde::{Deserialize, Serialize};
use tokio::{task::JoinSet, time::Instant};

use crate::{
    cache::Cache,
    entry::Entry,
    error::{Error, ErrorKind, Result},
    reply,
    retry::{Attempts, Effect, Next, Outcome},
    router::{Answered, AnsweredBy, Call, Terms},
    slot::slot_of,
    text::{bytes_of, encode64},
    write::{Condition, ttl_text},
};

/// Maximum number of operations in one request. The server accepts ten times as many, but they would delay other requests.
const OPS_MAX: usize = 1000;
/// Maximum total length of the values in one request.
const BYTES_MAX: usize = 4 << 20;

/// One operation of a [`batch`](Cache::batch).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    key: Vec<u8>,
    what: What,
    ttl: Option<Duration>,
    condition: Condition,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum What {
    Get,
    Put(Bytes),
    Delete,
}

/// The answer to one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// To a read: the entry. `None`: there is none.
    Entry(Option<Entry>),
    /// To a write: the new version of the entry.
    Written(u64),
    /// To a deletion: whether there was an entry.
    Deleted(bool),
}

impl Op {
    fn new(key: &[u8], what: What) -> Op {
        Op { key: key.to_owned(), what, ttl: None, condition: Condition::Always }
    }

    /// Reads a key.
    pub fn get(key: impl AsRef<[u8]>) -> Op {
        Op::new(key.as_ref(), What::Get)
    }

    /// Stores a value.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Op {
        Op::new(key.as_ref(), What::Put(Bytes::copy_from_slice(value.as_ref())))
    }

    /// Deletes a key.
    pub fn delete(key: impl AsRef<[u8]>) -> Op {
        Op::new(key.as_ref(), What::Delete)
    }

    /// The stored entry expires after this time.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Op {
        Op { ttl: Some(ttl), ..self }
    }

    /// Stores the value only if there is no entry. Otherwise the answer is a [`Conflict`](ErrorKind::Conflict).
    #[must_use]
    pub fn if_absent(self) -> Op {
        Op { condition: Condition::Absent, ..self }
    }

    /// Writes only if the entry has this version. Otherwise the answer is a [`Conflict`](ErrorKind::Conflict).
    #[must_use]
    pub fn if_version(self, version: u64) -> Op {
        Op { condition: Condition::Version(version), ..self }
    }

    fn effect(&self) -> Effect {
        if self.what == What::Get { Effect::Read } else { self.condition.effect() }
    }

    /// # Errors
    /// `Invalid` if the operation has an option that the server would ignore.
    fn check(&self) -> Result<()> {
        let wrong = match (&self.what, self.condition) {
            (What::Get, Condition::Absent | Condition::Version(_)) => "a read has no condition",
            (What::Delete, Condition::Absent) => "what is absent cannot be deleted",
            (What::Get | What::Delete, _) if self.ttl.is_some() => "only a stored value has a lifetime",
            _ => return Ok(()),
        };
        Err(Error::new(ErrorKind::Invalid, wrong))
    }

    fn value_len(&self) -> usize {
        if let What::Put(value) = &self.what { value.len() } else { 0 }
    }
}

/// An operation in the form of the server.
#[derive(Serialize)]
struct JsonOp {
    op: &'static str,
    key64: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_version: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    if_absent: bool,
}

#[derive(Serialize)]
struct JsonBatch {
    ops: Vec<JsonOp>,
}

#[derive(Deserialize)]
struct JsonResults {
    results: Vec<JsonAnswer>,
}

#[derive(Deserialize)]
struct JsonAnswer {
    status: u16,
    value: Option<String>,
    value64: Option<String>,
    version: Option<String>,
    ttl_ms: Option<u64>,
    content_type: Option<String>,
    #[serde(default)]
    code: String,
    #[serde(default)]
    detail: String,
}

/// An operation without an answer.
struct Pending {
    /// Its index in the batch.
    at: usize,
    op: Op,
    attempts: Attempts,
}

type Answers = Vec<(usize, Result<Answer>)>;

impl Cache {
    /// Reads and writes many keys. Returns one answer for each operation, in their order. Each operation succeeds or fails on its
    /// own, so a batch is not a transaction. It can have any length. The timeout applies to each request that it needs.
    ///
    /// ```no_run
    /// # async fn example(cache: emberkeep_client::Cache) -> emberkeep_client::Result<()> {
    /// use emberkeep_client::Op;
    ///
    /// for answer in cache.batch([Op::put("a", "1"), Op::get("b"), Op::delete("c")]).await {
    ///     println!("{:?}", answer?);
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use = "each answer can be an error"]
    pub async fn batch(&self, ops: impl IntoIterator<Item = Op>) -> Vec<Result<Answer>> {
        let ops: Vec<Op> = ops.into_iter().collect();
        let count = ops.len();
        let directory = &self.shared.router.directory;
        let map = match directory.map(Instant::now() + self.terms.timeout).await {
            Ok(map) => map,
            Err(error) => return vec![Err(error); count],
        };
        let mut parts = BTreeMap::<_, Vec<(usize, Op)>>::new();
        for (at, op) in ops.into_iter().enumerate() {
            let set = map.set_of(slot_of(&op.key)).and_then(|set| set.number);
            parts.entry(set).or_default().push((at, op));
        }
        let mut tasks = JoinSet::new();
        for part in parts.into_values() {
            let cache = self.clone();
            tasks.spawn(async move { cache.run_part(part).await });
        }
        let mut answers: Answers = tasks.join_all().await.into_iter().flatten().collect();
        answers.sort_unstable_by_key(|(at, _)| *at);
        answers.into_iter().map(|(_, answer)| answer).collect()
    }

    /// Reads many keys. Returns their entries in the order of the keys, with `None` for an absent key.
    ///
    /// # Errors
    /// The first error of any key. [`batch`](Self::batch) also returns the entries of the other keys.
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Entry>>> {
        let answers = self.batch(keys.into_iter().map(Op::get)).await;
        let entry = |answer| match answer? {
            Answer::Entry(entry) => Ok(entry),
            Answer::Written(_) | Answer::Deleted(_) => unreachable!("all operations are reads"),
        };
        answers.into_iter().map(entry).collect()
    }

    /// Runs the operations of one replica set.
    async fn run_part(&self, ops: Vec<(usize, Op)>) -> Answers {
        let (mut answers, mut rest) = (Answers::with_capacity(ops.len()), ops);
        while !rest.is_empty() {
            let behind = rest.split_off(fitting(&rest));
            self.send_together(rest, &mut answers).await;
            rest = behind;
        }
        answers
    }

    /// Sends operations in one request, and retries those that were not done.
    async fn send_together(&self, ops: Vec<(usize, Op)>, answers: &mut Answers) {
        let deadline = Instant::now() + self.terms.timeout;
        let mut left = Vec::new();
        for (at, op) in ops {
            match op.check() {
                Ok(()) => left.push(Pending { at, attempts: Attempts::new(op.effect()), op }),
                Err(error) => answers.push((at, Err(error))),
            }
        }
        for retries in 0.. {
            if left.is_empty() {
                return;
            }
            let outcomes = self.outcomes(&left, retries > 0).await;
            let mut again = Vec::new();
            for (mut pending, outcome) in left.into_iter().zip(outcomes) {
                match pending.attempts.after(outcome) {
                    Next::End(Err(error))
                        if error.kind() == ErrorKind::Invalid && pending.op.what == What::Get =>
                    {
                        // Perhaps its value did not fit into the reply of the batch.
                        answers.push((pending.at, self.get(&pending.op.key).await.map(Answer::Entry)));
                    }
                    Next::End(answer) => {
                        let answer = answer.and_then(|answer| self.decrypted(&pending.op.key, answer));
                        answers.push((pending.at, answer));
                    }
                    Next::Again(error) => again.push((pending, error)),
                }
            }
            if !again.is_empty() && !self.shared.router.pause(retries, true, deadline).await {
                answers.extend(again.into_iter().map(|(op, error)| (op.at, Err(op.attempts.give_up(error)))));
                return;
            }
            left = again.into_iter().map(|(pending, _)| pending).collect();
        }
    }

    /// Sends one request, and returns the outcome of each operation. `is_retry`: keys may have moved to other sets.
    async fn outcomes(&self, ops: &[Pending], is_retry: bool) -> Vec<Outcome<Answer>> {
        let answered = self.send_batch(ops, is_retry).await;
        let of_all = |outcome: &dyn Fn() -> Outcome<Answer>| ops.iter().map(|_| outcome()).collect();
        let Answered { reply, by } = match answered {
            Ok(answered) => answered,
            Err(error) if error.may_have_arrived() => return of_all(&|| Outcome::Unknown(error.clone())),
            // The router has already retried it.
            Err(error) => return of_all(&|| Outcome::Refused(error.clone())),
        };
        let results = serde_json::from_slice::<JsonResults>(&reply.body).map(|reply| reply.results);
        let Some(results) = results.ok().filter(|results| results.len() == ops.len()) else {
            return of_all(&|| Outcome::Unknown(Error::sent("the reply to a batch is not understood")));
        };
        let both = ops.iter().zip(results);
        both.map(|(pending, answer)| self.outcome(&pending.op, answer, by)).collect()
    }

    async fn send_batch(&self, ops: &[Pending], is_retry: bool) -> Result<Answered> {
        let is_read = ops.iter().all(|pending| pending.op.what == What::Get);
        // As a plain write the request is not retried here: the caller decides that for each operation.
        let effect = if is_read { Effect::Read } else { Effect::Write };
        let slot = ops.first().map_or(0, |first| slot_of(&first.op.key));
        let mut call = Call::new(&self.terms, Method::POST, "/v1/batch".to_owned(), slot, effect)?;
        call.is_for_several = is_retry;
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let ops = ops.iter().map(|pending| self.json(&pending.op)).collect();
        call.body = serde_json::to_vec(&JsonBatch { ops }).expect("it has no maps").into();
        // Only the primary runs batches.
        let terms = Terms { reads_replicas: false, ..self.terms };
        self.shared.router.send(&call, &terms, &self.session).await
    }

    fn json(&self, op: &Op) -> JsonOp {
        let (name, value64) = match &op.what {
            What::Get => ("get", None),
            What::Put(value) => ("put", Some(encode64(&self.shared.seal.seal(&op.key, value)))),
            What::Delete => ("delete", None),
        };
        let if_version = match op.condition {
            Condition::Version(version) => Some(version.to_string()),
            Condition::Always | Condition::Absent => None,
        };
        let if_absent = op.condition == Condition::Absent;
        JsonOp {
            op: name,
            key64: encode64(&op.key),
            value64,
            ttl: op.ttl.map(ttl_text),
            if_version,
            if_absent,
        }
    }

    fn outcome(&self, op: &Op, answer: JsonAnswer, by: AnsweredBy) -> Outcome<Answer> {
        if answer.status >= 400 {
            let nothing = match op.what {
                What::Get => Answer::Entry(None),
                What::Put(_) | What::Delete => Answer::Deleted(false),
            };
            return reply::outcome(&answer.code, answer.detail, nothing);
        }
        let version = answer.version.and_then(|version| version.parse().ok());
        if op.what != What::Get {
            self.session.has_written(slot_of(&op.key), version.and_then(|version| by.position(version)));
        }
        let unknown = || Outcome::Unknown(Error::sent("an answer of a batch is not understood"));
        Outcome::Done(match (&op.what, version) {
            (What::Get, Some(version)) => {
                let Some(value) = bytes_of(answer.value, answer.value64) else { return unknown() };
                let (ttl, content_type) = (answer.ttl_ms.map(Duration::from_millis), answer.content_type);
                Answer::Entry(Some(Entry { value, version, ttl, content_type, staleness: None }))
            }
            (What::Put(_), Some(version)) => Answer::Written(version),
            (What::Delete, _) => Answer::Deleted(true),
            (What::Get | What::Put(_), None) => return unknown(),
        })
    }

    fn decrypted(&self, key: &[u8], answer: Answer) -> Result<Answer> {
        Ok(match answer {
            Answer::Entry(Some(entry)) => Answer::Entry(Some(self.opened(key, entry)?)),
            other => other,
        })
    }
}

/// The number of operations that fit into the next request, at least one.
fn fitting(ops: &[(usize, Op)]) -> usize {
    let (mut bytes, mut writes) = (0, HashMap::<&[u8], bool>::new());
    for (count, (_, op)) in ops.iter().take(OPS_MAX).enumerate() {
        bytes += op.value_len();
        let is_write = op.what != What::Get;
        let is_in_order = match writes.insert(&op.key, is_write) {
            None => true,
            Some(has_write) => !has_write && !is_write,
        };
        if count > 0 && (bytes > BYTES_MAX || !is_in_order) {
            return count;
        }
    }
    ops.len().min(OPS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(ops: Vec<Op>) -> Vec<usize> {
        let mut rest: Vec<_> = ops.into_iter().enumerate().collect();
        let mut counts = Vec::new();
        while !rest.is_empty() {
            counts.push(fitting(&rest));
            rest.drain(..counts[counts.len() - 1]);
        }
        counts
    }

    #[test]
    fn a_request_has_no_second_operation_on_a_key_that_is_written() {
        let (get, put, delete) = (Op::get("a"), Op::put("a", "1"), Op::delete("a"));
        let other = Op::put("b", "1");
        assert_eq!(requests(vec![get.clone(), get.clone(), other.clone()]), [3]);
        assert_eq!(requests(vec![get.clone(), put.clone(), other.clone(), get.clone()]), [1, 2, 1]);
        assert_eq!(requests(vec![put.clone(), put, delete.clone(), delete]), [1, 1, 1, 1]);
        assert_eq!(requests(vec![]), [0; 0]);
    }

    #[test]
    fn a_request_has_a_limited_length() {
        let keys = (0..2 * OPS_MAX + 1).map(|n| Op::get(n.to_string()));
        assert_eq!(requests(keys.collect()), [OPS_MAX, OPS_MAX, 1]);
        let large = |n: usize| Op::put(n.to_string(), vec![0; BYTES_MAX / 2]);
        assert_eq!(requests((0..5).map(large).collect()), [2, 2, 1]);
        let huge = |n: usize| Op::put(n.to_string(), vec![0; BYTES_MAX + 1]);
        assert_eq!(requests((0..3).map(huge).collect()), [1, 1, 1]);
    }

    #[test]
    fn options_that_the_server_would_ignore_are_refused() {
        let refused = |op: Op| op.check().is_err_and(|error| error.kind() == ErrorKind::Invalid);
        assert!(refused(Op::get("a").if_version(1)) && refused(Op::get("a").ttl(Duration::from_secs(1))));
        assert!(refused(Op::delete("a").if_absent()) && refused(Op::delete("a").ttl(Duration::from_secs(1))));
        assert!(!refused(Op::put("a", "1").if_absent().ttl(Duration::from_secs(1))));
        assert!(!refused(Op::delete("a").if_version(1)));
    }
}
