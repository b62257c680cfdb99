//! The figures of the tier.

use emberkeep_storage::{Stats, internal::TierStats};

use super::Storage;

impl Storage {
    /// `None` without a tier.
    pub(crate) fn tier_stats(&self) -> Option<TierStats> {
        self.engine.tier_stats()
    }

    /// The bytes of the entries that are in memory.
    pub(crate) fn resident_bytes(&self, stats: &Stats) -> u64 {
        self.tier_stats()
            .map_or(stats.bytes.saturating_sub(stats.tombstone_bytes), |tier| tier.resident_bytes)
    }

    /// The figures of the tier by their names in `INFO` and `/v1/stats`.
    pub(crate) fn tier_figures(&self) -> Option<[(&'static str, u64); 10]> {
        let tier = self.tier_stats()?;
        let times = &tier.read_times;
        // Above the last bucket, that bucket's bound is the best estimate.
        let p99 = times
            .quantile(0.99)
            .or_else(|| times.buckets().last().filter(|_| times.count() > 0).map(|(bound, _)| bound));
        Some([
            ("max_resident_bytes", tier.max_resident),
            ("resident_bytes", tier.resident_bytes),
            ("unspillable_bytes", tier.unspillable_bytes),
            ("max_unspillable_bytes", tier.unspillable_max),
            ("cold_bytes", tier.cold_bytes),
            ("file_bytes", tier.file_bytes),
            ("written_bytes", tier.written_bytes),
            ("cold_reads", times.count()),
            ("cold_read_mean_us", times.sum.checked_div(times.count()).unwrap_or(0) / 1000),
            ("cold_read_p99_us", p99.unwrap_or(0) / 1000),
        ])
    }
}
