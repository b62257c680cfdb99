//! The state of the tier, for health and the verdict.

use emberkeep_storage::internal::TierStats;

use super::HealthMonitor;
use crate::node::report::{
    Check, Status,
    finding::{
        Finding,
        Severity::{Bad, Warn},
    },
    set_state::SetState,
};

impl HealthMonitor {
    pub(super) fn tier_check(&self) -> Option<Check> {
        let tier = self.storage.tier_stats()?;
        let TierStats { unspillable_bytes: bytes, unspillable_max, .. } = tier;
        let (status, text) = match &tier.problem {
            Some(problem) => (Status::Warn, problem.to_string()),
            None if let Some(why) = startup_refusal(&tier) => (Status::Warn, why),
            None if bytes > unspillable_max / 10 * 9 => (
                Status::Warn,
                format!(
                    "memory is nearly full of data that cannot spill: at the limit, writes evict or are refused, bytes={bytes} max={unspillable_max}"
                ),
            ),
            None => (Status::Ok, "works".to_owned()),
        };
        Some(("tier", status, text))
    }

    /// Adds the memory of the tier, and notes it if the tier keeps this primary from reading or writing.
    pub(super) fn judge_tier(&self, state: &mut SetState) {
        let Some(tier) = self.storage.tier_stats() else { return };
        let kept = if state.memory.never_evicts { tier.unspillable_bytes } else { tier.protected_bytes };
        state.memory.kept_resident = Some((kept, tier.unspillable_max));
        state.findings.extend(startup_refusal(&tier).map(|why| {
            Finding::new(Warn, "Safe, but this node would refuse its next startup.")
                .because(why)
                .next("Raise --max-resident in its flags, or in its settings file followed by SIGHUP.")
        }));
        if !state.is_primary {
            return;
        }
        state.reads &= tier.hung_for.is_zero();
        if let Some(problem) = tier.problem.filter(|_| tier.resident_bytes > tier.resident_target) {
            let full = Finding::new(Bad, "Writes are refused: values cannot spill to the tier.")
                .because(problem.to_string());
            state.refuse_writes(
                full.next("Check the disk of the tier. Keys in memory and deletes still work."),
            );
        } else if kept >= tier.unspillable_max - tier.unspillable_max / 1000 {
            let full = Finding::new(Bad, "Writes are refused: the memory is full of data that cannot spill.");
            state.refuse_writes(
                full.next("Delete entries, or raise --max-resident. Reads and deletes still work."),
            );
        }
    }
}

/// Why the next startup would refuse the data. A limit from `CONFIG SET` does not last until then.
fn startup_refusal(tier: &TierStats) -> Option<String> {
    let TierStats { unspillable_bytes: bytes, startup_resident: max, .. } = tier;
    (bytes > max).then(|| {
        format!(
            "the data that cannot spill exceeds --max-resident: raise it in the flags or the settings file, or the next startup refuses it, bytes={bytes} max={max}"
        )
    })
}
