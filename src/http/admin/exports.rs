//! `/save` and `/load`: export files in the data directory of the primary.

use std::borrow::Cow;

use axum::{
    extract::{Request, State},
    http::Method,
    response::Response,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    error::Result as NodeResult,
    export::{ExportName, NAME_DEFAULT},
    http::{
        App, Shared,
        message::{
            error::Result,
            json::{JSON_OVERHEAD, json_reply, object},
            query::Query,
        },
    },
    service::local::{Effect, Pending},
};

/// The body of `POST /save` and `POST /load`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "FileRequest")]
pub(crate) struct FileBody<'a> {
    #[serde(borrow, default)]
    #[schemars(with = "String")]
    file: Option<Cow<'a, str>>,
}

/// The file was written.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Saved<'a> {
    status: &'a str,
    message: String,
    file: &'a str,
    keys: u64,
    bytes: u64,
    took_ms: u64,
}

/// The file was loaded.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Loaded {
    status: &'static str,
    message: &'static str,
    keys: u64,
    expired_skipped: u64,
}

pub(crate) async fn save(State(app): Shared, request: Request) -> Result<Response> {
    let name = ExportName::parse(named_file(&app, request).await?.as_deref().unwrap_or(NAME_DEFAULT))?;
    let (log, start) = (app.node.log(), Instant::now());
    // A replaced primary would save old values.
    if log.is_member() && log.commit_position().await.is_none() {
        return Err(app.node.topology().no_primary().into());
    }
    let saved = app.node.save(name.clone()).await?;
    let part = app.node.topology().placement().map(|placement| (placement.own, placement.map.sets.len()));
    let message = part.filter(|(_, sets)| *sets > 1).map_or_else(
        || "saved".to_owned(),
        |(own, sets)| format!("saved only set {own} of {sets}: `emberkeep export` copies the whole cluster"),
    );
    Ok(json_reply(Saved {
        status: "ok",
        message,
        file: name.as_str(),
        keys: saved.keys,
        bytes: saved.bytes,
        took_ms: start.elapsed().as_millis() as u64,
    }))
}

pub(crate) async fn load(State(app): Shared, request: Request) -> Result<Pending<Response>> {
    let named = named_file(&app, request).await?;
    let name = ExportName::parse(named.as_deref().unwrap_or(NAME_DEFAULT))?;
    if let Some(members) = app.set.members() {
        members.own().check_export(name.clone(), named.is_none()).await?;
    }
    let loaded = app.node.load(name).await?;
    let reply = json_reply(Loaded {
        status: "ok",
        message: "loaded",
        keys: loaded.keys,
        expired_skipped: loaded.expired_skipped,
    });
    // The load has waited for its own writes.
    Ok(Pending { reply, effect: Effect::Mixed, barrier: None })
}

/// The file that the request names, if any.
async fn named_file(app: &App, request: Request) -> NodeResult<Option<String>> {
    let (parts, body) = request.into_parts();
    let query = Query::parse(parts.uri.query(), &["file"])?;
    if let Some(name) = query.text("file")? {
        return Ok(Some(name.to_owned()));
    }
    if parts.method != Method::POST {
        return Ok(None);
    }
    let received = app.bodies.read(&parts, body, JSON_OVERHEAD, app.settings.body_deadline).await?;
    let body: FileBody<'_> =
        if received.bytes.is_empty() { FileBody::default() } else { object(&received.bytes)? };
    Ok(body.file.map(Cow::into_owned))
}
