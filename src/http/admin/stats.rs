//! `GET /v1/stats`: the fields of `/stats` in groups, and the use of memory.
//!
//! The lines of `memory` add up to the resident memory of the process. `unaccounted_bytes` is the rest: connections, stacks, and
//! the buffers of a snapshot that is being taken.

use axum::{
    extract::{Request, State},
    response::Response,
};
use serde_json::{Map, Value, json};

use super::{replication, status::stats_json};
use crate::{
    http::{
        App, Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
    node::{access::Pass, recycled_bytes},
    system::{self, Allowed, Heap, Resident},
};

/// The fields of each group. All other fields belong to the group `server`.
const GROUPS: [(&str, &[&str]); 4] = [
    ("reads", &["hits", "misses", "hit_ratio"]),
    (
        "entries",
        &["items", "bytes", "tombstone_bytes", "max_items", "max_bytes", "policy", "evictions", "expired"],
    ),
    (
        "log",
        &[
            "fsync",
            "term",
            "appended_seq",
            "written_seq",
            "durable_seq",
            "unsynced_bytes",
            "syncs",
            "log_bytes",
            "disk_full",
            "halted",
        ],
    ),
    ("snapshots", &["checkpoints", "last_checkpoint_seq"]),
];

pub(crate) async fn stats(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let Value::Object(flat) = stats_json(&app) else { unreachable!("it is an object") };
    let mut groups = grouped(flat);
    let grant = request.extensions().get::<Pass>().map(Pass::grant);
    let databases =
        (0..crate::node::DATABASES).filter(|db| grant.is_none_or(|grant| grant.check_database(*db).is_ok()));
    groups["entries"]["databases"] =
        databases.map(|db| json!({ "db": db, "items": app.node.count(db).ok() })).collect();
    groups["server"]["run_id"] = app.node.run_id().into();
    groups["server"]["redis"] = app.node.names().resp.clone().into();
    let prefix = grant.map(|grant| String::from_utf8_lossy(&grant.prefix));
    groups["server"]["key_prefix"] = prefix.filter(|prefix| !prefix.is_empty()).into();
    groups.insert("memory".to_owned(), memory(&app));
    let prediction = match app.node.topology().predicted_hit_ratios() {
        Ok(curve) => {
            json!({ "curve": Value::from_iter(curve.map(|(factor, ratio)| json!({ "memory_factor": factor, "hit_ratio": ratio }))) })
        }
        Err(why) => json!({ "curve": [], "problem": why }),
    };
    groups.insert("prediction".to_owned(), prediction);
    if let Some(figures) = app.node.storage().tier_figures() {
        groups.insert("tier".to_owned(), figures.into_iter().collect());
    }
    groups.insert("replication".to_owned(), replication::report(&app.node));
    Ok(json_reply(Value::Object(groups)))
}

fn grouped(mut flat: Map<String, Value>) -> Map<String, Value> {
    let mut groups = Map::new();
    for (name, fields) in GROUPS {
        let taken = fields.iter().filter_map(|field| flat.shift_remove_entry(*field));
        groups.insert(name.to_owned(), Value::Object(taken.collect()));
    }
    groups.extend(["scrub", "compression"].into_iter().filter_map(|group| flat.shift_remove_entry(group)));
    groups.insert("server".to_owned(), Value::Object(flat));
    groups
}

fn memory(app: &App) -> Value {
    let stats = app.node.stats();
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
) -> Value {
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
    json!({
        "resident_bytes": resident.map(|resident| resident.total),
        "lines": {
            "entries_bytes": entries,
            "tombstones_bytes": tombstones,
            "log_buffers_bytes": log_buffers,
            "large_requests_bytes": large_requests,
            "decompressed_values_bytes": decompressed,
            "allocator_free_bytes": allocator_free + recycled,
            "program_and_mapped_files_bytes": resident.map(|resident| resident.files + resident.shared),
            "unaccounted_bytes": rest,
        },
        "allowed_bytes": allowed.map(|allowed| allowed.bytes),
        "allowed_by": allowed.map(|allowed| allowed.by.as_str()),
    })
}

#[cfg(test)]
mod tests {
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
            let value = report(&known, Some(resident), heap, None);
            assert_eq!((sum(&value), value["resident_bytes"].as_i64()), (1000, Some(1000)), "{value}");
        }
        let in_use = Some(Heap { in_use: 600, free: 90 });
        let value = report(&AccountedMemory::default(), Some(resident), in_use, None);
        assert_eq!(value["lines"]["allocator_free_bytes"], 90, "never more than is free: {value}");
        assert_eq!(
            report(&AccountedMemory::default(), None, None, None)["lines"]["unaccounted_bytes"],
            Value::Null
        );
    }

    #[test]
    fn every_field_is_in_one_group_also_one_that_nobody_has_thought_of() {
        let flat: Map<String, Value> = ["hits", "items", "term", "checkpoints", "new"]
            .map(|f| (f.to_owned(), json!(1)))
            .into_iter()
            .collect();
        let groups = grouped(flat);
        assert_eq!(groups["server"], json!({ "new": 1 }));
        assert_eq!(groups["entries"], json!({ "items": 1 }));
        assert_eq!(groups.values().map(|group| group.as_object().unwrap().len()).sum::<usize>(), 5);
    }
}
