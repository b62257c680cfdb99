//! The list. A new metric is a row here; `BLESS=1 cargo test -p emberkeep --lib _md` then adds it to `docs/metrics.md`.
//!
//! Names follow the rules of Prometheus: base units, the unit last, counters end in `_total`.

use std::sync::atomic::{AtomicU64, Ordering};

use super::sample::{Kind, Metric, Value};
use crate::{
    name,
    node::{Eviction, Limit, limit_name, policy_name, role_name},
    system,
};

macro_rules! metrics {
    ($($kind:ident $name:literal [$($label:literal)*] $help:literal, |$from:ident, $out:ident| $read:expr;)*) => {
        /// All metrics.
        pub(crate) static METRICS: &[Metric] = &[$(Metric {
            name: $name,
            kind: Kind::$kind,
            labels: &[$($label),*],
            help: $help,
            read: |$from, $out| $read,
        }),*];
    };
}

// kind name [labels] help, how it is read
metrics! {
    Gauge "build_info" ["version"] "Always 1; the label says which version runs.", |_from, out| out.with([name::VERSION], true);
    Gauge "role" ["role"] "Always 1; the label says whether this node is a primary or a replica.", |from, out| out.with([role_name(from.node.log().role())], true);

    Gauge "wal_halted" [] "1 if a write or sync of the log has failed: no more writes are taken until a restart.", |from, out| out.put(from.stats.halted.is_some());
    Gauge "disk_full" [] "1 if writes are refused because the disk has no room for the log and the next snapshot.", |from, out| out.put(from.stats.disk_full);
    Gauge "wal_unsynced_bytes" [] "Bytes of the log that are written and not yet synced: a power cut can lose them.", |from, out| out.put(from.stats.unsynced_bytes);
    Counter "wal_append_bytes_total" [] "Bytes appended to the log.", |from, out| out.put(from.stats.log_bytes);
    Histogram "wal_fsync_duration_seconds" [] "Duration of a sync of the log, and in a replica set of the Raft log.", |from, out| out.put(Value::Times(from.node.sync_times()));
    Histogram "wal_group_commit_size" [] "Frames of the log per group commit. One write of a client is one frame.", |from, out| out.put(Value::Sizes(from.node.group_sizes()));
    Histogram "acknowledgement_duration_seconds" [] "Time that a connection waited until its replies were as durable as promised. Connections that waited together count with the time of the first.", |from, out| out.put(Value::Times(from.node.traffic().acknowledgements.read()));
    Gauge "recovery_replay_bytes" [] "Bytes of snapshot and log that a restart would read.", |from, out| out.put(from.node.restart().bytes());
    Counter "snapshots_total" [] "Snapshots taken.", |from, out| out.put(from.stats.checkpoints);
    Gauge "snapshot_last_success_timestamp_seconds" [] "Time of the last snapshot, in seconds since 1970.", |from, out| if let Some(at) = from.stats.last_checkpoint_at { out.put(at.0 as f64 / 1000.0) };
    Counter "snapshot_failures_total" [] "Snapshots that have failed.", |from, out| out.put(from.node.engine().checkpoint_failures());
    Gauge "snapshot_last_failed" [] "1 if the last snapshot has failed. `/health` says why.", |from, out| out.put(from.node.engine().checkpoint_failure().is_some());
    Gauge "backup_last_success_timestamp_seconds" [] "The moment that the last complete backup holds, in seconds since 1970. It survives restarts.", |from, out| if let Some(at) = from.node.monitor().last_backup() { out.put(at.0 as f64 / 1000.0) };
    Gauge "tls_certificate_expiry_timestamp_seconds" [] "When the certificate of this server expires, in seconds since 1970.", |from, out| if let Some(at) = from.node.monitor().certificate_expiry() { out.put(at) };
    Counter "scrub_damaged_total" [] "Damaged places that scrubbing has found.", |from, out| out.put(from.stats.scrub.damaged);
    Counter "scrub_repaired_total" [] "Damaged places that scrubbing has repaired.", |from, out| out.put(from.stats.scrub.repaired);

    Counter "keyspace_hits_total" [] "Reads that found their key.", |from, out| out.put(from.stats.hits);
    Counter "keyspace_misses_total" [] "Reads that did not find their key.", |from, out| out.put(from.stats.misses);
    Gauge "predicted_hit_ratio" ["memory_factor"] "The hit ratio that the primary would have with 0.5, 1, 2 and 4 times its memory. Absent with too little traffic.", |from, out| {
        from.node.topology().predicted_hit_ratios().into_iter().flatten().for_each(|(factor, ratio)| out.with([&factor.to_string()], ratio));
    };
    Gauge "hottest_key_ratio" [] "Share of the reads that go to the most-read key, which `/v1/hotkeys` names.", |from, out| out.put(from.node.hot_keys().0.first().map_or(0.0, |hottest| hottest.share));
    Gauge "items" [] "Entries, including expired ones that are not removed yet.", |from, out| out.put(from.stats.items);
    Gauge "items_limit" [] "Maximum number of entries, if there is one.", |from, out| if let Some(limit) = from.stats.max_items { out.put(limit) };
    Gauge "memory_bytes" ["kind"] "Memory by use: entries with their overhead, tombstones of removed entries, and buffers of the log.", |from, out| {
        out.with(["entries"], from.stats.bytes.saturating_sub(from.stats.tombstone_bytes));
        out.with(["tombstones"], from.stats.tombstone_bytes);
        out.with(["log_buffers"], from.stats.log_buffer_bytes);
    };
    Gauge "memory_limit_bytes" [] "Memory limit for entries, if there is one.", |from, out| if let Some(limit) = from.stats.max_bytes { out.put(limit) };
    Gauge "memory_unevictable_bytes" [] "Memory of the entries that the eviction policy keeps. When it reaches the limit, writes are refused.", |from, out| out.put(from.node.monitor().unevictable_bytes(&from.stats));
    Gauge "tier_resident_bytes" [] "With a tier: bytes of the entries in memory.", |from, out| if let Some(tier) = &from.tier { out.put(tier.resident_bytes) };
    Gauge "tier_resident_limit_bytes" [] "With a tier: `--max-resident`.", |from, out| if let Some(tier) = &from.tier { out.put(tier.max_resident) };
    Gauge "tier_unspillable_bytes" [] "With a tier: the resident bytes that cannot spill.", |from, out| if let Some(tier) = &from.tier { out.put(tier.unspillable_bytes) };
    Gauge "tier_unspillable_limit_bytes" [] "With a tier: above this many of those, writes evict or are refused.", |from, out| if let Some(tier) = &from.tier { out.put(tier.unspillable_max) };
    Gauge "tier_cold_bytes" [] "With a tier: bytes of the values in it.", |from, out| if let Some(tier) = &from.tier { out.put(tier.cold_bytes) };
    Gauge "tier_file_bytes" [] "With a tier: the disk space of its file.", |from, out| if let Some(tier) = &from.tier { out.put(tier.file_bytes) };
    Gauge "tier_failing" [] "With a tier: 1 if its disk is full, hangs or refuses writes.", |from, out| if let Some(tier) = &from.tier { out.put(tier.problem.is_some()) };
    Counter "tier_written_bytes_total" [] "With a tier: bytes written to it.", |from, out| if let Some(tier) = &from.tier { out.put(tier.written_bytes) };
    Histogram "tier_read_duration_seconds" [] "With a tier: duration of the read of a cold value, also for a snapshot, including its wait for a thread.", |from, out| if let Some(tier) = &from.tier { out.put(Value::Times(tier.read_times.clone())) };
    Counter "evictions_total" ["policy" "reason"] "Entries removed to make room, by eviction policy and by the limit that was reached: bytes, items, or start if the data did not fit when it was loaded.", |from, out| {
        let policies = Eviction::ALL.into_iter().chain([Eviction::Custom]);
        for (policy, limit) in policies.flat_map(|policy| Limit::ALL.map(|limit| (policy, limit))) {
            let count = from.node.evictions(policy, limit);
            // The current policy is reported from the start, so that its first eviction is visible as a change.
            if count > 0 || policy == from.node.storage().eviction() {
                out.with([policy_name(policy), limit_name(limit)], count);
            }
        }
    };
    Counter "expired_total" [] "Entries removed because their lifetime was over.", |from, out| out.put(from.stats.expired);
    Counter "compression_input_bytes_total" ["codec"] "Bytes of compressed values before their compression.", |from, out| {
        out.with(["zstd"], from.stats.compression.zstd.raw_bytes);
        out.with(["gzip"], from.stats.compression.gzip.raw_bytes);
    };
    Counter "compression_output_bytes_total" ["codec"] "Bytes of compressed values after their compression.", |from, out| {
        out.with(["zstd"], from.stats.compression.zstd.stored_bytes);
        out.with(["gzip"], from.stats.compression.gzip.stored_bytes);
    };

    Gauge "replication_lag_records" ["peer"] "Frames of the log that a connected replica does not have yet, by its address.", |from, out| {
        from.node.log().replicas().iter().for_each(|replica| out.with([&replica.at.http.to_string()], replica.behind_frames));
    };
    Gauge "replication_lag_bytes" ["peer"] "Approximate size of these frames.", |from, out| {
        from.node.log().replicas().iter().for_each(|replica| out.with([&replica.at.http.to_string()], replica.behind_bytes));
    };
    Gauge "replication_lag_seconds" ["peer"] "Time since a connected replica last had all frames. If it has not caught up since it connected, the uptime of this node.", |from, out| {
        for replica in from.node.log().replicas() {
            let behind = replica.behind.unwrap_or_else(|| from.node.uptime());
            out.with([&replica.at.http.to_string()], behind.as_secs_f64());
        }
    };
    Gauge "verdict_available" ["operation"] "1 if the operation, `read` or `write`, works for every key of the cluster.", |from, out| {
        out.with(["read"], u64::from(from.verdict.reads));
        out.with(["write"], u64::from(from.verdict.writes));
    };
    Gauge "verdict_level" [] "The verdict of `/health`: 0 is `ok`, 1 `note`, 2 `warn` and 3 `bad`.", |from, out| out.put(from.verdict.level as u64);
    Gauge "verdict_guarantee" ["guarantee"] "1 for the weakest guarantee that an acknowledged write has in any set.", |from, out| out.with([&from.verdict.guarantee.name()], 1_u64);
    Gauge "verdict_survives_failures" [] "How many more nodes may fail before some key cannot be written.", |from, out| out.put(from.verdict.survives_failures as u64);
    Gauge "operation_done_bytes" ["kind" "description"] "For each long operation that this node drives: the bytes that its current attempt has transferred.", |from, out| out.of_operations(from, |running| Some(running.bytes_done));
    Gauge "operation_left_bytes" ["kind" "description"] "An estimate of the bytes that the operation has left, if there is one.", |from, out| out.of_operations(from, |running| running.bytes_left);
    Gauge "operation_idle_seconds" ["kind" "description"] "The time since the last progress of the operation.", |from, out| out.of_operations(from, |running| Some(running.idle_ms as f64 / 1e3));
    Gauge "operation_stalled" ["kind" "description"] "1 if the operation has made no progress, or has had an obstacle, for ten seconds.", |from, out| out.of_operations(from, |running| Some(running.stalled));
    Gauge "replica_set_nodes" ["state"] "In a replica set: the nodes that answer its primary, those that do not, and those that answer but cannot do their part.", |from, out| {
        let set = from.node.log().replica_set();
        if from.node.log().is_member() {
            let broken = from.node.log().set_view().broken.len();
            out.with(["answering"], set.members.len().saturating_sub(set.silent.len() + broken) as u64);
            out.with(["broken"], broken as u64);
            out.with(["silent"], set.silent.len() as u64);
        }
    };
    Gauge "cluster_wanted_nodes" [] "The nodes that the platform should run. It covers all nodes that own slots. Take the maximum of all nodes.", |from, out| {
        if let Some(nodes) = from.node.topology().wanted_nodes() { out.put(nodes as u64) }
    };
    Gauge "zone_lag_seconds" ["zone"] "With zones: the age of the oldest write that no member of this set in a zone has. It keeps growing while the link is down.", |from, out| {
        from.node.log().set_view().state.zones.lags().for_each(|(zone, (ms, _))| out.with([zone], ms as f64 / 1e3));
    };
    Gauge "zone_lag_bytes" ["zone"] "Approximate size of the writes that the zone lacks.", |from, out| {
        from.node.log().set_view().state.zones.lags().for_each(|(zone, (_, bytes))| out.with([zone], bytes));
    };
    Gauge "replica_set_has_primary" [] "In a replica set: 1 if this node knows or is the primary. At 0 this node takes no writes.", |from, out| {
        if from.node.log().is_member() { out.put(u64::from(from.node.log().replica_set().primary.is_some())) }
    };
    Gauge "replica_set_writable" [] "In a replica set: 1 if writes can commit. At 0 `/health` says why they cannot.", |from, out| {
        if from.node.log().is_member() { out.put(u64::from(from.node.log().set_view().trouble.is_none())) }
    };
    Gauge "replica_set_disk_delay_seconds" [] "In a replica set: how long the disk of this node takes for a write that a commit needs, or has taken so far.", |from, out| {
        if from.node.log().is_member() { out.put(from.node.log().set_view().disk_delay.as_secs_f64()) }
    };
    Gauge "replica_staleness_seconds" [] "On a replica: how old its data can be.", |from, out| if let Some(staleness) = from.node.log().staleness() { out.put(staleness.as_secs_f64()) };

    Gauge "connections" ["proto"] "Open connections of clients.", |from, out| {
        let traffic = from.node.traffic();
        if let Some(http) = traffic.http() { out.with(["http"], http.connected()) }
        if let Some(redis) = traffic.redis() { out.with(["redis"], load(&redis.connected)) }
    };
    Counter "http_requests_total" ["method" "route" "status"] "Requests over HTTP, by endpoint and class of status. Requests without an endpoint are `other`.", |from, out| {
        for request in &from.requests {
            let endpoint = request.endpoint;
            request.statuses.iter().for_each(|(class, count)| out.with([endpoint.method, endpoint.path, class], *count));
        }
    };
    Counter "http_errors_total" ["method" "route" "code"] "Errors over HTTP, by endpoint and by the code in the body of the reply.", |from, out| {
        for request in &from.requests {
            let endpoint = request.endpoint;
            request.errors.iter().for_each(|(code, count)| out.with([endpoint.method, endpoint.path, code.as_str()], *count));
        }
    };
    Histogram "http_request_duration_seconds" ["method" "route"] "Time from the headers of a request to those of its reply, including the wait until a write is durable.", |from, out| {
        from.requests.iter().for_each(|request| out.with([request.endpoint.method, request.endpoint.path], Value::Times(request.times.clone())));
    };
    Counter "commands_total" ["cmd"] "Commands of the Redis port. A command inside MULTI counts when it is queued.", |from, out| {
        from.commands.iter().for_each(|command| out.with([command.name], command.calls));
    };
    Counter "command_errors_total" ["cmd"] "Commands of the Redis port that were answered with an error. Errors of commands inside MULTI count in redis_errors_total only.", |from, out| {
        from.commands.iter().for_each(|command| out.with([command.name], command.errors));
    };
    Histogram "command_duration_seconds" ["cmd"] "Run time of a command, without the wait until a write is durable. Short commands of one pipeline are timed together, and each counts with an equal share. Commands that block, such as WAIT and SAVE, are not timed.", |from, out| {
        let timed = from.commands.iter().filter(|command| command.times.count() > 0);
        timed.for_each(|command| out.with([command.name], Value::Times(command.times.clone())));
    };
    Counter "redis_errors_total" [] "All error replies of the Redis port.", |from, out| if let Some(redis) = from.node.traffic().redis() { out.put(load(&redis.errors)) };
    Counter "redis_rejected_connections_total" [] "Connections to the Redis port that were closed because there were too many.", |from, out| if let Some(redis) = from.node.traffic().redis() { out.put(load(&redis.refused)) };
    Counter "redis_received_bytes_total" [] "Bytes received on the Redis port.", |from, out| if let Some(redis) = from.node.traffic().redis() { out.put(load(&redis.read_bytes)) };
    Counter "redis_sent_bytes_total" [] "Bytes sent on the Redis port.", |from, out| if let Some(redis) = from.node.traffic().redis() { out.put(load(&redis.written_bytes)) };

    Counter "process_cpu_seconds_total" [] "CPU time of the process, in user mode and in the kernel.", |_from, out| if let Some((user, system)) = system::cpu_seconds() { out.put(user + system) };
    Gauge "process_resident_memory_bytes" [] "Resident memory of the process.", |_from, out| if let Some(resident) = system::resident() { out.put(resident.total) };
    Gauge "process_threads" [] "Threads of the process.", |_from, out| if let Some(threads) = system::threads() { out.put(threads) };
    Gauge "process_open_fds" [] "Open files and sockets of the process.", |_from, out| if let Some((open, _)) = system::open_files() { out.put(open) };
    Gauge "process_max_fds" [] "Maximum number of open files and sockets of the process.", |_from, out| if let Some((_, limit)) = system::open_files() { out.put(limit) };
    Gauge "process_start_time_seconds" [] "Time at which the process was started, in seconds since 1970.", |_from, out| if let Some(at) = system::started_at() { out.put(at) };
}

fn load(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl Metric {
    /// The name that users see. `process_` metrics have the names that Prometheus clients share, without our prefix.
    pub(crate) fn full_name(&self) -> String {
        let prefix = if self.name.starts_with("process_") { "" } else { name::METRICS };
        format!("{prefix}{}", self.name)
    }
}
