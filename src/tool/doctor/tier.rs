//! The checks of a server with a tier.

use std::{os::unix::fs::MetadataExt, path::Path};

use emberkeep_storage::internal::{
    TierSettings,
    clock::SystemClock,
    vfs::{Vfs, os::OsVfs},
};

use super::{
    Check, Facts, Verdict, bytes_in,
    judge::{check, judge, memory},
    probe,
};
use crate::{settings::units::show_bytes, system::host};

/// Judges the facts, and examines the disk of the tier.
pub(crate) fn judge_with_tier(facts: &Facts, tier: &TierSettings) -> Vec<Check> {
    let replace = |check: Check| match check.name {
        "memory" => vec![disk(facts, tier), memory(facts.allowed, Some(tier.max_resident), "--max-resident")],
        _ => vec![check],
    };
    judge(facts).into_iter().flat_map(replace).collect()
}

fn disk(facts: &Facts, tier: &TierSettings) -> Check {
    let dir = tier.dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    if let Err(why) = probe::measure(&OsVfs, &SystemClock, dir) {
        let remedy =
            "free some space there, give the user of the server write access, or choose another --tier-dir";
        return check("tier", Verdict::Fail, format!("cannot write to {}: {why}", dir.display()), remedy);
    }
    if let Some(kind @ ("tmpfs" | "ramfs")) = host::file_system(dir).as_deref() {
        return check(
            "tier",
            Verdict::Warn,
            format!("{kind}: it is in memory, so it saves none"),
            "choose a --tier-dir on an SSD",
        );
    }
    let device = |dir: &Path| dir.metadata().ok().map(|metadata| metadata.dev());
    let own_bytes = if tier.dir == facts.dir { 0 } else { bytes_in(&tier.own_dir()) };
    let (space, beside, users) = match device(dir) == device(&facts.dir) {
        true => (facts.space, facts.space_needed.unwrap_or(0), "the tier, the log and two snapshots"),
        false => (OsVfs.free_space(dir).ok(), 0, "the tier"),
    };
    let Some(space) = space.map(|space| space + own_bytes) else {
        return check("tier", Verdict::Ok, "the system does not report its space", "");
    };
    let has = format!("{} in {}", show_bytes(space), dir.display());
    // Compaction keeps the file below twice its values.
    match facts.max_memory.map(|max| max.saturating_mul(2).saturating_add(beside)) {
        None => check("tier", Verdict::Warn, format!("{has}; the data has no limit"), "set --max-memory"),
        Some(needed) if space < needed => check(
            "tier",
            Verdict::Warn,
            format!("{has}; {users} of a full cache can take {}", show_bytes(needed)),
            "free some space, lower --max-memory, or choose another --tier-dir",
        ),
        Some(_) => check("tier", Verdict::Ok, has, ""),
    }
}
