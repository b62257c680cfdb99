//! The state of the server: `/`, `/health`, `/stats`, and the manual of its Redis port.

use axum::{
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use serde_json::{Value, json};

use crate::{
    http::{
        App, Shared,
        message::{error::Result, json::json_reply, query::Query, text},
        ui,
    },
    name,
    node::{Codec, CodecStats, CompressionStats, Settings, Status, policy_name, role_name},
    replies::node::{AnyVerdict, Check, Health, status_name},
};

pub(crate) async fn root(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let accepts = request.headers().get(header::ACCEPT).map_or(b"" as &[u8], HeaderValue::as_bytes);
    if accepts.starts_with(b"text/html") {
        return Ok(ui::redirect("ui"));
    }
    Ok(text(format!(
        "{} {}\nstatus: {}\nitems: {}\n\ncurl -X PUT -d hello '/v1/keys/greeting?ttl=1h'\ncurl '/v1/keys/greeting'\n\n\
         What the Redis port supports: {}\n",
        name::PRODUCT,
        name::VERSION,
        status_name(app.node.health().status),
        app.node.stats().items,
        name::REDIS_MANUAL_PATH,
    )))
}

/// The commands of this build. Errors of the Redis port name the address of this page.
pub(crate) async fn redis_manual(State(app): Shared) -> Response {
    match app.node.redis_manual.get() {
        Some(render) => text(render()),
        None => text("This program serves no Redis port. COMPAT.md in the sources lists the commands.\n"),
    }
}

/// Replies with 200 for `ok` and `warn`, 503 for `fail`.
pub(crate) async fn health(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let health = app.node.health();
    let checks = health.checks.iter().map(|(name, status, text)| {
        ((*name).to_owned(), json!(Check { status: status_name(*status).to_owned(), output: text.clone() }))
    });
    let report = Health {
        status: status_name(health.status).to_owned(),
        verdict: Some(AnyVerdict::Known(app.node.monitor().verdict_with(&health))),
        node_id: app.node.log().name(),
        role: role_name(app.node.role()).to_owned(),
        uptime_seconds: app.node.uptime().as_secs(),
        version: name::VERSION.to_owned(),
        checks: Some(checks.collect()),
    };
    let mut response = json_reply(json!(report));
    if health.status == Status::Fail {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    Ok(response)
}

pub(crate) async fn stats(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    Ok(json_reply(stats_json(&app)))
}

/// LSNs are strings, as everywhere in JSON, because a double may not hold them.
pub(crate) fn stats_json(app: &App) -> Value {
    let (stats, settings) = (app.node.storage().reported_stats(), app.node.settings());
    let reads = stats.hits + stats.misses;
    let (acks, nodes) = app.node.replication().acks();
    let hit_ratio = if reads == 0 { 0.0 } else { stats.hits as f64 / reads as f64 };
    json!({
        "hits": stats.hits,
        "misses": stats.misses,
        "hit_ratio": hit_ratio,
        "items": stats.items,
        "bytes": stats.bytes,
        "max_items": stats.max_items,
        "max_bytes": stats.max_bytes,
        "evictions": stats.evictions,
        "expired": stats.expired,
        "policy": policy_name(app.node.eviction()),
        "uptime_seconds": app.node.uptime().as_secs(),
        "version": name::VERSION,
        // How many nodes have a write when it is confirmed; null without a replica set.
        "acks": app.node.is_member().then(|| format!("{acks}/{nodes}")),
        "fsync": settings.fsync,
        "term": stats.term,
        "appended_seq": stats.appended.to_string(),
        "written_seq": stats.written.to_string(),
        "durable_seq": stats.durable.to_string(),
        "unsynced_bytes": stats.unsynced_bytes,
        "syncs": stats.syncs,
        "log_bytes": stats.log_bytes,
        "checkpoints": stats.checkpoints,
        "last_checkpoint_seq": stats.last_checkpoint.map(|lsn| lsn.to_string()),
        "tombstone_bytes": stats.tombstone_bytes,
        "disk_full": stats.disk_full,
        "halted": stats.halted,
        "scrub": {
            "bytes_per_sec": settings.scrub_bytes_per_sec,
            "bytes": stats.scrub.bytes,
            "finished_at": stats.scrub.finished_at.map(|at| at.0),
            "damaged": stats.scrub.damaged,
            "repaired": stats.scrub.repaired,
            "last_damage": stats.scrub.last_damage,
        },
        "compression": compression_json(&stats.compression, settings, app.node.storage().compress_min_gain()),
    })
}

/// The settings and the results of compression.
pub(crate) fn compression_json(stats: &CompressionStats, settings: &Settings, min_gain: u8) -> Value {
    let of = |codec: CodecStats| {
        json!({
            "values": codec.values,
            "raw_bytes": codec.raw_bytes,
            "stored_bytes": codec.stored_bytes,
            "ratio": codec.ratio(),
        })
    };
    let codec = settings.compress;
    json!({
        "codec": codec.map_or("none", Codec::as_str),
        "level": codec.map(|codec| settings.compress_level.unwrap_or(codec.level_default())),
        "threshold_bytes": settings.compress_threshold,
        "min_gain_percent": min_gain,
        "zstd": of(stats.zstd),
        "gzip": of(stats.gzip),
        "left_raw": stats.left_raw,
    })
}
