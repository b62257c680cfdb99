//! `Batch`.

use std::sync::Arc;

use axum::{extract::Request, response::Response};
use bytes::Bytes;

use super::{
    keys::new_ttl,
    messages::{
        self, BatchRequest, BatchResponse, Operation,
        operation::{Condition, Kind},
    },
    request::{read, with_options},
    status,
    wire::{self, framed, reply},
};
use crate::{
    error::{Code, Error, Result},
    http::{App, message::json::body_len_max},
    node::{Expiry, expiry::ttl_of, run_for},
    service::{
        batch::{Outcomes, check_len},
        call::{Action, BYTES, Guard, Op, Outcome},
    },
};

pub(super) async fn batch(app: Arc<App>, request: Request) -> Result<Response> {
    let len_max = body_len_max(&app.node);
    let (call, message) = read(&app, request, len_max).await.map_err(Error::naming_value_limit)?;
    let BatchRequest { operations, durability, consistency, database } =
        run_for(message.len(), move || decode(message)).await?;
    let call = with_options(call, database, durability, consistency)?;
    if operations.iter().any(|operation| operation.kind() == Kind::Unspecified) {
        return Err(Error::invalid("each operation needs a kind: get, put, delete, increment or touch"));
    }
    // The limit of a forwarded batch applies on every node, so that all give the same answer.
    if operations.iter().map(forwarded_len).sum::<usize>() as u64 > len_max {
        return Err(Error::new(
            Code::ValueTooLarge,
            format!("the batch is too long in base64, max={len_max}"),
        )
        .naming_value_limit());
    }
    let ops: Vec<_> = operations.into_iter().map(op_of).collect();
    let Outcomes { results, share, .. } = app.service.batch(&call, &ops).await?;
    Ok(reply(
        share.hold(framed(&BatchResponse { outcomes: results.into_iter().map(outcome_message).collect() })),
    ))
}

/// Counts the operations first: an empty one has two bytes in the message, and fifty times as many in memory.
pub(super) fn decode(message: Bytes) -> Result<BatchRequest> {
    #[derive(prost::Message)]
    struct Count {
        #[prost(message, repeated, tag = "1")]
        operations: Vec<()>,
    }
    check_len(wire::decode::<Count>(message.clone())?.operations.len())?;
    wire::decode(message)
}

/// At least the length of an operation on its way to another node.
fn forwarded_len(op: &Operation) -> usize {
    let fields = 48 + op.ttl_ms.map_or(0, |_| 32) + op.condition.map_or(0, |_| 40) + op.by.map_or(0, |_| 32);
    fields + (op.key.len() + op.value.len()) * 4 / 3
}

fn op_of(operation: Operation) -> Result<Op> {
    let expiry = operation.ttl_ms.map_or(Ok(Expiry::Never), ttl_of);
    let action = match operation.kind() {
        Kind::Put => Action::Put { value: operation.value, content_type: BYTES, expiry: expiry? },
        Kind::Increment => Action::Increment { by: operation.by.unwrap_or(1), expiry: expiry? },
        Kind::Touch => Action::Touch(new_ttl(operation.ttl_ms, operation.no_ttl)?),
        Kind::Delete => Action::Delete,
        Kind::Get | Kind::Unspecified => Action::Get,
    };
    let guard = match operation.condition {
        Some(Condition::IfVersion(version)) => Guard::Version(version),
        Some(Condition::IfAbsent(true)) => Guard::Absent,
        Some(Condition::IfAbsent(false)) | None => Guard::Always,
    };
    Ok(Op { key: operation.key, action, guard })
}

fn outcome_message(result: Result<Outcome>) -> messages::Outcome {
    let done = messages::Outcome::default();
    match result {
        Ok(Outcome::Found { value, version, ttl_ms, media_type }) => {
            messages::Outcome { value, version, ttl_ms, content_type: media_type.unwrap_or_default(), ..done }
        }
        Ok(Outcome::Stored { version, created }) => messages::Outcome { version, created, ..done },
        Ok(Outcome::Counted { value, version }) => messages::Outcome { count: value, version, ..done },
        Ok(Outcome::Deleted) => done,
        Err(error) => {
            let (code, detail) = (error.code().as_str().to_owned(), error.detail().to_owned());
            messages::Outcome { status: status::number(error.code()), code, detail, ..done }
        }
    }
}
