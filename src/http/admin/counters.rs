//! `GET /stats`: the counters of this node in one list. LSNs are strings, as everywhere in JSON, because a double may not hold them.

use axum::{
    extract::{Request, State},
    response::Response,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    http::{
        App, Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
    name,
    node::{self, Codec, Settings, policy_name},
};

/// The counters of this node.
#[derive(Serialize, JsonSchema)]
pub(crate) struct FlatStats {
    #[serde(flatten)]
    pub reads: ReadStats,
    pub items: u64,
    pub bytes: u64,
    pub max_items: Option<u64>,
    pub max_bytes: Option<u64>,
    pub evictions: u64,
    pub expired: u64,
    pub policy: &'static str,
    pub uptime_seconds: u64,
    pub version: &'static str,
    /// How many nodes have a write when it is confirmed. It is null without a replica set.
    pub acks: Option<String>,
    pub fsync: &'static str,
    pub term: u64,
    pub appended_seq: String,
    pub written_seq: String,
    pub durable_seq: String,
    pub unsynced_bytes: u64,
    pub syncs: u64,
    pub log_bytes: u64,
    #[serde(flatten)]
    pub snapshots: SnapshotStats,
    pub tombstone_bytes: u64,
    pub disk_full: bool,
    pub halted: Option<String>,
    pub scrub: ScrubStats,
    pub compression: CompressionStats,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ReadStats {
    hits: u64,
    misses: u64,
    hit_ratio: f64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct SnapshotStats {
    checkpoints: u64,
    last_checkpoint_seq: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ScrubStats {
    bytes_per_sec: u64,
    bytes: u64,
    finished_at: Option<u64>,
    damaged: u64,
    repaired: u64,
    last_damage: Option<String>,
}

/// The settings and the results of compression.
#[derive(Serialize, JsonSchema)]
pub(crate) struct CompressionStats {
    codec: &'static str,
    level: Option<u32>,
    threshold_bytes: usize,
    min_gain_percent: u8,
    zstd: CodecStats,
    gzip: CodecStats,
    left_raw: u64,
}

#[derive(Serialize, JsonSchema)]
struct CodecStats {
    values: u64,
    raw_bytes: u64,
    stored_bytes: u64,
    ratio: Option<f64>,
}

pub(crate) async fn get(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    Ok(json_reply(report(&app)))
}

pub(super) fn report(app: &App) -> FlatStats {
    let (stats, settings) = (app.node.storage().reported_stats(), app.node.storage().settings());
    let reads = stats.hits + stats.misses;
    let (acks, nodes) = app.node.log().replication().acks();
    let hit_ratio = if reads == 0 { 0.0 } else { stats.hits as f64 / reads as f64 };
    FlatStats {
        reads: ReadStats { hits: stats.hits, misses: stats.misses, hit_ratio },
        items: stats.items,
        bytes: stats.bytes,
        max_items: stats.max_items,
        max_bytes: stats.max_bytes,
        evictions: stats.evictions,
        expired: stats.expired,
        policy: policy_name(app.node.storage().eviction()),
        uptime_seconds: app.node.uptime().as_secs(),
        version: name::VERSION,
        acks: app.node.log().is_member().then(|| format!("{acks}/{nodes}")),
        fsync: settings.fsync.as_str(),
        term: stats.term,
        appended_seq: stats.appended.to_string(),
        written_seq: stats.written.to_string(),
        durable_seq: stats.durable.to_string(),
        unsynced_bytes: stats.unsynced_bytes,
        syncs: stats.syncs,
        log_bytes: stats.log_bytes,
        snapshots: SnapshotStats {
            checkpoints: stats.checkpoints,
            last_checkpoint_seq: stats.last_checkpoint.map(|lsn| lsn.to_string()),
        },
        tombstone_bytes: stats.tombstone_bytes,
        disk_full: stats.disk_full,
        halted: stats.halted,
        scrub: ScrubStats {
            bytes_per_sec: settings.scrub_bytes_per_sec,
            bytes: stats.scrub.bytes,
            finished_at: stats.scrub.finished_at.map(|at| at.0),
            damaged: stats.scrub.damaged,
            repaired: stats.scrub.repaired,
            last_damage: stats.scrub.last_damage,
        },
        compression: compression(&stats.compression, settings, app.node.storage().compress_min_gain()),
    }
}

fn compression(stats: &node::CompressionStats, settings: &Settings, min_gain: u8) -> CompressionStats {
    let of = |codec: node::CodecStats| CodecStats {
        values: codec.values,
        raw_bytes: codec.raw_bytes,
        stored_bytes: codec.stored_bytes,
        ratio: codec.ratio(),
    };
    let codec = settings.compress;
    CompressionStats {
        codec: codec.map_or("none", Codec::as_str),
        level: codec.map(|codec| settings.compress_level.unwrap_or(codec.level_default())),
        threshold_bytes: settings.compress_threshold,
        min_gain_percent: min_gain,
        zstd: of(stats.zstd),
        gzip: of(stats.gzip),
        left_raw: stats.left_raw,
    }
}
