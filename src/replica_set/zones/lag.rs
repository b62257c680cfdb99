//! The lag of a member that the ledger no longer reaches back to: the last known one, plus the time and the writes since.
//!
//! This lag is an upper bound while the member copies. Followers keep it too, so that it outlasts a failover.

use std::{collections::BTreeMap, time::Duration};

use emberkeep_storage::{Lsn, Stats};
use tokio::time::Instant;

use crate::{replica_set::raft::Lag, sync::Mutex};

#[derive(Debug, Default)]
pub(crate) struct LastLags(Mutex<BTreeMap<u64, Measured>>);

/// A lag, and the log of this member at that time.
#[derive(Debug)]
struct Measured {
    lag: Lag,
    at: Instant,
    lsn: Lsn,
    log_bytes: u64,
}

impl LastLags {
    /// Takes the lag of each member, where it is known.
    pub(crate) fn note(&self, lags: &BTreeMap<u64, Option<Lag>>, stats: &Stats) {
        let mut last = self.0.lock();
        let (at, lsn, log_bytes) = (Instant::now(), stats.appended, stats.log_bytes);
        last.retain(|id, _| lags.contains_key(id));
        last.extend(
            lags.iter().filter_map(|(id, lag)| Some((*id, Measured { lag: (*lag)?, at, lsn, log_bytes }))),
        );
    }

    /// Counts all data as the lag of members whose position this process has never known. Its alerts would otherwise end with a
    /// restart.
    pub(crate) fn assume_worst(&self, ids: impl Iterator<Item = u64>, uptime: Duration, stats: &Stats) {
        let mut last = self.0.lock();
        let (at, lsn, log_bytes) = (Instant::now(), stats.appended, stats.log_bytes);
        let lag = Lag { frames: 1, bytes: stats.bytes, ms: uptime.as_millis() as u64 };
        for id in ids {
            last.entry(id).or_insert(Measured { lag, at, lsn, log_bytes });
        }
    }

    pub(crate) fn extrapolated(&self, stats: &Stats) -> BTreeMap<u64, Lag> {
        let now = |Measured { lag, at, lsn, log_bytes }: &Measured| Lag {
            // LSNs jump between terms.
            frames: lag.frames
                + if stats.appended.term() == lsn.term() {
                    stats.appended.0.saturating_sub(lsn.0)
                } else {
                    1
                },
            bytes: lag.bytes + stats.log_bytes.saturating_sub(*log_bytes),
            ms: lag.ms + at.elapsed().as_millis() as u64,
        };
        self.0.lock().iter().map(|(id, last)| (*id, now(last))).collect()
    }
}
