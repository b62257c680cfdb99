//! `/v1/log`: the requests of replicas, backups and tools. Only peers and admins may send them (`net::peers`).
//!
//! | request | reply |
//! |---|---|
//! | `GET /v1/log/status` | the data set, the position and the primary of this node; with `?backup=true` also its map and its staleness |
//! | `GET /v1/log/status?news=JSON&from=ADDRESS` | takes the highest incarnation that the caller knows, and answers with its own |
//! | `POST /v1/log/backup?age_ms=N` | a backup is complete |
//! | `POST /v1/log/lease?id=ID&after=LSN[&snapshot=LSN][&done=N&left=N&steps=N][&end=true]` | keeps that log and snapshot for 20 s; a backup adds its progress |
//! | `GET /v1/log/snapshot?after=LSN` | the description of a snapshot that is newer than this LSN; 204 if there is none |
//! | `GET /v1/log/snapshot` with `Prefer: respond-async` | the description of a verified snapshot; 202 until it is ready |
//! | `GET /v1/log/snapshot/{lsn}/{file}` with `Range: bytes=N-` | 206: the rest of the file |
//! | `GET /v1/log?after=POSITION[&http=ADDRESS][&resp=ADDRESS]` with `Upgrade` | 101, then `replication::record`; 409 if the histories differ, 410 if the log after the position was pruned |
//!
//! A node sends its log and its snapshots only to callers whose header `emberkeep-format` says that they read its format.

use std::{sync::Arc, task::Poll, time::Duration};

use axum::{
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use emberkeep_client::internal::Address;
use futures_util::stream::try_unfold;

use super::upgrade;
use crate::{
    error::{Code, Error},
    http::{
        Shared,
        layers::caller::Caller,
        message::{
            error::Result,
            json::{json_reply, json_text},
            query::Query,
            reply,
        },
        server::guarded::take_over,
    },
    node::{
        ConfigStore, Lsn,
        access::Pass,
        authority::News,
        replication::Advertised,
        run_blocking,
        upgrade::{FORMAT_HEADER, FORMAT_MIN, too_new},
    },
    replication::{
        lease::{BackupProgress, Terms},
        limits::MAX_MEMORY_HEADER,
        record::PROTOCOL,
        source::{self, Reader},
    },
};

/// Bytes of a file per read.
const PIECE_LEN: usize = 1 << 20;
const LEASE_ID_LEN_MAX: usize = 128;

pub(crate) async fn status(State(app): Shared, request: Request) -> Result<Response> {
    if let Some((caller, news)) = news_in(&request)? {
        let (node, heard) = (app.node.clone(), news.clone());
        if let Some(caller) = caller {
            run_blocking(move || node.topology().hear_from(&caller, heard)).await?;
        }
        return Ok(json_text(
            serde_json::to_string(&app.node.topology().answer(&news).await?).expect("news is JSON"),
        ));
    }
    app.node.log().refuse_if_removed()?;
    let distrusts_map = app.node.topology().distrusts_map();
    let (status, more) = match request.uri().query() {
        Some("backup=true") => {
            app.source.status_for_backup().await.map(|(status, more)| (status, Some(more)))?
        }
        _ => (app.source.status().await?, None),
    };
    // A follower that reaches the position in this status trusts the map there.
    if distrusts_map && status.is_primary() {
        return Err(Error::new(
            Code::Recovering,
            "this primary distrusts its map, and has not fenced its set yet",
        )
        .into());
    }
    #[derive(serde::Serialize)]
    struct Fields<A, B> {
        #[serde(flatten)]
        status: A,
        #[serde(flatten)]
        more: B,
    }
    Ok(json_reply(serde_json::to_value(Fields { status, more }).expect("a status is JSON")))
}

/// The news in a request for the status, if it has any, and the address of a sender that names one.
pub(crate) fn news_in(request: &Request) -> Result<Option<(Option<Address>, News)>> {
    let Some(query) = request.uri().query().filter(|query| query.starts_with("news=")) else {
        return Ok(None);
    };
    let query = Query::parse(Some(query), &["news", "from"])?;
    let news: News = serde_json::from_slice(query.bytes("news").unwrap_or_default())
        .map_err(|e| Error::invalid(format!("the parameter news is malformed: {e}")))?;
    let from = query.text("from")?.filter(|from| !from.is_empty());
    let caller = from.map(|from| Address::named(from, &remote_host(request))).transpose();
    Ok(Some((caller.map_err(Error::invalid)?, news)))
}

pub(crate) async fn backup(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["age_ms"])?;
    let age = query
        .text("age_ms")?
        .and_then(|age| age.parse().ok())
        .ok_or_else(|| Error::invalid("age_ms must be a number"))?;
    let node = app.node.clone();
    run_blocking(move || node.monitor().note_backup(Duration::from_millis(age))).await?;
    Ok(reply(StatusCode::NO_CONTENT, Body::empty()))
}

pub(crate) async fn lease(State(app): Shared, request: Request) -> Result<Response> {
    let query =
        Query::parse(request.uri().query(), &["id", "after", "snapshot", "done", "left", "steps", "end"])?;
    let number = |name| {
        let number = query.text(name)?.map(str::parse::<u64>).transpose();
        number.map_err(|_| Error::invalid(format!("{name} must be a number")))
    };
    let id = query.text("id")?.filter(|id| id.len() <= LEASE_ID_LEN_MAX);
    let id = id.ok_or_else(|| Error::invalid("a lease needs a short id"))?.to_owned();
    let (left, steps) = (number("left")?, number("steps")?.unwrap_or(0));
    let terms = Terms {
        after: Lsn(number("after")?.unwrap_or(0)),
        snapshot: number("snapshot")?.map(Lsn),
        backup: number("done")?.map(|done| BackupProgress { done, left, steps }),
        has_ended: query.flag("end")?,
    };
    let source = app.source.clone();
    let steps = run_blocking(move || {
        let steps = source.lease(id, terms);
        // Spawned here, because the request may be dropped before this job ends.
        tokio::spawn(async move { source.forget_snapshots().await });
        steps
    });
    Ok(json_reply(serde_json::json!({ "snapshot_steps": steps.await? })))
}

pub(crate) async fn snapshot(State(app): Shared, request: Request) -> Result<Response> {
    app.node.log().refuse_if_removed()?;
    let query = Query::parse(request.uri().query(), &["after"])?;
    let after = query.text("after")?.map_or(Some(0), |after| after.parse().ok());
    let after = Lsn(after.ok_or_else(|| Error::invalid("after must be a log sequence number"))?);
    let format_max = format_max(&request);
    refuse_old(app.node.config(), format_max)?;
    let description = if request.headers().get("prefer").is_some_and(|prefer| prefer == "respond-async") {
        let Poll::Ready(description) = app.source.verified_snapshot(after).await else {
            return Ok(reply(StatusCode::ACCEPTED, Body::empty()));
        };
        description?
    } else {
        let source = app.source.clone();
        let description = run_blocking(move || source.snapshot(after)).await?;
        let source = app.source.clone();
        tokio::spawn(async move { source.forget_snapshots().await });
        description
    };
    // The format may have changed while the snapshot was taken.
    refuse_old(app.node.config(), format_max)?;
    Ok(match description {
        Some(bytes) => reply(StatusCode::OK, Body::from(bytes)),
        None => reply(StatusCode::NO_CONTENT, Body::empty()),
    })
}

pub(crate) async fn file(State(app): Shared, request: Request) -> Result<Response> {
    app.node.log().refuse_if_removed()?;
    let named = request.uri().path().strip_prefix("/v1/log/snapshot/").and_then(|rest| rest.split_once('/'));
    let named = named.and_then(|(begin, file)| Some((begin.parse().ok()?, file.parse().ok()?)));
    let (begin, file) = named.ok_or_else(|| Error::invalid("a file is named by two numbers"))?;
    let range =
        request.headers().get(header::RANGE).and_then(|range| range.to_str().ok()).unwrap_or("bytes=0-");
    let from = range
        .strip_prefix("bytes=")
        .and_then(|range| range.strip_suffix('-'))
        .and_then(|from| from.parse().ok());
    let from: u64 =
        from.ok_or_else(|| Error::invalid(format!("a range must be bytes=FROM-, got={range:?}")))?;
    let snapshot = app.source.fetch(Lsn(begin))?;
    let len = snapshot
        .file_len(file)
        .ok_or_else(|| Error::invalid(format!("there is no such file, file={file}")))?;
    // Read piece by piece, as the client receives it. A client that stalls does not keep the snapshot.
    let pieces = try_unfold((Arc::downgrade(&snapshot), from), move |(requested, offset)| {
        let source = app.source.clone();
        run_blocking(move || {
            let mut piece = Vec::new();
            if offset < len {
                let snapshot = source.fetch(Lsn(begin))?;
                if Arc::as_ptr(&snapshot) != requested.as_ptr() {
                    return Err(Error::new(Code::TooOld, "the snapshot was replaced"));
                }
                snapshot
                    .read(file, offset, PIECE_LEN, &mut piece)
                    .inspect_err(|_| source.forget(Lsn(begin)))
                    .map_err(Error::from_engine)?;
            }
            let next = (requested, offset + piece.len() as u64);
            Ok((!piece.is_empty()).then_some((piece, next)))
        })
    });
    let mut response = reply(StatusCode::PARTIAL_CONTENT, Body::from_stream(pieces));
    response.headers_mut().insert(header::CONTENT_LENGTH, len.saturating_sub(from).into());
    let range = format!("bytes {from}-{}/{len}", len.saturating_sub(1));
    response.headers_mut().insert(header::CONTENT_RANGE, HeaderValue::try_from(range).expect("digits"));
    Ok(response)
}

pub(crate) async fn log(State(app): Shared, mut request: Request) -> Result<Response> {
    app.node.log().refuse_if_removed()?;
    let query = Query::parse(request.uri().query(), &["after", "http", "resp"])?;
    let after = query.text("after")?.unwrap_or("0,0,0").parse().map_err(Error::from_engine)?;
    let host = remote_host(&request);
    let address = |name| match query.text(name)? {
        None => Ok(None),
        Some(text) => Address::named(text, &host).map(Some).map_err(Error::invalid),
    };
    let resp = address("resp")?;
    let replica = address("http")?.map(|http| Advertised { http, resp });
    upgrade::check(&request, PROTOCOL)?;
    let format_max = format_max(&request);
    refuse_old(app.node.config(), format_max)?;
    let (source, place) = (app.source.clone(), app.source.place()?);
    let log = run_blocking(move || source.log(after)).await?;
    let max_memory = request.headers().get(MAX_MEMORY_HEADER).and_then(|max| max.to_str().ok()?.parse().ok());
    let max_memory = max_memory.unwrap_or(u64::MAX);
    let reader = Reader { replica, max_memory, pass: request.extensions().get::<Pass>().cloned() };
    let source = app.source.clone();
    Ok(upgrade::switch(&mut request, PROTOCOL, move |io| {
        let open = move || take_over(io);
        if let Err(error) = source::ship_in_thread(source, open, log, (reader, format_max), place) {
            tracing::warn!("a replica cannot be served: {error}");
        }
    }))
}

/// The newest format that the caller reads.
fn format_max(request: &Request) -> u16 {
    request.headers().get(FORMAT_HEADER).and_then(|format| format.to_str().ok()?.parse().ok()).unwrap_or(1)
}

/// Refuses a link from a release that this one cannot run beside.
pub(super) fn refuse_old_node(request: &Request) -> Result<()> {
    let format_max = format_max(request);
    if format_max < FORMAT_MIN { Err(Error::invalid(too_new(FORMAT_MIN, format_max)).into()) } else { Ok(()) }
}

/// Refuses a caller that cannot read the format of the data. The error is not `NeedsUpgrade`: a replica takes status 409 for a
/// fork, and would advise discarding data.
fn refuse_old(config: &ConfigStore, format_max: u16) -> Result<()> {
    let version = config.format_version();
    if version > format_max { Err(Error::invalid(too_new(version, format_max)).into()) } else { Ok(()) }
}

pub(crate) fn remote_host(request: &Request) -> String {
    Caller::of(request).address.to_canonical().to_string()
}
