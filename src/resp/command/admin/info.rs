//! The text of `INFO`, with the fields of Redis that clients read.

use std::{
    fmt::Write,
    sync::{Arc, atomic::Ordering},
};

use super::{
    cluster::seen,
    config::append_fsync,
    link::{LinkReport, is_loading, redis_address},
};
use crate::{
    databases::DATABASES,
    metrics, name,
    node::{Fsync, Role, policy_name, replication::show_id},
    resp::{client::Client, sentinel_port, shared::Shared, wire::request::Args},
    system,
};

type Section = (&'static str, fn(&Shared, &mut String));

const SECTIONS: [Section; 10] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Errorstats", error_stats),
    ("Cluster", cluster),
    ("Keyspace", keyspace),
];

const OF_SENTINEL: [Section; 3] =
    [("Server", server), ("Clients", clients), ("Sentinel", sentinel_port::info)];

/// Also part of `INFO all`.
const COMMANDS: Section = ("Commandstats", command_stats);
const LATENCIES: Section = ("Latencystats", latency_stats);
/// Only part of the reply if the client names it: it repeats most other sections.
const METRICS: Section = ("Metrics", |shared, out| out.push_str(&metrics::info(&shared.node)));

/// The sections that a command names, in lower case.
pub(crate) fn sections(args: Args<'_>) -> Vec<String> {
    args.from(1).iter().map(|word| String::from_utf8_lossy(word).to_lowercase()).collect()
}

/// The sections named in `asked`, in lower case. The default sections if it is empty.
pub(crate) fn text(shared: &Shared, asked: &[String]) -> String {
    let has = |words: &[&str]| asked.iter().any(|word| words.contains(&&**word));
    let (all, usual) = (has(&["all", "everything"]), asked.is_empty() || has(&["default"]));
    let sections: Vec<_> = match shared.is_sentinel {
        true => OF_SENTINEL.map(|section| (all || usual, section)).into(),
        false => SECTIONS
            .map(|section| (all || usual, section))
            .into_iter()
            .chain([(all, COMMANDS), (all, LATENCIES), (false, METRICS)])
            .collect(),
    };
    let mut out = String::new();
    for (is_asked, (title, write)) in sections {
        if is_asked || asked.iter().any(|word| word.eq_ignore_ascii_case(title)) {
            if !out.is_empty() {
                out.push_str("\r\n");
            }
            write!(out, "# {title}\r\n").expect("writing to a string does not fail");
            write(shared, &mut out);
        }
    }
    out
}

fn command_stats(shared: &Shared, out: &mut String) {
    for command in shared.counters.by_command.report() {
        let (calls, micros) = (command.calls, command.times.sum / 1000);
        let each = if calls == 0 { 0.0 } else { micros as f64 / calls as f64 };
        let rejected = shared.counters.by_command.rejected(command.name);
        let failed = command.errors.saturating_sub(rejected);
        let about = format!(
            "calls={calls},usec={micros},usec_per_call={each:.2},rejected_calls={rejected},failed_calls={failed}"
        );
        line(out, &format!("cmdstat_{}", command.name), about);
    }
}

/// Each percentile is the upper bound of a bucket.
fn latency_stats(shared: &Shared, out: &mut String) {
    for command in shared.counters.by_command.report() {
        if let [Some(p50), Some(p99), Some(p999)] =
            [0.5, 0.99, 0.999].map(|part| Some(command.times.quantile(part)? as f64 / 1000.0))
        {
            line(
                out,
                &format!("latency_percentiles_usec_{}", command.name),
                format_args!("p50={p50:.3},p99={p99:.3},p99.9={p999:.3}"),
            );
        }
    }
}

fn error_stats(shared: &Shared, out: &mut String) {
    for (code, count) in &shared.activity().errors {
        line(out, &format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

/// The time of the last snapshot in seconds since 1970. Without a snapshot the time of the start, since when every write is in
/// the log. For a server that writes a dump file, only that file counts.
pub(crate) fn last_save(shared: &Shared) -> u64 {
    let snapshot = || shared.node.storage().reported_stats().last_checkpoint_at.map(|at| at.0 / 1000);
    shared.dump_saves().map_or_else(snapshot, |saves| saves.ended_at).unwrap_or(shared.started_at)
}

fn line(out: &mut String, field: &str, value: impl std::fmt::Display) {
    write!(out, "{field}:{value}\r\n").expect("writing to a string does not fail");
}

fn server(shared: &Shared, out: &mut String) {
    let uptime = shared.node.uptime().as_secs();
    line(out, "redis_version", name::REDIS_VERSION);
    line(out, "server_name", name::PRODUCT);
    line(out, "emberkeep_version", name::VERSION);
    // A superseded node hides its map, but an export must know that a transaction still takes only one slot.
    let mode = match shared.node.topology().placement().or_else(|| seen(shared)) {
        _ if shared.is_sentinel => "sentinel",
        Some(_) => "cluster",
        None => "standalone",
    };
    line(out, "redis_mode", mode);
    line(out, "os", std::env::consts::OS);
    line(out, "arch_bits", usize::BITS);
    line(out, "process_id", std::process::id());
    line(out, "io_threads_active", u8::from(shared.settings.threads > 1));
    line(out, "run_id", shared.run_id());
    line(out, "tcp_port", shared.address.port());
    line(out, "emberkeep_http", &shared.node.log().names().http);
    line(out, "server_time_usec", shared.node.storage().now().0 * 1000);
    line(out, "uptime_in_seconds", uptime);
    line(out, "uptime_in_days", uptime / 86_400);
    line(out, "availability_zone", shared.node.topology().zone().map_or("", String::as_str));
}

fn clients(shared: &Shared, out: &mut String) {
    line(out, "connected_clients", shared.client_count());
    line(out, "maxclients", shared.settings.connections_max);
    line(out, "blocked_clients", shared.blocked.load(Ordering::Relaxed));
    let (paused, left) = shared.pause.state();
    line(out, "paused_actions", paused);
    line(out, "paused_timeout_milliseconds", left.as_millis());
    let (trackers, tracked) = shared.changes.tracking.counts();
    line(out, "tracking_clients", trackers);
    line(out, "tracking_total_keys", tracked);
    let (channels, patterns) = shared.hub.counts();
    let listens = |client: &&Arc<Client>| {
        let about = client.about();
        about.listens()
    };
    line(out, "pubsub_clients", shared.clients().iter().filter(listens).count());
    line(out, "pubsub_channels", channels);
    line(out, "pubsub_patterns", patterns);
}

fn memory(shared: &Shared, out: &mut String) {
    let stats = shared.node.storage().stats();
    line(out, "used_memory", stats.bytes);
    line(out, "used_memory_human", format_args!("{:.2}M", stats.bytes as f64 / f64::from(1 << 20)));
    let (resident, peak) =
        (system::resident().map_or(0, |resident| resident.total), shared.activity().peak(stats.bytes));
    line(out, "used_memory_rss", resident);
    line(out, "used_memory_peak", peak);
    line(out, "used_memory_peak_human", format_args!("{:.2}M", peak as f64 / f64::from(1 << 20)));
    // Asking the allocator would walk its free lists.
    let allocated = stats.bytes + stats.log_buffer_bytes;
    line(out, "mem_fragmentation_ratio", format_args!("{:.2}", resident as f64 / allocated.max(1) as f64));
    line(out, "used_memory_dataset", stats.bytes);
    line(out, "total_system_memory", system::allowed_memory().map_or(0, |allowed| allowed.bytes));
    line(out, "emberkeep_unread_bytes", shared.node.traffic().unread.bytes());
    let (scripts, script_bytes) = shared.scripts.size();
    line(out, "number_of_cached_scripts", scripts);
    line(out, "used_memory_scripts_eval", script_bytes);
    line(out, "maxmemory", stats.max_bytes.unwrap_or(0));
    line(out, "maxmemory_policy", shared.node.storage().policy().redis_name());
    line(out, "emberkeep_eviction_policy", policy_name(shared.node.storage().eviction()));
    line(out, "emberkeep_eviction_scope", shared.node.storage().policy().scope_name());
    for (name, value) in shared.node.storage().tier_figures().into_iter().flatten() {
        line(out, &format!("emberkeep_tier_{name}"), value);
    }
}

fn persistence(shared: &Shared, out: &mut String) {
    let (stats, fsync) = (shared.node.storage().reported_stats(), shared.node.storage().settings().fsync);
    let logs = fsync != Fsync::Off;
    // A snapshot replaces the log, so `BGSAVE` and `BGREWRITEAOF` both start one.
    let saves = u8::from(shared.node.is_snapshot_running());
    let engine = shared.node.engine();
    let (has_failed, status) =
        (engine.checkpoint_failure().is_some(), |has_failed| if has_failed { "err" } else { "ok" });
    let dump = shared.dump_saves();
    line(out, "loading", u8::from(is_loading(&shared.node)));
    line(out, "async_loading", 0);
    // Writes are not counted, but monitors mostly compare this with 0.
    let has_changes = logs && engine.last_change().0 > stats.last_checkpoint.unwrap_or_default();
    line(
        out,
        "rdb_changes_since_last_save",
        u8::from(dump.map_or(has_changes, |dump| dump.lsn < Some(stats.appended))),
    );
    line(out, "rdb_bgsave_in_progress", dump.map_or(saves, |dump| u8::from(dump.running > 0)));
    line(out, "rdb_last_save_time", last_save(shared));
    line(out, "rdb_last_bgsave_status", status(dump.map_or(has_failed, |dump| dump.has_failed)));
    line(out, "aof_enabled", u8::from(logs));
    line(out, "aof_rewrite_in_progress", saves);
    line(out, "aof_last_bgrewrite_status", status(has_failed));
    line(out, "aof_last_write_status", if stats.halted.is_some() || stats.disk_full { "err" } else { "ok" });
    line(out, "emberkeep_appendfsync", append_fsync(&shared.node));
    line(out, "emberkeep_durability", fsync.as_str());
    line(out, "emberkeep_appended_seq", stats.appended.0);
    line(out, "emberkeep_durable_seq", stats.durable.0);
    line(out, "emberkeep_unsynced_bytes", stats.unsynced_bytes);
    line(out, "emberkeep_snapshots", stats.checkpoints);
    line(out, "emberkeep_replay_bytes", shared.node.restart().bytes());
    line(out, "emberkeep_scrub_last_time", stats.scrub.finished_at.map_or(0, |at| at.0 / 1000));
    line(out, "emberkeep_scrub_bytes", stats.scrub.bytes);
    line(out, "emberkeep_damaged_places", stats.scrub.damaged);
    line(out, "emberkeep_repaired_places", stats.scrub.repaired);
}

fn stats(shared: &Shared, out: &mut String) {
    let (stats, counters) = (shared.node.storage().reported_stats(), &shared.counters);
    let count = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
    line(out, "total_connections_received", count(&counters.connections));
    line(out, "total_commands_processed", count(&counters.commands));
    line(out, "total_net_input_bytes", count(&counters.read_bytes));
    line(out, "total_net_output_bytes", count(&counters.written_bytes));
    let [commands, input, output] = shared.activity().rates;
    line(out, "instantaneous_ops_per_sec", commands.round());
    line(out, "instantaneous_input_kbps", format_args!("{:.2}", input / 1024.0));
    line(out, "instantaneous_output_kbps", format_args!("{:.2}", output / 1024.0));
    line(out, "rejected_connections", count(&counters.refused));
    line(out, "total_error_replies", count(&counters.errors));
    line(out, "client_output_buffer_limit_disconnections", count(&counters.slow_readers));
    let names = ["expired_keys", "evicted_keys", "keyspace_hits", "keyspace_misses"];
    names.into_iter().zip(shared.key_counts(false)).for_each(|(name, count)| line(out, name, count));
    line(out, "emberkeep_syncs", stats.syncs);
    line(out, "emberkeep_unknown_scripts", count(&counters.unknown_scripts));
}

/// Exporters subtract offsets, so the offset of a replica is lower by the number of frames that it lacks.
fn replication(shared: &Shared, out: &mut String) {
    let (node, appended) = (&shared.node, shared.node.storage().stats().appended.0);
    let (role, replicas) = (node.log().role(), node.log().answering_replicas());
    line(out, "role", if role == Role::Primary { "master" } else { "slave" });
    if role == Role::Replica {
        out.push_str(&LinkReport::of(node).info());
        line(
            out,
            "emberkeep_staleness_ms",
            node.log().staleness().map_or(0, |staleness| staleness.as_millis()),
        );
    }
    line(out, "connected_slaves", replicas.len());
    for (number, replica) in replicas.iter().enumerate() {
        let ((host, port), lag) =
            (redis_address(&replica.at), replica.behind.unwrap_or_else(|| node.uptime()).as_secs());
        let offset = appended.saturating_sub(replica.behind_frames);
        let about = format!("ip={host},port={port},state=online,offset={offset},lag={lag}");
        line(out, &format!("slave{number}"), about);
    }
    line(out, "master_replid", shared.run_id());
    line(out, "master_repl_offset", appended);
    if let Ok(data_set) = node.engine().data_set() {
        line(out, "emberkeep_data_set", show_id(data_set.id));
    }
}

fn cpu(_: &Shared, out: &mut String) {
    if let Some((user, system)) = system::cpu_seconds() {
        line(out, "used_cpu_sys", format_args!("{system:.6}"));
        line(out, "used_cpu_user", format_args!("{user:.6}"));
    }
    if let Some((user, system)) = system::children_cpu_seconds() {
        line(out, "used_cpu_sys_children", format_args!("{system:.6}"));
        line(out, "used_cpu_user_children", format_args!("{user:.6}"));
    }
}

fn cluster(shared: &Shared, out: &mut String) {
    line(out, "cluster_enabled", u8::from(seen(shared).is_some()));
    // For tools that scan: these slots are served here, each since the change that brought it.
    if let Some(placement) = shared.node.topology().placement() {
        let serves = (shared.node.log().role() == Role::Primary || shared.node.topology().is_detached())
            && !shared.node.topology().is_fenced();
        let served = if serves && !placement.is_awaited() {
            shared.node.config().served_since()
        } else {
            Default::default()
        };
        line(out, "emberkeep_served_slots", served);
        // Its set has these, and hides the keys of so many of them.
        let own = placement.map.sets.get(&placement.own).map(|set| set.slots.clone()).unwrap_or_default();
        let served = if shared.node.topology().is_fenced() { 0 } else { placement.served().len() };
        line(out, "emberkeep_withheld_slots", own.len() - served);
        line(out, "emberkeep_own_slots", own);
    }
}

fn keyspace(shared: &Shared, out: &mut String) {
    for database in 0..DATABASES {
        let Ok(keys) = shared.node.count(database) else {
            // Without this line, an export would take the node for empty.
            return line(out, "emberkeep_loading", 1);
        };
        if keys > 0 {
            let expires = shared.node.count_timed(database).unwrap_or(0);
            // The average lifetime would need a scan of all entries.
            line(out, &format!("db{database}"), format_args!("keys={keys},expires={expires},avg_ttl=0"));
        }
    }
}
