//! `/v1/log`: the requests of replicas, backups and tools. Only peers and admins may send them (`net::peers`).
//!
//! | request | reply |
//! |---|---|
//! | `GET /v1/log/status` | the data set, the position and the primary of this node; with `?backup=true` also its map and its staleness |
//! | `GET /v1/log/status?candidate=ADDRESS&data_set=ID&run_id=ID` | the same, for a caller that is being promoted: a read replica first records it as a sibling |
//! | the same with `replica=ADDRESS` | for a later node of a chain: this node asks it after a restart |
//! | `GET /v1/log/status?successor=ADDRESS&data_set=ID&term=N` | the status: a read replica first records the successor, and a primary that is starting follows it |
//! | `POST /v1/log/backup?age_ms=N` | a backup is complete |
//! | `POST /v1/log/lease?id=ID&after=LSN[&snapshot=LSN][&done=N&left=N&steps=N][&end=true]` | keeps that log and snapshot for 20 s; a backup adds its progress |
//! | `GET /v1/log/snapshot?after=LSN` | the description of a snapshot that is newer than this LSN; 204 if there is none |
//! | `GET /v1/log/snapshot` with `Prefer: respond-async` | the description of a verified snapshot; 202 until it is ready |
//! | `GET /v1/log/snapshot/{lsn}/{file}` with `Range: bytes=N-` | 206: the rest of the file |
//! | `GET /v1/log?after=POSITION[&http=ADDRESS][&resp=ADDRESS]` with `Upgrade` | 101, then `replication::record`; 409 if the histories differ, 410 if the log after the position was pruned |
//! | `POST /v1/log/successor?http=ADDRESS&data_set=ID&term=N` | another node was promoted: this one takes no more writes |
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
        message::{error::Result, json::json_reply, query::Query, reply},
        server::guarded::take_over,
    },
    node::{
        ConfigStore, Lsn, Node,
        access::Pass,
        replication::Advertised,
        run_blocking,
        upgrade::{FORMAT_HEADER, FORMAT_MIN, too_new},
    },
    replication::{
        failover::Notice,
        lease::{BackupProgress, Terms},
        limits::MAX_MEMORY_HEADER,
        record::PROTOCOL,
        source::{self, Reader},
        sources, witness,
    },
};

/// Bytes of a file per read.
const PIECE_LEN: usize = 1 << 20;
const LEASE_ID_LEN_MAX: usize = 128;

pub(crate) async fn status(State(app): Shared, request: Request) -> Result<Response> {
    app.node.log().refuse_if_removed()?;
    let distrusts_map = app.node.topology().distrusts_map();
    let (status, more) = match request.uri().query() {
        Some("backup=true") => {
            app.source.status_for_backup().await.map(|(status, more)| (status, Some(more)))?
        }
        Some(query) => {
            let (node, query, host) = (app.node.clone(), query.to_owned(), remote_host(&request));
            run_blocking(move || Ok(note_caller(&node, &query, &host))).await??;
            (app.source.status().await?, None)
        }
        None => (app.source.status().await?, None),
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
    let status = status.with_topology(&app.node, remote_host(&request));
    Ok(json_reply(serde_json::to_value(Fields { status, more }).expect("a status is JSON")))
}

/// Records a caller on the machine `host` that announces itself in the `query` of its request for the status. Writes a file.
fn note_caller(node: &Node, query: &str, host: &str) -> Result<()> {
    let (role, note): (_, fn(&Node, &Address)) = match query.split_once('=') {
        Some(("candidate", _)) => ("candidate", sources::note_candidate),
        Some(("replica", _)) => ("replica", sources::note_indirect_replica),
        Some(("successor", _)) => {
            witness::note_successor(node, notice(Some(query), "successor", host)?);
            return Ok(());
        }
        _ => return Ok(()),
    };
    let query = Query::parse(Some(query), &[role, "data_set", "run_id"])?;
    let text = |name| query.text(name).map(Option::unwrap_or_default);
    let caller = Address::named(text(role)?, host).map_err(Error::invalid)?;
    if !node.log().is_member()
        && text("run_id")? != node.run_id()
        && sources::is_own_data_set(node, text("data_set")?)
    {
        note(node, &caller);
    }
    Ok(())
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

pub(crate) async fn successor(State(app): Shared, request: Request) -> Result<Response> {
    let Notice { successor, data_set, term } = notice(request.uri().query(), "http", &remote_host(&request))?;
    let node = app.node.clone();
    run_blocking(move || node.topology().succeeded_by(successor, &data_set, term)).await?;
    Ok(reply(StatusCode::NO_CONTENT, Body::empty()))
}

/// Parses the query of a promoted node on the machine `host`, which has its address in the parameter `name`.
pub(crate) fn notice(query: Option<&str>, name: &'static str, host: &str) -> Result<Notice> {
    let query = Query::parse(query, &[name, "data_set", "term"])?;
    let successor = Address::named(query.text(name)?.unwrap_or_default(), host).map_err(Error::invalid)?;
    let term = query.text("term")?.and_then(|term| term.parse().ok());
    let term = term.ok_or_else(|| Error::invalid("term must be a number"))?;
    Ok(Notice { successor, data_set: query.text("data_set")?.unwrap_or_default().to_owned(), term })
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
