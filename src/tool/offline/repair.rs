//! `wal repair`: shows what would be kept and what would be lost, and with `--yes` repairs the data.

use std::path::{Path, PathBuf};

use emberkeep_storage::internal::offline::{
    repair::{Assessment, Exclusive, Plan, header::HeaderPlan, snapshot::SnapshotPlan},
    salvage::{Change, LostChange, Salvage},
    verify::verify,
};
use serde_json::{Map, Value, json};

use super::{
    BEYOND_REPAIR, DAMAGED, SOUND, TORN, Tool,
    log::{check_lines, code_of, error_json},
    say, text,
};
use crate::{
    error::{Error, Result},
    node::role::{Decision, known::Known, origin::Origin},
};

/// Number of lost changes that the text lists. It only counts the others; JSON has them.
const SHOWN: usize = 20;
const GIVEN_UP: &str = "the data that was given up is";
const OF_A_FOLLOWER: &str = "this node follows others, which should have all keys: start it with an empty directory instead. \
    The repair detaches it, so that it neither follows nor votes without those keys";
const OF_A_PRIMARY: &str = "this node has had replicas, which may have all keys: promote one of them instead. To keep this \
    primary, start its replicas with empty directories";

impl Tool<'_> {
    /// `wal repair`. Without `yes` it only reports, and changes nothing.
    ///
    /// # Errors
    /// `Locked` if a server has the directory open; and as [`Tool::wal_ls`].
    pub(crate) fn wal_repair(&mut self, yes: bool) -> Result<u8> {
        let exclusive = Exclusive::open(self.vfs.clone(), &self.data_dir, yes).map_err(Error::from_engine)?;
        let progress = self.progress();
        let assessment =
            exclusive.assess(&|done, total| progress.reading(done, total)).map_err(Error::from_engine)?;
        drop(progress);
        let plan = match assessment {
            Assessment::Sound(verdict) => return self.nothing_to_repair(code_of(&verdict)),
            Assessment::Beyond(error, why) => return self.beyond(&error, why),
            Assessment::DamagedHeaders(error, plan) => {
                return self.repair_headers(exclusive, (&error, &plan), yes);
            }
            Assessment::DamagedSnapshot(plan) => return self.repair_snapshot(exclusive, &plan, yes),
            Assessment::Damaged(plan) => plan,
        };
        let advice = self.give_up_keys(yes)?;
        let repair = || exclusive.repair(&plan, self.clock.wall()).map_err(Error::from_engine);
        let quarantine = if yes { Some(repair()?) } else { None };
        drop(exclusive);
        self.show(|| plan_json(&plan, quarantine.as_deref()), || plan_lines(&plan, quarantine.as_deref()))?;
        advice.into_iter().for_each(say);
        if yes { self.afterwards() } else { Ok(DAMAGED) }
    }

    /// Detaches a follower, which no frame would bring the keys back to. Elected, it would lose them for all nodes. Returns
    /// advice if other nodes may have them.
    fn give_up_keys(&self, yes: bool) -> Result<Option<&'static str>> {
        let decision = Decision::load(&*self.vfs, &self.data_dir)?;
        if !decision.is_follower() {
            return Ok((!Known::load(&*self.vfs, &self.data_dir).replicas.is_empty()).then_some(OF_A_PRIMARY));
        }
        if yes {
            Origin::repaired().save(&*self.vfs, &self.data_dir, None)?;
        }
        Ok(Some(OF_A_FOLLOWER))
    }

    fn repair_snapshot(&mut self, exclusive: Exclusive, plan: &SnapshotPlan, yes: bool) -> Result<u8> {
        let advice = if plan.lost > 0 { self.give_up_keys(yes)? } else { None };
        let repair = || exclusive.repair_snapshot(plan, self.clock.wall()).map_err(Error::from_engine);
        let quarantine = if yes { Some(repair()?) } else { None };
        drop(exclusive);
        self.show(
            || snapshot_json(plan, quarantine.as_deref()),
            || snapshot_lines(plan, quarantine.as_deref()),
        )?;
        advice.into_iter().for_each(say);
        if yes { self.afterwards() } else { Ok(DAMAGED) }
    }

    fn repair_headers(
        &mut self,
        exclusive: Exclusive,
        (cause, plan): (&emberkeep_storage::Error, &HeaderPlan),
        yes: bool,
    ) -> Result<u8> {
        let repair = || exclusive.repair_headers(plan, self.clock.wall()).map_err(Error::from_engine);
        let quarantine = if yes { Some(repair()?) } else { None };
        drop(exclusive);
        self.show(
            || headers_json(cause, plan, quarantine.as_deref()),
            || headers_lines(cause, plan, quarantine.as_deref()),
        )?;
        if yes { self.afterwards() } else { Ok(DAMAGED) }
    }

    fn nothing_to_repair(&mut self, code: u8) -> Result<u8> {
        if self.json {
            self.object(&json!({"repaired": false, "problem": null}))?;
        } else {
            let tail =
                if code == TORN { "; the next start truncates the unfinished write at its end" } else { "" };
            self.line(&format!("nothing to repair: the log is sound{tail}"))?;
        }
        Ok(code)
    }

    fn beyond(&mut self, error: &emberkeep_storage::Error, why: &str) -> Result<u8> {
        if self.json {
            self.object(&json!({"repaired": false, "problem": error_json(error), "beyond_repair": why}))?;
            return Ok(DAMAGED);
        }
        self.line(&format!("damaged: {error}"))?;
        self.line(&format!("this cannot be repaired: {why}"))?;
        self.line(BEYOND_REPAIR)?;
        Ok(DAMAGED)
    }

    /// Prints a plan in the form that was requested.
    fn show(&mut self, json: impl FnOnce() -> Value, lines: impl FnOnce() -> Vec<String>) -> Result<()> {
        if self.json {
            return self.object(&json());
        }
        lines().iter().try_for_each(|line| self.line(line))
    }

    /// Verifies the result. After the repair of headers or of the snapshot the log may still be damaged.
    fn afterwards(&mut self) -> Result<u8> {
        let check = verify(self.directory()?, true, &|_, _| {}).map_err(Error::from_engine)?;
        if !self.json {
            self.line("")?;
            for line in check_lines(&check, true) {
                self.line(&line)?;
            }
            if code_of(&check.verdict) != DAMAGED {
                self.line("a server can start")?;
            }
        }
        Ok(if code_of(&check.verdict) == DAMAGED { DAMAGED } else { SOUND })
    }
}

fn headers_lines(
    cause: &emberkeep_storage::Error,
    plan: &HeaderPlan,
    quarantine: Option<&Path>,
) -> Vec<String> {
    let mut lines = vec![format!("damaged: {cause}"), String::new()];
    let file = |path: &PathBuf| format!("can be restored without a loss: the header of {}", path.display());
    lines.extend(plan.files.iter().map(file));
    if quarantine.is_none() {
        lines.push("the entries are checked after that: if more is damaged, run `wal repair` again".into());
    }
    lines.push(String::new());
    lines.push(outcome(quarantine, "copies of the damaged headers are"));
    lines
}

fn headers_json(cause: &emberkeep_storage::Error, plan: &HeaderPlan, quarantine: Option<&Path>) -> Value {
    json!({
        "repaired": quarantine.is_some(),
        "problem": error_json(cause),
        "restored_headers": plan.files.iter().map(|path| path.display().to_string()).collect::<Vec<_>>(),
        "quarantine": quarantine.map(|dir| dir.display().to_string()),
    })
}

fn snapshot_lines(plan: &SnapshotPlan, quarantine: Option<&Path>) -> Vec<String> {
    let mut lines = vec![format!("damaged: {}", plan.cause), String::new()];
    lines.push(format!(
        "kept: {} of the snapshot, and the whole log after it",
        text::count(plan.kept, "entry")
    ));
    let (first, last) = plan.lsns;
    lines.push(format!(
        "lost: {}, written by lsn {first} to {last}; keys that were written again later are kept",
        text::count(plan.lost, "entry")
    ));
    let file = |(path, kept, of): &(PathBuf, u64, u64)| {
        format!("  {}: {kept} of {of} kept; a copy of the damaged file is put into lost/", path.display())
    };
    lines.extend(plan.files.iter().map(file));
    lines.push(String::new());
    lines.push(outcome(quarantine, GIVEN_UP));
    lines
}

fn snapshot_json(plan: &SnapshotPlan, quarantine: Option<&Path>) -> Value {
    let file = |(path, kept, of): &(PathBuf, u64, u64)| json!({"file": path.display().to_string(), "kept": kept, "entries": of});
    json!({
        "repaired": quarantine.is_some(),
        "problem": error_json(&plan.cause),
        "kept_entries": plan.kept, "lost_entries": plan.lost,
        "first_lost_lsn": plan.lsns.0, "last_lost_lsn": plan.lsns.1,
        "files": plan.files.iter().map(file).collect::<Vec<_>>(),
        "quarantine": quarantine.map(|dir| dir.display().to_string()),
    })
}

/// `moved` is the content of the directory in `lost/`.
fn outcome(quarantine: Option<&Path>, moved: &str) -> String {
    match quarantine {
        Some(dir) => format!("repaired; {moved} in {}", dir.display()),
        None => "nothing was changed; use --yes to repair it".into(),
    }
}

fn plan_lines(plan: &Plan, quarantine: Option<&Path>) -> Vec<String> {
    let mut lines = vec![format!("damaged: {}", plan.cause), String::new()];
    match plan.last_kept {
        0 => lines.push("kept: nothing, because the first frame of the log cannot be read".into()),
        last => lines.push(format!("kept: the state after lsn {last}")),
    }
    if let Some((path, end, len)) = &plan.cut {
        let path = path.display();
        lines.push(format!(
            "cut: {path} at offset {end} of {len}; a copy of the whole file is put into lost/"
        ));
    }
    lines.extend(plan.moved.iter().map(|path| format!("moved to lost/: {}", path.display())));
    let (first, last) = plan.lost;
    lines.push(format!("lost: lsn {first} to {last}, and any later writes that left no trace in the log"));
    let r = &plan.readable;
    if r.changes_total + r.flushes == 0 {
        lines.push("none of these can be read any more".into());
        lines.push(
            "their keys get back the values that they had before, even if those were deleted later".into(),
        );
    } else {
        lines.extend(readable_lines(r));
    }
    lines.push(String::new());
    lines.push(outcome(quarantine, GIVEN_UP));
    lines
}

fn readable_lines(r: &Salvage) -> Vec<String> {
    let mut lines = Vec::new();
    lines.push(format!(
        "of these, {} of {} and {} can still be read:",
        text::count(r.changes_total, "change"),
        text::count(r.keys, "key"),
        text::count(r.flushes, "flush")
    ));
    lines.extend(r.changes.iter().take(SHOWN).map(change_text));
    if r.changes_total > SHOWN as u64 {
        lines.push(format!("  and {} more; --json lists them", r.changes_total - SHOWN as u64));
    }
    lines.push(
        "all of them are given up, because a missing frame between them may have deleted or replaced a key; their \
         keys get back the values that they had before, even if those were deleted later"
            .into(),
    );
    lines
}

fn change_text(c: &LostChange) -> String {
    format!("  lsn {}  {:<7}  {}", c.lsn, change_name(c.change), text::shown_key(c.namespace, &c.key))
}

fn change_name(change: Change) -> &'static str {
    match change {
        Change::Put => "put",
        Change::Delete => "delete",
        Change::Touch => "touch",
        Change::Expired => "expired",
        Change::Evicted => "evicted",
    }
}

fn plan_json(plan: &Plan, quarantine: Option<&Path>) -> Value {
    let change = |c: &LostChange| {
        let mut object = Map::new();
        object.insert("lsn".into(), c.lsn.into());
        object.insert("change".into(), change_name(c.change).into());
        if c.namespace != 0 {
            object.insert("namespace".into(), c.namespace.into());
        }
        text::put_bytes(&mut object, "key", &c.key);
        Value::from(object)
    };
    let cut = |(path, end, len): &(std::path::PathBuf, u64, u64)| json!({"file": path.display().to_string(), "offset": end, "bytes": len});
    json!({
        "repaired": quarantine.is_some(),
        "problem": error_json(&plan.cause),
        "last_kept_lsn": plan.last_kept,
        "first_lost_lsn": plan.lost.0, "last_lost_lsn": plan.lost.1,
        "cut": plan.cut.as_ref().map(cut),
        "moved": plan.moved.iter().map(|p| p.display().to_string()).collect::<Vec<_>>(),
        "quarantine": quarantine.map(|dir| dir.display().to_string()),
        "lost_changes_total": plan.readable.changes_total, "lost_flushes": plan.readable.flushes,
        "lost_changes": plan.readable.changes.iter().map(change).collect::<Vec<_>>(),
    })
}
