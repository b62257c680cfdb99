//! The file `BACKUP` of a directory or a bucket, in JSON: whose backup it is, and what it can restore. It is replaced as a whole,
//! after the data that it names is stored.

use std::collections::BTreeMap;

use emberkeep_storage::{
    Lsn, UnixMillis,
    internal::{PointInTime, Span},
};
use serde::{Deserialize, Serialize};

use crate::{
    date::time,
    error::{Code, Error, Result},
    node::clock_lag::ClockLag,
    placement::Map,
};

pub(super) const NAME: &str = "BACKUP";
/// The maximum size of the catalog file.
pub(super) const LEN_MAX: u64 = 32 << 20;
const VERSION: u32 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Catalog {
    version: u32,
    /// Whether the catalog was read from a file. A backup made by preview 2 has none.
    #[serde(skip)]
    pub is_stored: bool,
    /// The cluster, or the data set. A cluster has the name of the data set that it has grown from.
    pub of: Option<String>,
    /// The backup has every write up to this time, in milliseconds since 1970.
    pub current_at: u64,
    /// Set for a cluster backup: until this time it was a backup of one server or set, which has become the first set.
    pub alone_until: Option<u64>,
    /// The consistent points of a cluster, oldest first.
    pub points: Vec<Point>,
    /// The cluster maps of the points, by epoch.
    pub maps: BTreeMap<u64, Map>,
    /// In a bucket: the data of each set, oldest first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sets: BTreeMap<u16, Vec<Generation>>,
    /// The clock lag of each set whose system clock was changed. Spans and generations use log time.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    clock_lags: BTreeMap<u16, ClockLag>,
    /// For each set: each format version, and the first frame at which it was seen.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    formats: BTreeMap<u16, BTreeMap<u16, u64>>,
}

/// A state of a whole cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Point {
    pub at: u64,
    pub epoch: u64,
    /// The last frame of each set.
    pub ends: BTreeMap<u16, u64>,
}

/// A snapshot in a bucket, and the log from the start of that snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Generation {
    /// The folder that holds the objects of this generation.
    pub folder: String,
    /// The data set, in hexadecimal.
    pub data_set: String,
    pub salt: u64,
    pub snapshot_bytes: u64,
    /// The number of objects that hold the snapshot files.
    pub pieces: u64,
    /// The LSN at which the snapshot begins, and the first frame and time that can be restored with it.
    pub begin: u64,
    pub first: u64,
    pub first_at: u64,
    pub chunks: Vec<Chunk>,
    /// The log position after the last chunk.
    pub position: String,
}

/// An object with frames of the log.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Chunk {
    /// The last frame, and its time.
    pub last: u64,
    pub at: u64,
    pub bytes: u64,
}

/// The generations that can be restored. An interrupted backup may have left one whose log is behind that of an older one.
pub(super) fn usable(generations: &[Generation]) -> impl Iterator<Item = (Span, &Generation)> {
    let mut furthest = Lsn::ZERO;
    generations.iter().filter_map(move |generation| {
        let span = generation.span().filter(|span| span.last >= furthest)?;
        furthest = span.last;
        Some((span, generation))
    })
}

impl Generation {
    /// The last frame of this generation.
    pub(super) fn last(&self) -> u64 {
        self.chunks.last().map_or(self.begin, |chunk| chunk.last)
    }

    /// The names of the log objects, in order.
    pub(super) fn log_names(&self) -> impl Iterator<Item = String> {
        let after = [self.begin].into_iter().chain(self.chunks.iter().map(|chunk| chunk.last));
        after.zip(&self.chunks).map(|(after, chunk)| format!("log-{after}-{}", chunk.last))
    }

    pub(super) fn log_bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.bytes).sum()
    }

    /// The restorable span. `None` until the log covers the snapshot.
    pub(super) fn span(&self) -> Option<Span> {
        let (last, to) = (self.last(), self.chunks.last().map_or(self.first_at, |chunk| chunk.at));
        let (from, to) = (UnixMillis(self.first_at), UnixMillis(to.max(self.first_at)));
        (last >= self.first).then_some(Span { first: Lsn(self.first), from, last: Lsn(last), to })
    }
}

impl Default for Catalog {
    fn default() -> Catalog {
        let (of, current_at, alone_until, points, maps, sets, clock_lags) = Default::default();
        Catalog {
            version: VERSION,
            is_stored: false,
            of,
            current_at,
            alone_until,
            points,
            maps,
            sets,
            clock_lags,
            formats: BTreeMap::new(),
        }
    }
}

impl Catalog {
    pub(super) fn decode(bytes: &[u8], place: &str) -> Result<Catalog> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let damaged = |why: &dyn std::fmt::Display| {
            Error::new(Code::CorruptRecord, format!("{place}/{NAME} is damaged: {why}"))
        };
        // The last line is a checksum: a changed digit would restore another state.
        let (json, sum) = bytes.split_at(bytes.len().saturating_sub(9));
        if sum != format!("{:08x}\n", crc32fast::hash(json)).as_bytes() {
            return Err(damaged(&"its checksum is wrong"));
        }
        if serde_json::from_slice::<Versioned>(json).map_err(|e| damaged(&e))?.version != VERSION {
            return Err(Error::new(
                Code::Unsupported,
                format!("the backup in {place} is of a newer version"),
            ));
        }
        let catalog: Catalog = serde_json::from_slice(json).map_err(|e| damaged(&e))?;
        let fits = |point: &Point| {
            catalog
                .maps
                .get(&point.epoch)
                .is_some_and(|map| map.is_sound() && map.sets.keys().eq(point.ends.keys()))
        };
        if catalog.points.iter().all(fits) {
            Ok(Catalog { is_stored: true, ..catalog })
        } else {
            Err(damaged(&"a point does not fit its map"))
        }
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>> {
        let mut bytes = serde_json::to_vec(self).expect("names and numbers are valid JSON");
        bytes.push(b'\n');
        bytes.extend(format!("{:08x}\n", crc32fast::hash(&bytes)).bytes());
        match bytes.len() as u64 <= LEN_MAX {
            true => Ok(bytes),
            false => {
                Err(Error::invalid("the backup lists too many runs: lower --keep, or back up less often"))
            }
        }
    }

    /// Records what this is a backup of. Refuses another data set or cluster.
    pub(super) fn claim(&mut self, of: &str, is_cluster: bool, place: &str) -> Result<()> {
        if self.alone_until.is_some() && !is_cluster {
            return Err(Error::new(
                Code::Fork,
                format!("{place} holds the backup of a whole cluster: use another place"),
            ));
        }
        if self.of.get_or_insert_with(|| of.to_owned()) == of {
            self.alone_until = self.alone_until.or(is_cluster.then_some(self.current_at));
            return Ok(());
        }
        let what =
            "holds the backup of another cluster or data set. Keep it, and use another place for this one";
        Err(Error::new(Code::Fork, format!("{place} {what}")))
    }

    /// Adds a backup, and drops the points before `forget_before` but for the last one.
    pub(super) fn add(&mut self, at: UnixMillis, point: Option<(Point, Map)>, forget_before: UnixMillis) {
        self.current_at = self.current_at.max(at.0);
        if let Some((point, map)) = point {
            self.maps.insert(point.epoch, map);
            self.points.push(point);
        }
        let old = self.points.iter().rposition(|point| point.at <= forget_before.0);
        self.points.drain(..old.unwrap_or(0));
        self.maps.retain(|epoch, _| self.points.iter().any(|point| point.epoch == *epoch));
    }

    pub(super) fn clock_lag(&self, set: u16) -> ClockLag {
        self.clock_lags.get(&set).copied().unwrap_or_default()
    }

    pub(super) fn note_format(&mut self, set: u16, version: u16, at: Lsn) {
        self.formats.entry(set).or_default().entry(version).or_insert(at.0);
    }

    /// The format version that a set had at this frame, if one was recorded.
    pub(super) fn format(&self, set: u16, at: Lsn) -> Option<u16> {
        self.formats.get(&set)?.iter().rfind(|(_, since)| **since <= at.0).map(|(version, _)| *version)
    }

    pub(super) fn note_clock_lag(&mut self, set: u16, lag: ClockLag) {
        self.clock_lags.insert(set, lag);
        self.clock_lags.retain(|_, lag| !lag.is_zero());
    }

    /// [`current_at`](Self::current_at) as a time of the log of a set.
    pub(super) fn current_in_log(&self, set: u16) -> UnixMillis {
        self.clock_lag(set).to_log(UnixMillis(self.current_at))
    }

    /// Converts the spans of a set from log time to system time.
    pub(super) fn by_system_clock(&self, set: u16, spans: &[Span]) -> Vec<Span> {
        let lag = self.clock_lag(set);
        spans
            .iter()
            .map(|span| Span { from: lag.to_system(span.from), to: lag.to_system(span.to), ..*span })
            .collect()
    }

    /// The oldest frame of a set that a point needs.
    pub(super) fn needs(&self, set: u16) -> Option<Lsn> {
        self.points.iter().find_map(|point| point.ends.get(&set)).copied().map(Lsn)
    }

    pub(super) fn times(&self) -> Vec<UnixMillis> {
        self.points.iter().map(|point| UnixMillis(point.at)).collect()
    }

    /// The point of a cluster to restore. `None`: there was no cluster at that moment.
    pub(super) fn point(&self, at: PointInTime) -> Result<Option<(&Point, &Map)>> {
        let Some(alone_until) = self.alone_until else { return Ok(None) };
        let point = match at {
            PointInTime::Last => self.points.last(),
            PointInTime::Time(at) if at.0 <= alone_until => return Ok(None),
            PointInTime::Time(at) => self.points.iter().rfind(|point| point.at <= at.0),
            PointInTime::Frame(_) => {
                return Err(Error::invalid(
                    "each set of a cluster has LSNs of its own: name a time, or a set with --set",
                ));
            }
        };
        let point = point.ok_or_else(|| {
            let mut held = match self.points.first() {
                Some(oldest) => format!("it covers the cluster from {} on", time(UnixMillis(oldest.at))),
                None => "no backup of the whole cluster was completed".to_owned(),
            };
            if alone_until > 0 {
                held += &format!(
                    ", and --at up to {} the data from before the cluster",
                    time(UnixMillis(alone_until))
                );
            }
            Error::new(
                Code::TooOld,
                format!("the backup does not cover that moment; {held}; --set restores one set"),
            )
        })?;
        Ok(Some((point, &self.maps[&point.epoch])))
    }
}

/// Formats a span for display.
pub(crate) fn show_span(span: &Span) -> String {
    format!("{} to {} (lsn {} to {})", time(span.from), time(span.to), span.first, span.last)
}

/// The error for a moment outside these spans.
pub(super) fn uncovered(spans: &[Span]) -> Error {
    let held: Vec<_> = spans.iter().map(show_span).collect();
    let held =
        if held.is_empty() { "nothing, because no backup was completed".to_owned() } else { held.join(", ") };
    Error::new(Code::TooOld, format!("the backup does not cover that moment; it covers {held}"))
}

/// Whether a span holds a moment.
pub(super) fn covers(span: &Span, at: PointInTime) -> bool {
    match at {
        PointInTime::Last => true,
        PointInTime::Frame(lsn) => (span.first..=span.last).contains(&lsn),
        PointInTime::Time(at) => (span.from..=span.to).contains(&at),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_points(times: [u64; 3], forget_before: u64) -> Catalog {
        let mut catalog = Catalog::default();
        catalog.claim("a", true, "b").unwrap();
        for at in times {
            let map = Map { epoch: at, ..Map::of_one("a".to_owned(), vec![]) };
            catalog.add(
                UnixMillis(at),
                Some((Point { at, epoch: at, ends: [(1, at)].into() }, map)),
                UnixMillis(forget_before),
            );
        }
        catalog
    }

    #[test]
    fn a_time_is_restored_from_the_last_point_before_it() {
        let catalog = of_points([10, 20, 30], 25);
        let at =
            |ms| catalog.point(PointInTime::Time(UnixMillis(ms))).ok().flatten().map(|(point, _)| point.at);
        assert_eq!([19, 25, 30, 31].map(at), [None, Some(20), Some(30), Some(30)]);
        assert_eq!((catalog.maps.len(), catalog.needs(1)), (2, Some(Lsn(20))));
    }

    #[test]
    fn a_backup_of_the_first_set_is_not_restored_as_the_later_cluster() {
        let mut catalog = Catalog::default();
        catalog.add(UnixMillis(10), None, UnixMillis(0));
        catalog.claim("a", true, "b").unwrap();
        let is_alone = |at| catalog.point(at).map(|point| point.is_none()).ok();
        let times = [10, 11].map(|ms| PointInTime::Time(UnixMillis(ms)));
        assert_eq!([times[0], times[1], PointInTime::Last].map(is_alone), [Some(true), None, None]);
        assert!(catalog.claim("a", false, "b").is_err());
    }

    #[test]
    fn a_generation_that_has_not_caught_up_restores_nothing() {
        let generation = |begin, last| Generation {
            folder: String::new(),
            data_set: String::new(),
            salt: 0,
            snapshot_bytes: 0,
            pieces: 0,
            begin,
            first: begin,
            first_at: 0,
            chunks: vec![Chunk { last, at: 0, bytes: 0 }],
            position: String::new(),
        };
        let all = [generation(1, 1000), generation(600, 700), generation(900, 1000)];
        assert_eq!(usable(&all).map(|(_, generation)| generation.begin).collect::<Vec<_>>(), [1, 900]);
    }

    #[test]
    fn any_changed_or_missing_byte_is_found() {
        let whole = of_points([1, 2, 3], 0).encode().unwrap();
        assert_eq!(Catalog::decode(&whole, "b").unwrap().points.len(), 3);
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(
                Catalog::decode(&changed, "b").is_err() && Catalog::decode(&whole[..at], "b").is_err(),
                "{at}"
            );
        }
    }
}
