//! `/v1/keys/{key}` and `/v1/keys64/{key}`: one value, raw bytes in, raw bytes out.
//!
//! A `201` or `204` to a PUT means that the value has reached the level in
//! `Emberkeep-Durability`. All headers are checked before the body is read, so that a client with `Expect: 100-continue` learns
//! of an error before it sends the body. A body that ends early stores nothing.
//!
//! A reply shares the bytes in the cache without a copy, unless the client needs the value decompressed (`representation`).

use axum::{
    body::{Body, Bytes},
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, header, request::Parts},
    response::Response,
};

use super::{
    conditional::{self, Precondition},
    key,
    pages::{self, Read},
};
use crate::{
    error::{Error, Result as NodeResult},
    http::{
        App, Shared,
        layers::caller::check_key,
        message::{
            error::Result,
            headers,
            query::Query,
            reply, reply_reusing,
            representation::{self, Form},
        },
    },
    node::{
        Entry, Expiry, Key, Node, Put, Written,
        expiry::{parse_expires_at, parse_ttl},
        store::page::Paging,
    },
    service::local::Pending,
};

#[expect(
    clippy::manual_async_fn,
    reason = "an async fn has its arguments twice, and beyond 1 KiB its allocation is not cached"
)]
pub(crate) fn get(State(app): Shared, request: Request) -> impl Future<Output = Result<Response>> + Send {
    async move {
        let (paging, named) = paged(&request)?;
        let found = app.node.get_in(named.key()).await?;
        let read = Read { uri: request.uri(), headers: request.headers(), paging: &paging, is_head: false };
        answer(&app, read, found).await
    }
}

/// Returns the headers of `get`. Does not count as an access and decompresses nothing.
pub(crate) async fn head(State(app): Shared, request: Request) -> Result<Response> {
    let (paging, named) = paged(&request)?;
    let found = app.node.peek_in(named.key()).await?;
    let read = Read { uri: request.uri(), headers: request.headers(), paging: &paging, is_head: true };
    answer(&app, read, found).await
}

#[expect(clippy::manual_async_fn, reason = "as for `get`")]
pub(crate) fn put(
    State(app): Shared,
    request: Request,
) -> impl Future<Output = Result<Pending<Response>>> + Send {
    async move {
        let (query, named) = Named::of(&request, &["db", "ttl", "expires_at", "keepttl"])?;
        let expiry = expiry(&query, &app.node)?;
        drop(query);
        let (parts, body) = request.into_parts();
        let written = store(&app, &named, expiry, &parts, body).await?;
        let status = if written.created { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
        Ok(put_reply(&app, reply_reusing(parts, status), &written))
    }
}

async fn store(app: &App, named: &Named, expiry: Expiry, parts: &Parts, body: Body) -> Result<Written> {
    let request = &parts.headers;
    let mut versions = Vec::new();
    let put = Put {
        key: &named.bytes,
        value: Bytes::new(),
        content_type: headers::content_type(request)?,
        expiry,
        condition: conditional::of_write(request, &mut versions)?,
        level: headers::durability(request)?,
    };
    refuse_partial(request)?;
    app.node.check(&put)?;
    let within = app.settings.body_deadline;
    let received = app
        .bodies
        .read(parts, body, app.node.value_len_max(), within)
        .await
        .map_err(Error::naming_value_limit)?;
    Ok(app.node.put_in(named.database, &Put { value: received.bytes.clone(), ..put }).await?)
}

pub(crate) async fn delete(State(app): Shared, request: Request) -> Result<Pending<Response>> {
    let (_, named) = Named::of(&request, &["db"])?;
    let (map, mut versions) = (request.headers(), Vec::new());
    let (condition, level) = (conditional::of_write(map, &mut versions)?, headers::durability(map)?);
    let Some(written) = app.node.delete_in(named.key(), condition, level).await? else {
        return Err(Error::key_not_found().into());
    };
    Ok(headers::put_written(reply(StatusCode::NO_CONTENT, Body::empty()), &written, &app.node))
}

/// The reply to a read of `found`: evaluates the conditions of the request, and uses a form that the client accepts.
pub(super) async fn answer(app: &App, read: Read<'_>, found: Option<Entry>) -> Result<Response> {
    if let Some(entry) = found.as_ref().filter(|entry| pages::applies(entry, read.paging)) {
        return Box::pin(pages::answer(app, read, entry)).await;
    }
    let Judged { mut response, to_send } = judged(app, read.headers, found)?;
    let Some((entry, form)) = to_send else { return Ok(response) };
    if read.is_head {
        let len = representation::len(&entry, form);
        response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(len));
    } else if form.is_some() && entry.is_cold() {
        *response.body_mut() = Body::from(Box::pin(app.service.stored(entry)).await?);
    } else if form.is_some() || entry.encoding().is_none() && !entry.is_cold() {
        *response.body_mut() = Body::from(Bytes::from_owner(entry.stored()));
    } else {
        *response.body_mut() = Body::from(Box::pin(app.service.value(&entry)).await?);
    }
    Ok(response)
}

/// An answer without its body.
struct Judged {
    response: Response,
    /// The entry for the body, and its form.
    to_send: Option<(Entry, Form)>,
}

fn judged(app: &App, request: &HeaderMap, found: Option<Entry>) -> Result<Judged> {
    let version = found.as_ref().map(Entry::version);
    let precondition = conditional::judge_read(request, version)?;
    if precondition == Precondition::Failed {
        return Err(Error::precondition_failed(version).into());
    }
    let entry = found.ok_or_else(Error::key_not_found)?;
    let form = representation::choose(request, entry.codec())?;
    if precondition == Precondition::NotModified {
        let mut response = reply(StatusCode::NOT_MODIFIED, Body::empty());
        headers::put_version(response.headers_mut(), &entry, form, &app.node);
        representation::put_vary(response.headers_mut());
        return Ok(Judged { response, to_send: None });
    }
    let mut response = reply(StatusCode::OK, Body::empty());
    let map = response.headers_mut();
    headers::put_entry(map, &entry, form, &app.node);
    representation::put_vary(map);
    if let Some(codec) = form {
        map.insert(header::CONTENT_ENCODING, HeaderValue::from_static(codec.as_str()));
    }
    Ok(Judged { response, to_send: Some((entry, form)) })
}

/// The reply to a write, with its version and durability.
pub(crate) fn put_reply(app: &App, mut response: Response, written: &Written) -> Pending<Response> {
    response.headers_mut().insert(header::ETAG, representation::etag(written.seq, None));
    headers::put_written(response, written, &app.node)
}

/// The key in the path of a request, and its database.
pub(super) struct Named {
    database: u16,
    pub bytes: Vec<u8>,
}

impl Named {
    /// Checks that the client may use it, and that the query has only these parameters.
    pub(super) fn of(request: &Request, parameters: &[&'static str]) -> NodeResult<(Query, Named)> {
        let query = Query::parse(request.uri().query(), parameters)?;
        let (database, bytes) = (query.database()?, key::of_path(request.uri().path())?);
        check_key(request.extensions(), database, &bytes).map(|()| (query, Named { database, bytes }))
    }

    pub(super) fn key(&self) -> Key<'_> {
        Key { namespace: self.database, bytes: &self.bytes }
    }
}

fn paged(request: &Request) -> NodeResult<(Paging, Named)> {
    let (query, named) = Named::of(request, &pages::PARAMETERS)?;
    Ok((pages::paging_of(&query)?, named))
}

/// At most one of `ttl`, `expires_at` and `keepttl`.
pub(super) fn expiry(query: &Query, node: &Node) -> NodeResult<Expiry> {
    let keep = query.flag("keepttl")?;
    match (query.text("ttl")?, query.text("expires_at")?, keep) {
        (None, None, true) => Ok(Expiry::Keep),
        (None, None, false) => Ok(Expiry::Never),
        (Some(ttl), None, false) => parse_ttl(ttl),
        (None, Some(at), false) => parse_expires_at(at, node.storage().now()),
        _ => Err(Error::invalid("only one of ttl, expires_at and keepttl=true may be given")),
    }
}

/// A part of a value must not replace the whole (RFC 9110, section 14.5).
fn refuse_partial(request: &HeaderMap) -> NodeResult<()> {
    match request.contains_key(header::CONTENT_RANGE) {
        true => Err(Error::invalid("content-range is not supported on a write")),
        false => Ok(()),
    }
}
