//! `GET /v1/stats`: the fields of `/stats` in groups, and the use of memory.
//!
//! The lines of `memory` add up to the resident memory of the process. `unaccounted_bytes` is the rest: connections, stacks, and
//! the buffers of a snapshot that is being taken.

use std::collections::BTreeMap;

use axum::{
    extract::{Request, State},
    response::Response,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::{
    counters::{self, CompressionStats, FlatStats, ReadStats, ScrubStats, SnapshotStats},
    replication,
};
use crate::{
    databases::DATABASES,
    http::{
        App, Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
    node::{access::Pass, recycled_bytes},
    replies::node::Replication,
    system::{self, Allowed, Heap, Resident},
};

/// The counters of this node, in groups.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Stats {
    reads: ReadStats,
    entries: EntryStats,
    log: LogStats,
    snapshots: SnapshotStats,
    scrub: ScrubStats,
    compression: CompressionStats,
    server: ServerStats,
    memory: MemoryStats,
    prediction: Prediction,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "BTreeMap<String, u64>")]
    tier: Option<Map<String, Value>>,
    replication: Replication,
}

#[derive(Serialize, JsonSchema)]
struct EntryStats {
    items: u64,
    bytes: u64,
    tombstone_bytes: u64,
    max_items: Option<u64>,
    max_bytes: Option<u64>,
    policy: &'static str,
    evictions: u64,
    expired: u64,
    databases: Vec<DatabaseStats>,
}

#[derive(Serialize, JsonSchema)]
struct DatabaseStats {
    db: u16,
    items: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct LogStats {
    fsync: &'static str,
    term: u64,
    appended_seq: String,
    written_seq: String,
    durable_seq: String,
    unsynced_bytes: u64,
    syncs: u64,
    log_bytes: u64,
    disk_full: bool,
    halted: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct ServerStats {
    uptime_seconds: u64,
    version: &'static str,
    acks: Option<String>,
    run_id: String,
    redis: Option<String>,
    key_prefix: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct MemoryStats {
    resident_bytes: Option<u64>,
    #[schemars(with = "BTreeMap<String, Option<i64>>")]
    lines: MemoryLines,
    allowed_bytes: Option<u64>,
    allowed_by: Option<&'static str>,
}

#[derive(Serialize)]
struct MemoryLines {
    entries_bytes: u64,
    tombstones_bytes: u64,
    log_buffers_bytes: u64,
    large_requests_bytes: u64,
    decompressed_values_bytes: u64,
    allocator_free_bytes: u64,
    program_and_mapped_files_bytes: Option<u64>,
    unaccounted_bytes: Option<i64>,
}

#[derive(Serialize, JsonSchema)]
struct Prediction {
    curve: Vec<PredictedHits>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    problem: Option<&'static str>,
}

#[derive(Serialize, JsonSchema)]
struct PredictedHits {
    memory_factor: f64,
    hit_ratio: f64,
}

pub(crate) async fn stats(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    // Without `..`, a new counter does not compile until it has a group.
    let FlatStats {
        reads,
        items,
        bytes,
        max_items,
        max_bytes,
        evictions,
        expired,
        policy,
        uptime_seconds,
        version,
        acks,
        fsync,
        term,
        appended_seq,
        written_seq,
        durable_seq,
        unsynced_bytes,
        syncs,
        log_bytes,
        snapshots,
        tombstone_bytes,
        disk_full,
        halted,
        scrub,
        compression,
    } = counters::report(&app);
    let grant = request.extensions().get::<Pass>().map(Pass::grant);
    let databases = (0..DATABASES).filter(|db| grant.is_none_or(|grant| grant.check_database(*db).is_ok()));
    let databases = databases.map(|db| DatabaseStats { db, items: app.node.count(db).ok() }).collect();
    let prefix = grant.map(|grant| String::from_utf8_lossy(&grant.prefix).into_owned());
    let tier = app.node.storage().tier_figures();
    Ok(json_reply(Stats {
        reads,
        entries: EntryStats {
            items,
            bytes,
            tombstone_bytes,
            max_items,
            max_bytes,
            policy,
            evictions,
            expired,
            databases,
        },
        log: LogStats {
            fsync,
            term,
            appended_seq,
            written_seq,
            durable_seq,
            unsynced_bytes,
            syncs,
            log_bytes,
            disk_full,
            halted,
        },
        snapshots,
        scrub,
        compression,
        server: ServerStats {
            uptime_seconds,
            version,
            acks,
            run_id: app.node.run_id().to_owned(),
            redis: app.node.log().names().resp.clone(),
            key_prefix: prefix.filter(|prefix| !prefix.is_empty()),
        },
        memory: memory(&app),
        prediction: prediction(&app),
        tier: tier.map(|figures| {
            figures.into_iter().map(|(name, figure)| (name.to_owned(), figure.into())).collect()
        }),
        replication: replication::report(&app.node),
    }))
}

fn prediction(app: &App) -> Prediction {
    match app.node.topology().predicted_hit_ratios() {
        Ok(curve) => {
            let curve = curve.map(|(memory_factor, hit_ratio)| PredictedHits { memory_factor, hit_ratio });
            Prediction { curve: curve.collect(), problem: None }
        }
        Err(why) => Prediction { curve: Vec::new(), problem: Some(why) },
    }
}

fn memory(app: &App) -> MemoryStats {
    let stats = app.node.storage().stats();
    let known = AccountedMemory {
        // As charged: keys, values, slots, table, timers, and the data of the eviction policy.
        entries: app.node.storage().resident_bytes(&stats),
        tombstones: stats.tombstone_bytes,
        log_buffers: stats.log_buffer_bytes,
        large_requests: app.bodies.0.held_bytes(),
        decompressed: app.node.storage().inflated_bytes(),
        recycled: recycled_bytes(),
    };
    report(&known, system::resident(), system::heap(), system::allowed_memory())
}

/// Memory that the server accounts for, in bytes.
#[derive(Default)]
struct AccountedMemory {
    entries: u64,
    tombstones: u64,
    log_buffers: u64,
    large_requests: u64,
    decompressed: u64,
    /// Freed blocks, which the heap reports as in use.
    recycled: u64,
}

/// Values that the system does not report are null.
fn report(
    known: &AccountedMemory,
    resident: Option<Resident>,
    heap: Option<Heap>,
    allowed: Option<Allowed>,
) -> MemoryStats {
    let AccountedMemory { entries, tombstones, log_buffers, large_requests, decompressed, recycled } = *known;
    // Resident memory beyond the heap in use, but at most the free part of the heap.
    let allocator_free = match (resident, heap) {
        (Some(resident), Some(heap)) => resident.anonymous.saturating_sub(heap.in_use).min(heap.free),
        _ => 0,
    };
    let named =
        entries + tombstones + log_buffers + large_requests + decompressed + recycled + allocator_free;
    let rest = resident.map(|resident| {
        // Negative if charged memory was never touched, or is swapped out.
        resident.anonymous as i64 - named as i64
    });
    MemoryStats {
        resident_bytes: resident.map(|resident| resident.total),
        lines: MemoryLines {
            entries_bytes: entries,
            tombstones_bytes: tombstones,
            log_buffers_bytes: log_buffers,
            large_requests_bytes: large_requests,
            decompressed_values_bytes: decompressed,
            allocator_free_bytes: allocator_free + recycled,
            program_and_mapped_files_bytes: resident.map(|resident| resident.files + resident.shared),
            unaccounted_bytes: rest,
        },
        allowed_bytes: allowed.map(|allowed| allowed.bytes),
        allowed_by: allowed.map(|allowed| allowed.by.as_str()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_lines_of_memory_add_up_to_what_is_resident() {
        let resident = Resident { total: 1000, anonymous: 700, files: 250, shared: 50 };
        let sum = |value: &Value| {
            value["lines"].as_object().unwrap().values().map(|line| line.as_i64().unwrap()).sum::<i64>()
        };
        let heaps = [None, Some(Heap { in_use: 600, free: 90 }), Some(Heap { in_use: 900, free: 90 })];
        for (entries, heap) in
            [0, 400, 5000].into_iter().flat_map(|entries| heaps.map(|heap| (entries, heap)))
        {
            let known = AccountedMemory {
                entries,
                tombstones: 10,
                log_buffers: 20,
                large_requests: 30,
                decompressed: 40,
                recycled: 50,
            };
            let value = json!(report(&known, Some(resident), heap, None));
            assert_eq!((sum(&value), value["resident_bytes"].as_i64()), (1000, Some(1000)), "{value}");
        }
        let in_use = Some(Heap { in_use: 600, free: 90 });
        let value = json!(report(&AccountedMemory::default(), Some(resident), in_use, None));
        assert_eq!(value["lines"]["allocator_free_bytes"], 90, "never more than is free: {value}");
        assert_eq!(
            json!(report(&AccountedMemory::default(), None, None, None))["lines"]["unaccounted_bytes"],
            Value::Null
        );
    }
}
