//! Hit ratios of a reference table, compared with ours.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use emberkeep::internal::node::policy_name;
use emberkeep_storage::Eviction;

use crate::{
    kept::Kept,
    replay::{Cache, replay},
    requests::{self, Request},
};

/// Our policy, the row of the table that it is compared with, and the tolerance in points with one stripe.
pub const COMPARED: [(Eviction, &str, f64); 7] = [
    (Eviction::S3Fifo, "s3fifo-1", 0.5),
    (Eviction::WTinyLfu, "wtinylfu-a", 2.0),
    (Eviction::Lfu, "lfuring63", 0.01),
    (Eviction::Lru, "lru", 0.01),
    (Eviction::Sieve, "sieve", 0.01),
    (Eviction::Fifo, "fifo", 0.01),
    (Eviction::Random, "random", 0.7),
];

/// A loop longer than the cache. An approximation of the table's policy (colliding fingerprints, a bounded search) repeats its
/// mistake in each round, so it can be far from the table here.
pub const LOOP: &str = "lirs-loop";

/// Cells that are known to be out of tolerance, with their hit ratios for one stripe and for the default number.
/// Replays are seeded, so these must be met exactly.
const PINNED: [(&str, u64, Eviction, [f64; 2]); 5] = [
    // Each stripe has a hand of its own, and some evict keys shortly before they return.
    ("synth-dev", 1846, Eviction::Sieve, [38.770, 37.370]),
    (LOOP, 750, Eviction::S3Fifo, [38.072, 40.039]),
    (LOOP, 1000, Eviction::S3Fifo, [78.811, 78.534]),
    (LOOP, 250, Eviction::WTinyLfu, [19.652, 19.652]),
    (LOOP, 500, Eviction::WTinyLfu, [40.118, 40.118]),
];

/// What the default number of stripes may cost, in points.
const STRIPES_COST_MAX: f64 = 0.3;
/// Smaller caches may lose more.
const CAPACITY_MIN: u64 = 100;

/// In a small cache the result depends on the hash key: that of `wtinylfu` varies by two points. So a short trace, which is for
/// small caches, is replayed several times with different keys, up to this number of requests. The mean counts.
const REQUESTS: usize = 400_000;
/// A trace is replayed at most this often.
const REPLAYS_MAX: usize = 8;

/// The rows of the table, and the traces that they are about.
pub struct Table {
    /// By trace, capacity and policy.
    percents: BTreeMap<(String, u64, String), f64>,
    pub traces: BTreeMap<String, Vec<Request>>,
}

/// Our results for one row of the table.
#[derive(Clone, Debug)]
pub struct Cell {
    pub trace: String,
    pub capacity: u64,
    pub policy: Eviction,
    pub reference: f64,
    tolerance: f64,
    /// In percent, with one stripe.
    pub one_stripe: f64,
    /// With as many as the engine chooses.
    pub default_stripes: f64,
}

impl Table {
    /// Reads the table and the traces beside it. `only` selects traces unless it is empty; of each trace the first `capacities`
    /// are used.
    ///
    /// # Errors
    /// What cannot be read.
    pub fn read(path: &Path, only: &[String], capacities: usize) -> Result<Table, String> {
        let text = fs::read_to_string(path).map_err(|e| format!("cannot read {}: {e}", path.display()))?;
        let mut table = Table { percents: BTreeMap::new(), traces: BTreeMap::new() };
        for line in text.lines().skip(1) {
            let wrong = || format!("not a row of trace,capacity,policy,percent: {line}");
            let &[trace, capacity, policy, percent] = &*line.split(',').collect::<Vec<_>>() else {
                return Err(wrong());
            };
            let capacity = capacity.parse().map_err(|_| wrong())?;
            let percent = percent.parse().map_err(|_| wrong())?;
            if only.is_empty() || only.iter().any(|name| name == trace) {
                table.percents.insert((trace.to_owned(), capacity, policy.to_owned()), percent);
            }
        }
        for name in only {
            if !table.percents.keys().any(|(trace, ..)| trace == name) {
                return Err(format!("the table has no trace {name}"));
            }
        }
        table.load_traces(path.parent().unwrap_or(Path::new(".")))?;
        let kept: Vec<_> =
            table.traces.keys().map(|trace| (trace.clone(), table.capacities(trace))).collect();
        table.percents.retain(|(trace, capacity, _), _| {
            let of_trace = &kept.iter().find(|(name, _)| name == trace).expect("it was loaded").1;
            of_trace.iter().take(capacities).any(|kept| kept == capacity)
        });
        Ok(table)
    }

    fn load_traces(&mut self, dir: &Path) -> Result<(), String> {
        for (trace, ..) in self.percents.keys() {
            if self.traces.contains_key(trace) {
                continue;
            }
            let plain = dir.join(format!("{trace}.ids.zst"));
            let path = if plain.exists() { plain } else { dir.join(format!("{trace}.idsz.zst")) };
            self.traces.insert(trace.clone(), requests::read(&path)?);
        }
        Ok(())
    }

    /// The hit ratio of a row, in percent.
    pub fn percent(&self, trace: &str, capacity: u64, policy: &str) -> Option<f64> {
        self.percents.get(&(trace.to_owned(), capacity, policy.to_owned())).copied()
    }

    /// The capacities that the table has for a trace, ascending.
    pub fn capacities(&self, trace: &str) -> Vec<u64> {
        let mut all: Vec<u64> = self
            .percents
            .keys()
            .filter(|(name, ..)| name == trace)
            .map(|&(_, capacity, _)| capacity)
            .collect();
        all.dedup();
        all
    }
}

impl Cell {
    /// Describes what is out of tolerance.
    pub fn wrong(&self) -> Option<String> {
        let name = format!("{} {} {}", self.trace, self.capacity, policy_name(self.policy));
        let cell = (self.trace.as_str(), self.capacity, self.policy);
        if let Some((.., pinned)) =
            PINNED.iter().find(|&&(trace, capacity, policy, _)| (trace, capacity, policy) == cell)
        {
            let (found, pinned) =
                (format!("{:.3?}", [self.one_stripe, self.default_stripes]), format!("{pinned:.3?}"));
            return (found != pinned).then(|| format!("{name}: {found} %, pinned are {pinned} %"));
        }
        let (off, exact) = (self.one_stripe - self.reference, self.tolerance <= 0.01);
        // An approximation may be better than the table.
        let too_low = off < -self.tolerance - 0.0005;
        if too_low || (exact && off > self.tolerance + 0.0005) {
            return Some(format!(
                "{name}: {:.3} %, the table has {:.3} %, allowed are {} points",
                self.one_stripe, self.reference, self.tolerance
            ));
        }
        let lost = self.one_stripe - self.default_stripes;
        // The climber of each stripe adapts by itself.
        let allowed = if self.policy == Eviction::WTinyLfu { self.tolerance } else { STRIPES_COST_MAX };
        (self.capacity >= CAPACITY_MIN && lost > allowed)
            .then(|| format!("{name}: the default number of stripes costs {lost:.3} points"))
    }
}

/// Replays every row that is compared, on `threads` threads. Skips the rows that `keep` contains.
///
/// # Errors
/// The error of a replay, or that the results cannot be kept.
pub fn run(table: &Table, threads: usize, keep: Option<&Path>) -> Result<Vec<Cell>, String> {
    let kept = keep.map_or(Ok(Kept::default()), Kept::open)?;
    let mut cells = rows(table)?;
    cells.iter_mut().for_each(|cell| kept.fill(cell));
    let rows: Vec<Cell> = cells.extract_if(.., |cell| cell.one_stripe.is_nan()).collect();
    let (next, done) = (AtomicUsize::new(0), Mutex::new((cells, kept)));
    std::thread::scope(|scope| {
        let work = || -> Result<(), String> {
            while let Some(row) = rows.get(next.fetch_add(1, Ordering::Relaxed)) {
                let cell = filled(row, &table.traces[&row.trace])?;
                let mut done = done.lock().expect("no panic with the results");
                done.1.add(&cell)?;
                done.0.push(cell);
            }
            Ok(())
        };
        let running: Vec<_> = (0..threads.max(1)).map(|_| scope.spawn(work)).collect();
        running.into_iter().try_for_each(|thread| thread.join().expect("a replay does not panic"))
    })?;
    let (mut cells, _) = done.into_inner().expect("no panic with the results");
    cells.sort_by(|a, b| (&a.trace, a.capacity).cmp(&(&b.trace, b.capacity)));
    Ok(cells)
}

/// Returns the rows to replay. Unknown ratios are NaN.
fn rows(table: &Table) -> Result<Vec<Cell>, String> {
    let mut rows = Vec::new();
    for trace in table.traces.keys() {
        for capacity in table.capacities(trace) {
            for (policy, row, tolerance) in COMPARED {
                let reference = table.percent(trace, capacity, row);
                let reference = reference.ok_or(format!("no row {trace},{capacity},{row}"))?;
                let (one_stripe, default_stripes) = (f64::NAN, f64::NAN);
                let trace = trace.clone();
                rows.push(Cell {
                    trace,
                    capacity,
                    policy,
                    reference,
                    tolerance,
                    one_stripe,
                    default_stripes,
                });
            }
        }
    }
    Ok(rows)
}

fn filled(row: &Cell, requests: &[Request]) -> Result<Cell, String> {
    let replays = (REQUESTS / requests.len().max(1)).clamp(1, REPLAYS_MAX) as u8;
    let percent = |stripes| {
        let once = |seed| {
            let max_items = Some(row.capacity);
            let cache = Cache { policy: row.policy, max_items, max_bytes: None, stripes, seed };
            replay(requests, cache).map(|counts| counts.hit_percent())
        };
        let sum: f64 = (0..replays).map(once).sum::<Result<f64, String>>()?;
        Ok::<f64, String>(sum / f64::from(replays))
    };
    Ok(Cell { one_stripe: percent(Some(1))?, default_stripes: percent(None)?, ..row.clone() })
}
