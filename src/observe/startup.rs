//! The start-up block: the settings of this process and what they guarantee, printed before the first request.
//!
//! The last line is `listening on http://<address>`, or `https://`; programs that start the server wait for it.

use std::{fmt::Write, net::SocketAddr, time::Duration};

use emberkeep_storage::{
    Settings,
    internal::{Progress, RecoveryReport, Restart},
};

use crate::{
    name,
    node::{Fsync, Node},
    replies::marks::{AFTER_CLEAN_STOP, SNAPSHOT_LOADED},
    settings::{
        memory,
        units::{show_bytes, show_span},
    },
    system,
};

/// The block, with a line break at its end. Without an `address`, HTTP is off. `redis`: where the Redis protocol is served, or why it
/// is not. `memory_percent`: the memory limit if it is a share.
pub(crate) fn block(
    node: &Node,
    address: Option<SocketAddr>,
    is_encrypted: bool,
    redis: &str,
    (redis_threads, http_threads): (Option<usize>, Option<usize>),
    memory_percent: Option<u8>,
) -> String {
    let stats = node.storage().stats();
    let settings = &Settings {
        max_bytes: stats.max_bytes,
        max_items: stats.max_items,
        ..node.storage().settings().clone()
    };
    let allowed = system::allowed_memory();
    let mut out = format!("{} {}\n", name::PRODUCT, name::VERSION);
    let data = match settings.fsync {
        Fsync::Off => {
            format!(
                "in memory only; {} is not loaded and holds only exports",
                node.storage().data_dir().display()
            )
        }
        _ => node.storage().data_dir().display().to_string(),
    };
    line(&mut out, "data", &data);
    if let Some(upstream) = node.log().upstream() {
        let primary = upstream.primary;
        line(&mut out, "role", &format!("replica of {primary}: serves reads, and forwards writes to it"));
    }
    let durability = if node.log().is_member() { durability_of_set(node) } else { durability(settings) };
    line(&mut out, "durability", &durability);
    line(&mut out, "memory", &memory(settings, memory::origin(memory_percent, allowed)));
    if let Some(tier) = node.engine().tier() {
        line(
            &mut out,
            "tier",
            &format!(
                "at most {} of that is resident; other values spill to {}",
                show_bytes(tier.max_resident),
                tier.own_dir().display()
            ),
        );
        if let Some(kind @ ("tmpfs" | "ramfs")) = crate::system::host::file_system(&tier.dir).as_deref() {
            let text = format!("the tier is on {kind}, so it saves no memory: choose a --tier-dir on an SSD");
            line(&mut out, "warning", &text);
        }
        if tier.spills_all {
            line(&mut out, "warning", "EMBERKEEP_TEST_SPILL_ALL is set, so every read goes to the disk");
        } else if settings.max_bytes.is_some_and(|max| max <= tier.max_resident) {
            line(
                &mut out,
                "warning",
                "--max-memory limits all data, and is not above --max-resident: raise it to use the tier",
            );
        }
    }
    line(&mut out, "eviction", node.storage().policy().name());
    let never_evict = node.live().key_rules().never_evict_list();
    if !never_evict.is_empty() {
        line(&mut out, "never evict", &never_evict);
        if settings.max_age.or(settings.default_ttl).is_some() {
            line(
                &mut out,
                "warning",
                "--max-age and --default-ttl also make protected keys expire, such as counters",
            );
        }
    }
    line(&mut out, "compression", &compression(settings));
    if settings.fsync != Fsync::Off {
        line(&mut out, "recovery", &recovery(node.recovery()));
        line(&mut out, "restart", &restart(&node.restart()));
        // A new copy has not learnt the version of its source yet.
        if !node.recovery().created {
            line(&mut out, "format", &crate::node::upgrade::describe_format(node.config().format_version()));
        }
    }
    let warning =
        if node.storage().is_member_without_disk() { memory::warning_without_disks } else { memory::warning };
    let out_of_reach = match node.engine().tier() {
        Some(tier) => warning(Some(tier.max_resident), allowed)
            .map(|text| text.replace("--max-memory", "--max-resident")),
        None => warning(settings.max_bytes, allowed),
    };
    for warning in node.recovery().warnings.iter().chain(&out_of_reach) {
        line(&mut out, "warning", warning);
    }
    line(&mut out, "ready", "yes");
    // Near the end, where it is read: if another server has the port, clients reach that one.
    line(&mut out, "redis", redis);
    let threads = [(redis_threads, "the Redis protocol"), (http_threads, "HTTP and gRPC")];
    let threads: Vec<_> =
        threads.iter().filter_map(|(count, port)| Some(format!("{} for {port}", (*count)?))).collect();
    if !threads.is_empty() {
        line(&mut out, "threads", &threads.join(", "));
    }
    let access = match (node.access().requires_key(), node.access().has_keys()) {
        (false, _) => "clients need no key",
        (true, false) if !node.access().has_closing_key() => {
            "the Redis port has users; HTTP and gRPC are closed until there is an API key (--admin-key-file)"
        }
        (true, true) => "clients need a key",
        (true, false) => {
            "clients need a key, but none exists, because this data had an operator's key: start with \
             --admin-key-file, or with --insecure-no-auth"
        }
    };
    line(&mut out, "access", access);
    let scheme = if is_encrypted { "https" } else { "http" };
    match address {
        Some(address) => {
            let host = if address.ip().is_unspecified() {
                format!("localhost:{}", address.port())
            } else {
                address.to_string()
            };
            line(&mut out, "dashboard", &format!("{scheme}://{host}/ui"));
            writeln!(out, "listening on {scheme}://{address}").expect("writing to a string does not fail")
        }
        None => line(&mut out, "http", "off; --http-port 8080 turns on the dashboard, metrics and backups"),
    }
    out
}

/// The progress of the recovery, `elapsed` after its start.
pub(crate) fn progress(progress: &Progress, elapsed: Duration) -> String {
    match *progress {
        Progress::Snapshot { done, total } => format!("snapshot, {done} of {total} files"),
        Progress::Log { done, total } => {
            let ms = elapsed.as_millis().max(1) as u64;
            let rate = (done.saturating_mul(1000) / ms).max(1);
            let left = Duration::from_secs(total.saturating_sub(done) / rate);
            format!(
                "log, {} of {}, {} a second, about {} left",
                show_bytes(done),
                show_bytes(total),
                show_bytes(rate),
                show_span(left)
            )
        }
    }
}

fn line(out: &mut String, name: &str, text: &str) {
    writeln!(out, "  {name:<11} {text}").expect("writing to a string does not fail");
}

/// The guarantee of a replica set.
fn durability_of_set(node: &Node) -> String {
    let usual = match node.storage().is_memory_only() {
        true => "none: a write is acknowledged when a majority has it in memory; nothing is kept on the disk",
        false => {
            "always: a write is acknowledged when a majority has it on disk; no kill, power cut or failover loses such a write"
        }
    };
    match node.log().replication().leader_lease().allows_one() {
        true => format!(
            "{usual}. A write at the level ONE waits only for the primary, and a failover can lose it"
        ),
        false => usual.to_owned(),
    }
}

/// The durability mode and its guarantee.
fn durability(settings: &Settings) -> String {
    match settings.fsync {
        Fsync::Always => {
            "always: a write is acknowledged after it is on the disk; neither a kill nor a power cut loses \
                          an acknowledged write"
                .to_owned()
        }
        Fsync::Interval => format!(
            "interval ({}): a write is acknowledged when the operating system has it; a kill loses nothing, a power cut \
             loses at most the writes acknowledged in the last {}",
            show_span(settings.fsync_interval),
            show_span(2 * settings.fsync_interval)
        ),
        Fsync::Off => "none: nothing is kept on the disk, and nothing survives this process".to_owned(),
        Fsync::Never => {
            "never: a write is acknowledged when the operating system has it; a kill loses nothing, a power \
                         cut loses what the system had not written yet"
                .to_owned()
        }
    }
}

fn memory(settings: &Settings, origin: Option<String>) -> String {
    let bytes = match (settings.max_bytes.map(show_bytes), origin) {
        (Some(max), Some(origin)) => format!("at most {max}, {origin}"),
        (Some(max), None) => format!("at most {max}"),
        (None, _) => "no limit in bytes".to_owned(),
    };
    match settings.max_items {
        Some(max) => format!("{bytes}, at most {max} items"),
        None => bytes,
    }
}

fn compression(settings: &Settings) -> String {
    match settings.compress {
        Some(codec) => format!(
            "{} level {}, values from {} on",
            codec.as_str(),
            settings.compress_level.unwrap_or(codec.level_default()),
            show_bytes(settings.compress_threshold as u64)
        ),
        None => "none".to_owned(),
    }
}

/// The result of the recovery.
fn recovery(report: &RecoveryReport) -> String {
    if report.created {
        return "a new, empty data directory".to_owned();
    }
    let stop = if report.clean { AFTER_CLEAN_STOP } else { "items after an unclean stop" };
    let mut out = format!("{} {stop}, in {}", report.items, took(report.took));
    if let Some(lsn) = report.snapshot {
        write!(out, "{SNAPSHOT_LOADED}{lsn} with {} entries", report.snapshot_entries)
            .expect("strings do not fail");
    }
    write!(out, "; replayed {} records, {}", report.replayed_frames, show_bytes(report.replayed_bytes))
        .expect("strings do not fail");
    if report.torn_bytes > 0 {
        write!(out, "; cut {} of unfinished writes that were never durable", show_bytes(report.torn_bytes))
            .expect("strings do not fail");
    }
    if let Some(copy) = &report.lost_copy {
        write!(out, ", a copy is kept in {}", copy.display()).expect("strings do not fail");
    }
    if report.clock_ahead > Duration::from_secs(1) {
        write!(out, "; the log is {} ahead of the system clock", show_span(report.clock_ahead))
            .expect("strings do not fail");
    }
    out
}

/// What the next start would cost if this process ended now.
fn restart(restart: &Restart) -> String {
    let rate = if restart.measured { "at the rate of this start" } else { "at 100 MiB a second" };
    format!("it would now read {} in {}, {rate}", show_bytes(restart.bytes()), took(restart.took))
}

fn took(span: Duration) -> String {
    if span < Duration::from_millis(1) { "less than 1 ms".to_owned() } else { show_span(span) }
}
