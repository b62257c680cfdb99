//! `POST /v1/batch`: reads and writes many keys, with a result for each operation.
//!
//! A batch is not a transaction: each operation runs as if it were a separate request. In a cluster, the replica sets run
//! their parts of the batch in parallel. The results are in the order of the operations.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, Mutex, PoisonError},
};

use axum::{
    body::{Body, HttpBody},
    extract::{Request, State},
    http::{HeaderValue, header::CONTENT_LENGTH, request::Parts},
    response::Response,
};
use emberkeep_client::slot_of;
use futures_util::future::{join, join_all};
use http_body_util::{BodyExt, Limited};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json, value::RawValue};
use tokio::task::yield_now;

use super::{
    App, Shared,
    body::no_room,
    caller::check_key,
    compat::{body_key, body_len_max, body_value, expiry_of, json_text, object, present, put_text},
    error::{Result, status},
    headers,
    query::Query,
};
use crate::{
    name,
    net::budget::{Budget, Share},
    node::{
        AckBarrier, Condition, Put,
        cluster::NOT_IN_COPY,
        error::{Code, Error, Result as NodeResult},
        run_for,
    },
    placement::Owner,
};

/// Maximum number of operations in a batch.
pub(super) const OPS_MAX: usize = 10_000;
/// Maximum total length of the values in one reply. Reads beyond it return an error.
const REPLY_LEN_MAX: u64 = 16 << 20;
/// Maximum length of a result without its value.
const REST_MAX: usize = 1000;
/// Maximum number of attempts for an operation whose key is moving to another replica set.
const ATTEMPTS: usize = 5;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch<'a> {
    #[serde(borrow)]
    ops: Vec<&'a RawValue>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Op<'a> {
    op: Kind,
    #[serde(borrow, default)]
    key: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    key64: Option<Cow<'a, str>>,
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    #[serde(borrow, default)]
    value64: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    ttl: Option<&'a RawValue>,
    /// The entry must have this version.
    #[serde(borrow, default)]
    if_version: Option<Cow<'a, str>>,
    /// There must be no entry.
    #[serde(default)]
    if_absent: bool,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Get,
    Put,
    Delete,
}

pub(super) async fn run(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let (parts, body) = request.into_parts();
    let (limit, within) = (body_len_max(&app.node), app.settings.body_deadline);
    let received = app.bodies.read(&parts, body, limit, within).await?;
    let batch: Batch<'_> = object(&received.bytes)?;
    if batch.ops.len() > OPS_MAX {
        return Err(Error::invalid(format!(
            "a batch has at most {OPS_MAX} operations, got={}",
            batch.ops.len()
        ))
        .into());
    }
    let (mut answers, mut barrier) = (vec![Value::Null; batch.ops.len()], AckBarrier::default());
    let (room, slots) = (Room::new(&app), batch.ops.iter().map(|op| slot_in(op.get())).collect::<Vec<_>>());
    // Only the node that the client has asked retries. Otherwise every node on the way would.
    let attempts = if parts.headers.contains_key(name::header::FORWARDED_BY) { 1 } else { ATTEMPTS };
    let mut left: Vec<usize> = (0..batch.ops.len()).collect();
    for attempt in 1..=attempts {
        let (mut here, mut elsewhere) = (Vec::new(), BTreeMap::<u16, Vec<usize>>::new());
        // Each slot's owner is looked up once, so that all operations on the slot run on one set, in their order.
        let mut owners = HashMap::new();
        for at in std::mem::take(&mut left) {
            match slots[at].and_then(|slot| *owners.entry(slot).or_insert_with(|| owner_of(&app, slot))) {
                Some(set) => elsewhere.entry(set).or_default().push(at),
                None => here.push(at),
            }
        }
        let asked = elsewhere.iter().map(|(set, places)| {
            let ops: Vec<&RawValue> = places.iter().map(|at| batch.ops[*at]).collect();
            ask_set(&app, &parts, *set, ops, &room)
        });
        let own = async {
            let mut moving = HashSet::new();
            for at in here {
                let answer = match slots[at].filter(|slot| moving.contains(slot)) {
                    // An earlier operation on this slot has to be retried first.
                    Some(_) => Err(Error::new(Code::Moving, IS_MOVING)),
                    None => one(&app, &parts, batch.ops[at].get(), &mut barrier, &room).await,
                };
                answers[at] = answer.unwrap_or_else(|error| {
                    // No key ever arrives on a detached copy.
                    let refusal = app.node.refuse_detached(NOT_IN_COPY).err();
                    let error = refusal.filter(|_| error.code() == Code::Moving).unwrap_or(error);
                    moving.extend(slots[at].filter(|_| error.code() == Code::Moving));
                    failed(&error)
                });
                // Lets other requests of this thread run.
                yield_now().await;
            }
        };
        let ((), theirs) = join(Box::pin(own), join_all(asked)).await;
        for (places, theirs) in elsewhere.values().zip(theirs) {
            places.iter().zip(theirs).for_each(|(at, answer)| answers[*at] = answer);
        }
        // A key may have moved while the batch ran.
        let has_left = |at: &usize| answers[*at]["code"] == Code::Moving.as_str();
        left = (0..answers.len()).filter(has_left).collect();
        let Some(first) = left.first().filter(|_| attempt < attempts) else { break };
        // All other operations are done.
        if let Some(slot) = slots[*first] {
            app.node.wait_for_owner(slot).await.ok();
        }
    }
    let json = run_for(room.len(), move || Ok(json!({ "results": answers }).to_string())).await?;
    let mut response = json_text(json);
    response.extensions_mut().insert(barrier);
    let len = response.body().size_hint().exact().map(HeaderValue::from);
    response.headers_mut().extend(len.map(|len| (CONTENT_LENGTH, len)));
    // Keeps the reply's share of the budget until the reply is sent.
    Ok(response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let _held = &room;
            frame
        }))
    }))
}

const IS_MOVING: &str =
    "the key is moving to another replica set, and nothing was done: repeat the operation";

/// The memory for the values in a reply. It comes out of the budget for requests.
struct Room {
    budget: Arc<Budget>,
    taken: Mutex<(Share, u64)>,
}

impl Room {
    fn new(app: &App) -> Room {
        Room { budget: app.bodies.0.clone(), taken: Mutex::default() }
    }

    /// Total length of the values.
    fn len(&self) -> usize {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner).1 as usize
    }

    fn take(&self, bytes: usize) -> NodeResult<()> {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let (share, len) = &mut *taken;
        *len += bytes as u64;
        if *len > REPLY_LEN_MAX {
            let what = format!("the values in the reply exceed the limit of a batch, max={REPLY_LEN_MAX}");
            return Err(Error::new(Code::ValueTooLarge, what));
        }
        // Each value is in memory twice: as bytes and as JSON.
        if !self.budget.extend(share, 2 * *len) {
            return Err(no_room());
        }
        Ok(())
    }
}

/// Maximum length of the reply to a batch of `count` operations. JSON escapes some bytes as six characters.
pub(super) fn reply_len_max(count: usize) -> usize {
    6 * REPLY_LEN_MAX as usize + REST_MAX * count
}

/// The slot of an operation's key. `None` if the operation is invalid; `one` reports why.
fn slot_in(text: &str) -> Option<u16> {
    Some(slot_of(&serde_json::from_str::<Op<'_>>(text).ok()?.key().ok()?))
}

/// The other replica set that serves a slot. `None` if it is this one, or not decided yet.
fn owner_of(app: &App, slot: u16) -> Option<u16> {
    let placement = app.node.placement()?;
    match app.node.owner(&placement, slot) {
        Owner::Other(set, _) => Some(set),
        Owner::Own | Owner::Undecided => None,
    }
}

/// Operations for another set, exactly as the client sent them.
#[derive(Serialize)]
struct Part<'a> {
    ops: Vec<&'a RawValue>,
}

/// Sends operations to another set. If the request fails, each operation gets its error.
async fn ask_set(app: &App, parts: &Parts, set: u16, ops: Vec<&RawValue>, room: &Room) -> Vec<Value> {
    let count = ops.len();
    let body = serde_json::to_string(&Part { ops }).expect("it was valid JSON");
    let asked = async {
        let placement = app.node.placement();
        let nodes = placement.as_ref().map(|placement| placement.map.nodes(set));
        let mut parts = parts.clone();
        parts.headers.remove(CONTENT_LENGTH);
        let request = Request::from_parts(parts, Body::from(body));
        let reply = app.forward.send_to_set(&app.node, request, true, nodes.unwrap_or_default()).await;
        if let Some(error) = super::error::of(&reply) {
            return Err(error);
        }
        let max = reply_len_max(count);
        let unknown = |why: String| {
            Error::new(Code::OutcomeUnknown, format!("the request to another replica set failed: {why}"))
        };
        let body =
            Limited::new(reply.into_body(), max).collect().await.map_err(|e| unknown(e.to_string()))?;
        let mut reply: Value =
            serde_json::from_slice(&body.to_bytes()).map_err(|e| unknown(e.to_string()))?;
        match reply["results"].take() {
            Value::Array(answers) if answers.len() == count => {
                // Writes are done, whatever the values of the reads need.
                let fitting = |answer: Value| {
                    let value = answer["value"].as_str().or(answer["value64"].as_str());
                    let taken = value.map_or(Ok(()), |value| room.take(value.len()));
                    taken.map_or_else(|error| failed(&error), |()| answer)
                };
                Ok(answers.into_iter().map(fitting).collect())
            }
            // The other set has refused the whole batch.
            _ if reply["code"].is_string() => {
                let refusal = ["status", "code", "detail"].map(|name| (name.to_owned(), reply[name].take()));
                Ok(vec![Value::Object(refusal.into_iter().collect()); count])
            }
            _ => Err(unknown(reply["detail"].as_str().unwrap_or("its reply has no results").to_owned())),
        }
    };
    asked.await.unwrap_or_else(|error| vec![failed(&error); count])
}

async fn one(
    app: &App,
    request: &Parts,
    text: &str,
    barrier: &mut AckBarrier,
    room: &Room,
) -> NodeResult<Value> {
    app.node.refuse_fenced()?;
    let op: Op<'_> =
        serde_json::from_str(text).map_err(|e| Error::invalid(format!("invalid operation: {e}")))?;
    let key = op.key()?;
    check_key(&request.extensions, &key)?;
    let level = headers::durability(&request.headers)?;
    let version = op.if_version.as_ref().map(|text| text.parse::<u64>());
    let version =
        version.transpose().map_err(|_| Error::invalid("if_version must be a version in a string"))?;
    let versions = version.into_iter().collect::<Vec<_>>();
    let condition = match (&versions[..], op.if_absent) {
        ([], false) => Condition::Always,
        ([], true) => Condition::Absent,
        (versions, false) => Condition::VersionIn(versions),
        _ => return Err(Error::invalid("only one of if_version and if_absent may be given")),
    };
    match op.op {
        Kind::Get => {
            let entry = app.node.get(&key).await?.ok_or_else(Error::key_not_found)?;
            room.take(entry.value_len())?;
            let value = app.node.value(&entry).await?;
            let mut fields = run_for(value.len(), move || {
                let mut fields = Map::from_iter([("status".to_owned(), 200.into())]);
                put_text(&mut fields, "value", &value);
                Ok(fields)
            })
            .await?;
            fields.insert("version".into(), entry.version().to_string().into());
            let ttl = entry.deadline().map(|at| at.0.saturating_sub(app.node.now().0));
            fields.insert("ttl_ms".into(), ttl.into());
            Ok(Value::Object(fields))
        }
        Kind::Put => {
            let (value, content_type) = body_value(op.value, op.value64)?;
            let (value, expiry) = (value.into(), expiry_of(op.ttl)?);
            let put = Put { key: &key, value, content_type: Some(content_type), expiry, condition, level };
            let written = app.node.put(&put).await?;
            barrier.and(written.barrier);
            let status = if written.created { 201 } else { 200 };
            Ok(json!({ "status": status, "version": written.seq.to_string() }))
        }
        Kind::Delete => {
            let deleted = app.node.delete(&key, condition, level).await?.ok_or_else(Error::key_not_found)?;
            barrier.and(deleted.barrier);
            Ok(json!({ "status": 200 }))
        }
    }
}

impl Op<'_> {
    fn key(&self) -> NodeResult<Vec<u8>> {
        body_key(self.key.clone(), self.key64.clone())
    }
}

fn failed(error: &Error) -> Value {
    json!({ "status": status(error.code()).as_u16(), "code": error.code().as_str(), "detail": error.detail() })
}
