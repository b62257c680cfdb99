//! The calls on one key.

use std::{future::ready, sync::Arc};

use axum::{
    extract::Request,
    http::HeaderValue,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream::once};

use super::{
    deadline::Deadline,
    messages::{
        DeleteRequest, DeleteResponse, Durability, GetRequest, GetResponse, IncrementRequest,
        IncrementResponse, PutRequest, PutResponse, TouchRequest,
        put_request::{self, Lifetime},
    },
    request::{read, with_options},
    wire::{SHORT_MAX, decode, framed, framed_before, reply, stream},
};
use crate::{
    error::{Code, Error, Result},
    http::{
        App,
        message::{
            error::Failure,
            headers::{ACKS, mark_stale},
        },
    },
    node::{
        Condition, Expiry, Level, Put,
        expiry::{deadline_of, ttl_of},
        store::page::Paging,
    },
    service::call::{BYTES, Found, Guard, Receipt, Seq},
};

pub(super) async fn get(app: Arc<App>, request: Request) -> Result<Response> {
    let (call, message) = read(&app, request, SHORT_MAX).await?;
    let GetRequest { key, consistency, min_seq, cursor, limit, database } = decode(message)?;
    let limit = (limit != 0).then(|| limit.to_string());
    let paging = Paging::parse(Some(&*cursor).filter(|text| !text.is_empty()), limit.as_deref())?;
    let mut call = with_options(call, database, 0, consistency)?;
    if !min_seq.is_empty() {
        let wrong = || Error::invalid(format!("min_seq must be the seq of a write, got={min_seq:?}"));
        call.min_seq = Some(Seq::parse(&min_seq).ok_or_else(wrong)?);
    }
    let found = app.service.get(&call, &key, &paging).await;
    let mut response = found.map_or_else(|error| Failure(error).into_response(), reply_with);
    mark_stale(response.headers_mut(), call.was_stale.into_inner());
    Ok(response)
}

fn reply_with(Found { value, len, version, content_type, expires_at, staleness }: Found) -> Response {
    let rest = GetResponse {
        value: Bytes::new(),
        version,
        content_type,
        expires_at_ms: expires_at,
        staleness_ms: staleness,
    };
    let lost = |e| Error::new(Code::Behind, format!("the value did not arrive from another node: {e}"));
    let pieces =
        once(ready(Ok(framed_before(&rest, len as usize)))).chain(value.into_data_stream().map_err(lost));
    stream(pieces, Deadline::default())
}

pub(super) async fn put(app: Arc<App>, request: Request) -> Result<Response> {
    let (call, message) =
        read(&app, request, app.node.value_len_max() + SHORT_MAX).await.map_err(Error::naming_value_limit)?;
    let PutRequest { key, value, content_type, lifetime, condition, durability, consistency, database } =
        decode(message)?;
    let call = with_options(call, database, durability, consistency)?;
    let expiry = match lifetime {
        Some(Lifetime::TtlMs(ms)) => ttl_of(ms)?,
        Some(Lifetime::ExpiresAtMs(at)) => deadline_of(at, app.node.storage().now())?,
        Some(Lifetime::KeepTtl(true)) => Expiry::Keep,
        Some(Lifetime::KeepTtl(false)) | None => Expiry::Never,
    };
    let condition = match &condition {
        Some(put_request::Condition::IfVersion(version)) => {
            Condition::VersionIn(std::slice::from_ref(version))
        }
        Some(put_request::Condition::IfAbsent(true)) => Condition::Absent,
        Some(put_request::Condition::IfPresent(true)) => Condition::Present,
        _ => Condition::Always,
    };
    let content_type = Some(if content_type.is_empty() { BYTES } else { &content_type });
    let put = Put { key: &key, value, content_type, expiry, condition, level: None };
    app.service.put(&call, put).await.map(stored)
}

pub(super) async fn increment(app: Arc<App>, request: Request) -> Result<Response> {
    let (call, message) = read(&app, request, SHORT_MAX).await?;
    let IncrementRequest { key, by, ttl_ms, durability, consistency, database } = decode(message)?;
    let (call, expiry) =
        (with_options(call, database, durability, consistency)?, ttl_ms.map_or(Ok(Expiry::Never), ttl_of)?);
    let (value, Receipt { seq, durability, acks, .. }) =
        app.service.increment(&call, &key, by.unwrap_or(1), expiry).await?;
    Ok(confirm(
        framed(&IncrementResponse {
            value,
            version: seq.lsn,
            seq: seq.to_string(),
            durability: number_of(durability),
        }),
        acks,
    ))
}

pub(super) async fn touch(app: Arc<App>, request: Request) -> Result<Response> {
    let (call, message) = read(&app, request, SHORT_MAX).await?;
    let TouchRequest { key, ttl_ms, no_ttl, if_version, durability, consistency, database } =
        decode(message)?;
    let (call, guard) = (
        with_options(call, database, durability, consistency)?,
        if_version.map_or(Guard::Always, Guard::Version),
    );
    app.service.touch(&call, &key, new_ttl(ttl_ms, no_ttl)?, guard.condition()).await.map(stored)
}

/// The expiry after a touch. A forgotten field must not make a lock or a session permanent.
pub(super) fn new_ttl(ttl_ms: Option<u64>, no_ttl: bool) -> Result<Expiry> {
    match (ttl_ms, no_ttl) {
        (Some(ms), false) => ttl_of(ms),
        (None, true) => Ok(Expiry::Never),
        _ => Err(Error::invalid("a touch needs either ttl_ms or no_ttl")),
    }
}

fn stored(Receipt { seq, created, durability, expires_at, acks }: Receipt) -> Response {
    let (version, seq, durability) = (seq.lsn, seq.to_string(), number_of(durability));
    confirm(framed(&PutResponse { version, created, seq, durability, expires_at_ms: expires_at }), acks)
}

pub(super) async fn delete(app: Arc<App>, request: Request) -> Result<Response> {
    let (call, message) = read(&app, request, SHORT_MAX).await?;
    let DeleteRequest { key, if_version, durability, consistency, database } = decode(message)?;
    let (call, guard) = (
        with_options(call, database, durability, consistency)?,
        if_version.map_or(Guard::Always, Guard::Version),
    );
    let Receipt { seq, durability, acks, .. } = app.service.delete(&call, &key, guard.condition()).await?;
    Ok(confirm(framed(&DeleteResponse { seq: seq.to_string(), durability: number_of(durability) }), acks))
}

fn confirm(frame: Bytes, acks: Option<HeaderValue>) -> Response {
    let mut response = reply(frame);
    response.headers_mut().extend(acks.map(|acks| (ACKS, acks)));
    response
}

fn number_of(level: Option<Level>) -> i32 {
    i32::from(match level {
        Some(Level::Memory) => Durability::Memory,
        Some(Level::Os) => Durability::Os,
        Some(Level::Disk) => Durability::Disk,
        None => Durability::Unspecified,
    })
}
