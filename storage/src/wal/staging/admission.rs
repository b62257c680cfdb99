//! Admission: room is reserved before any lock is taken, and then guaranteed.
//!
//! A permit is room in the staging buffer and in segments that are prepared already, so that an
//! append never waits and a group never runs out of disk space halfway. Ordinary writes leave two
//! prepared segments alone: one for deletes on a full disk, one for recovery. While fewer than two are
//! left, the end of the active segment is reserved too: each start after an unclean stop continues in
//! that segment and needs room for the first frame of its run.
//!
//! Segments grow with the log. Once one is full, or a frame needs more than half of one, spares of four times
//! the length are prepared. They come into use when all three are ready, so that two are set aside afterwards.
//! Until then, and where the disk has no room for them, the log continues with the shorter ones.
//!
//! A frame larger than half a segment of full length gets a segment of its own, prepared when it is asked for.
//!
//! A snapshot replaces the log, so it is what frees space on a full disk. The log never uses the space
//! that is reserved for the next snapshot. If the data outgrows that space, only deletes are accepted.
//! Writes wait for a snapshot that may free space, and are refused if it does not. Deletes wait for a new emergency segment (`renewal`).

use std::task::Waker;

use crate::{
    error::{Error, ErrorKind, Result},
    format::{frame, segment::SEGMENT_HEADER_LEN},
    limits::staged_before_long_frame,
    lsn::Lsn,
    wal::{
        config::Config,
        staging::{Renewal, group::MARK_FRAME_LEN},
    },
};

/// Spares that ordinary writes do not use: the emergency and the recovery segment.
pub(crate) const SPARES_SET_ASIDE: usize = 2;
/// Spares that are kept in all.
pub(crate) const SPARES: usize = SPARES_SET_ASIDE + 1;

/// Each length of segments is this multiple of the one before.
const GROWTH: u64 = 4;

/// Bytes at the end of the active segment for the starts on a full disk: a start takes some 300 of
/// them, so with segments of 64 MiB there can be thousands.
const ROOM_FOR_STARTS_MAX: u64 = 1 << 20;

/// Whether log segments can be prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Space {
    /// The last one could be.
    Free,
    /// The last one could not be, and a snapshot may free the space for it.
    Short,
    /// The last snapshot freed no space: writes are refused.
    Full,
}

/// How many of the segments that are set aside a frame may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// None: the frame adds data.
    Write,
    /// The emergency segment: the frame frees memory and disk.
    Delete,
    /// All of them: the first frame of a run.
    Recovery,
}

impl Urgency {
    fn set_aside(self) -> usize {
        match self {
            Urgency::Write => SPARES_SET_ASIDE,
            Urgency::Delete => SPARES_SET_ASIDE - 1,
            Urgency::Recovery => 0,
        }
    }
}

/// A segment that is to be prepared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    pub capacity: u64,
    /// Bytes of the disk that must be free beside the room for the next snapshot.
    pub free_bytes: u64,
    /// The step of the renewal at which this attempt begins.
    renewal: Renewal,
}

/// Spares of a greater length, which come into use when all are ready.
#[derive(Debug)]
struct Growth {
    segment_bytes: u64,
    ready: usize,
    /// How many of the present length may be prepared before the next longer one. Writes use them meanwhile, but
    /// cannot keep segments from growing.
    shorter_left: usize,
    /// A frame waits for this length.
    is_awaited: bool,
}

/// The prepared space, and the reserved part of it.
#[derive(Debug)]
pub(crate) struct Admission {
    /// Length of the segments that are in use.
    pub segment_bytes: u64,
    /// The length that they grow to.
    full_bytes: u64,
    /// Longer ones, while they are prepared.
    growth: Option<Growth>,
    staging_bytes: u64,
    /// A thread takes snapshots when space runs out.
    compacts: bool,
    pub spares: usize,
    pub space: Space,
    pub renewal: Renewal,
    /// Bytes of the room for the next snapshot that it can do without. Unlimited until the disk is measured.
    pub snapshot_slack: u64,
    /// The full disk has refused even a delete, and no segment was prepared since.
    pub is_reserve_used_up: bool,
    /// Writes that add data wait, because the followers are behind.
    pub holds_producers: bool,
    /// Bytes of all permits.
    pub(super) reserved: u64,
    /// Length of the segment that is ready for one large frame.
    pub(super) own_ready: Option<u64>,
    /// Lengths of others that were prepared and not used.
    pub(super) surplus: Vec<u64>,
    own_wanted: u64,
    own_taken: bool,
    /// Free bytes that the next snapshot lacks. While it lacks any, only deletes are accepted.
    missing: u64,
    pub(super) closed: bool,
    /// Writes that wait for room.
    pub(super) waiting: Vec<Waker>,
}

impl Admission {
    pub(super) fn new(config: &Config, spares: usize, segment_bytes: u64) -> Admission {
        Admission {
            segment_bytes,
            // Spares of an earlier setting may be longer.
            full_bytes: config.segment_bytes.max(segment_bytes),
            growth: None,
            staging_bytes: config.staging_bytes,
            compacts: !config.manual,
            spares,
            space: Space::Free,
            renewal: Renewal::Segment,
            snapshot_slack: u64::MAX,
            is_reserve_used_up: false,
            holds_producers: false,
            reserved: 0,
            own_ready: None,
            surplus: Vec::new(),
            own_wanted: 0,
            own_taken: false,
            missing: 0,
            closed: false,
            waiting: Vec::new(),
        }
    }

    /// Reserves room for one frame of up to `frame` bytes and, beside it, small ones of up to `extra`.
    /// `queued` bytes of the buffer are in use, `free` bytes of the active segment are not, and `last` is the last frame.
    /// Returns the reserved bytes, and the length of the frame's own segment if it gets one.
    pub(super) fn admit(
        &mut self,
        frame: u64,
        extra: u64,
        urgency: Urgency,
        queued: u64,
        free: u64,
        last: Lsn,
    ) -> Result<(u64, Option<u64>)> {
        if self.closed {
            return Err(Error::new(ErrorKind::Closed, "the engine is closed"));
        }
        if self.holds_producers && urgency == Urgency::Write {
            return Err(overloaded("followers"));
        }
        // Each of the frames may begin a group, which begins with a Mark.
        let bytes = frame + extra + 2 * MARK_FRAME_LEN;
        let queued = self.reserved + queued;
        // A long frame may overfill the buffer. It must not wait for an empty one, which a steady load never leaves.
        let ahead_max =
            if frame > self.staging_bytes / 2 { staged_before_long_frame(self.staging_bytes) } else { 0 };
        if queued > ahead_max && queued + bytes > self.staging_bytes {
            return Err(overloaded("staging buffer"));
        }
        // Together with the small frames, it would fill more than half a segment.
        let alone = bytes > shared_frame_max(self.full_bytes);
        let shared = if alone { bytes - frame } else { bytes };
        let is_too_long = shared > shared_frame_max(self.segment_bytes);
        if is_too_long {
            self.grow(shared);
        }
        // `own_is_ready` also requests the segment, so it is called even if shared segments must grow first.
        let awaits_segment = alone && !self.own_is_ready(frame) || is_too_long;
        if awaits_segment || !self.has_space(shared, urgency, free) {
            if urgency == Urgency::Delete && self.space == Space::Full && self.spares < SPARES_SET_ASIDE {
                if self.compacts && self.renewal.keep_trying(last) {
                    return Err(overloaded("reserve for deletes"));
                }
                self.is_reserve_used_up = true;
            }
            return Err(self.no_space(urgency, awaits_segment));
        }
        self.reserved += bytes;
        Ok((bytes, if alone { self.own_ready.take() } else { None }))
    }

    /// Next-fit packing of frames that are at most half a segment fills every other segment at
    /// least half, so `n` spares surely take `n` half segments of them.
    fn has_space(&self, bytes: u64, urgency: Urgency, free: u64) -> bool {
        if self.missing > 0 && urgency == Urgency::Write {
            return false;
        }
        let wanted = self.reserved + bytes;
        let for_starts = if urgency != Urgency::Recovery && self.spares < SPARES_SET_ASIDE {
            (self.segment_bytes / 8).min(ROOM_FOR_STARTS_MAX)
        } else {
            0
        };
        let spares = self.spares.saturating_sub(urgency.set_aside()) as u64;
        let usual = wanted + 2 * MARK_FRAME_LEN + for_starts <= free
            || wanted <= spares * shared_frame_max(self.segment_bytes);
        // After a large frame the next one rotates: that takes a spare of its own.
        usual && (!self.own_taken || spares > 0)
    }

    /// A segment is ready for a frame that needs one of its own, and another for what follows it.
    /// If none is, requests one of the right size.
    fn own_is_ready(&mut self, frame: u64) -> bool {
        let fits = self.own_ready.is_some_and(|capacity| usable(capacity) >= frame);
        if !fits {
            self.own_wanted = self.own_wanted.max(frame);
        }
        fits && self.spares > SPARES_SET_ASIDE
    }

    /// Whether a spare takes this frame and all that have permits, so that none needs the rest of the active segment.
    pub(super) fn can_rotate_early(&self, frame: u64) -> bool {
        self.spares > SPARES_SET_ASIDE && self.reserved + frame <= shared_frame_max(self.segment_bytes)
    }

    /// The log rotates, to the segment `own` if there is one. Returns the length of the new segment.
    pub(super) fn take_spare(&mut self, own: Option<u64>) -> u64 {
        self.own_taken = own.is_some();
        own.unwrap_or_else(|| {
            assert!(self.spares > 0, "a permit guarantees a spare");
            self.spares -= 1;
            self.segment_bytes
        })
    }

    /// Returns an unused segment of this length.
    pub(super) fn give_back(&mut self, capacity: u64) {
        match capacity == self.segment_bytes {
            true => self.spares += 1,
            false => self.surplus.push(capacity),
        }
    }

    /// Prepares longer segments, if these are not the longest. A frame of `awaited` bytes waits for them; 0: none does.
    pub(super) fn grow(&mut self, awaited: u64) {
        let mut next = self.segment_bytes;
        while next < self.full_bytes && (next == self.segment_bytes || shared_frame_max(next) < awaited) {
            next = (next * GROWTH).min(self.full_bytes);
        }
        if next > self.segment_bytes {
            let begun =
                Growth { segment_bytes: next, ready: 0, shorter_left: GROWTH as usize, is_awaited: false };
            self.growth.get_or_insert(begun).is_awaited |= awaited > 0;
        }
    }

    /// A frame waits for longer segments.
    pub(super) fn is_growth_awaited(&self) -> bool {
        self.growth.as_ref().is_some_and(|growth| growth.is_awaited)
    }

    /// The segment that is to be prepared next, if one is.
    pub(crate) fn wanted(&self) -> Option<Wanted> {
        let ahead = match &self.growth {
            Some(growth) if growth.shorter_left == 0 => 0,
            Some(_) => GROWTH as usize,
            None => SPARES - SPARES_SET_ASIDE,
        };
        let own = self.own_wanted > 0 && self.own_ready.is_none_or(|c| usable(c) < self.own_wanted);
        let (capacity, count) = if self.spares < SPARES_SET_ASIDE {
            // Deletes and starts need these, and deletes make the next snapshot smaller.
            (self.segment_bytes, usize::from(self.yields_to_snapshot()))
        } else if self.spares < SPARES_SET_ASIDE + ahead {
            (self.segment_bytes, 1)
        } else if own {
            let capacity = self.own_wanted + self.full_bytes - usable(self.full_bytes);
            // Longer than any other segment: `spare_ready` recognises it by its length.
            (capacity.max(self.full_bytes + frame::ALIGN as u64), 1)
        } else {
            let growth = self.growth.as_ref()?;
            (growth.segment_bytes, SPARES - growth.ready)
        };
        Some(Wanted { capacity, free_bytes: capacity * count as u64, renewal: self.renewal })
    }

    /// Whether a new emergency segment must leave the snapshot its room: without one, the log could never be pruned again. A large
    /// snapshot can spare a segment, and would keep deletes waiting for long.
    fn yields_to_snapshot(&self) -> bool {
        let is_coming = self.compacts && !self.closed && self.renewal.awaits_snapshot();
        is_coming && self.spares == Urgency::Delete.set_aside() && self.snapshot_slack < self.segment_bytes
    }

    /// The length of a segment that was prepared for one large frame and is not needed any more.
    pub(crate) fn take_surplus(&mut self) -> Option<u64> {
        self.surplus.pop()
    }

    /// A spare was prepared. Returns the capacity and the number of spares that are no longer needed.
    pub(crate) fn spare_ready(&mut self, capacity: u64) -> (u64, usize) {
        (self.is_reserve_used_up, self.renewal) = (false, Renewal::Segment);
        if self.missing == 0 {
            self.space = Space::Free;
        }
        if capacity > self.full_bytes {
            self.own_wanted = 0;
            return self.own_ready.replace(capacity).map_or((0, 0), |unneeded| (unneeded, 1));
        }
        let is_longer = self.growth.as_ref().is_some_and(|growth| growth.segment_bytes == capacity);
        // A replica prepares spares in two threads, so the length may have changed meanwhile.
        if !is_longer && capacity != self.segment_bytes {
            return (capacity, 1);
        }
        self.spares += usize::from(!is_longer);
        if let Some(growth) = &mut self.growth {
            growth.ready += usize::from(is_longer);
            growth.shorter_left =
                if is_longer { GROWTH as usize } else { growth.shorter_left.saturating_sub(1) };
            if growth.ready == SPARES {
                self.growth = None;
                let shorter = std::mem::replace(&mut self.segment_bytes, capacity);
                return (shorter, std::mem::replace(&mut self.spares, SPARES));
            }
        }
        (0, 0)
    }

    /// No spare could be prepared. The log stops growing until the next segment is full. Returns the capacity and
    /// the number of spares that are no longer needed.
    pub(crate) fn spare_failed(&mut self, wanted: Wanted) -> (u64, usize) {
        if self.compacts && self.spares < SPARES_SET_ASIDE {
            self.renewal.segment_failed(wanted.renewal);
        }
        self.own_wanted = 0;
        // Growth can wait if no frame waits for it.
        if self.growth.is_none() || self.is_growth_awaited() {
            self.run_short();
        }
        self.growth.take().map_or((0, 0), |growth| (growth.segment_bytes, growth.ready))
    }

    fn run_short(&mut self) {
        if self.space == Space::Free {
            self.space = if self.compacts { Space::Short } else { Space::Full };
        }
    }

    /// Sets the free bytes that the next snapshot lacks. True if this changes which writes are accepted.
    pub(crate) fn set_missing(&mut self, missing: u64) -> bool {
        let changed = (std::mem::replace(&mut self.missing, missing) > 0) != (missing > 0);
        if missing > 0 {
            self.run_short();
        } else if changed && self.spares >= SPARES {
            self.space = Space::Free;
        }
        changed
    }

    /// A snapshot was tried because space had run out. If it freed some, the next attempt to prepare a
    /// segment decides whether that is enough. Otherwise writes are refused until there is space. True
    /// if they were not refused before.
    pub(crate) fn compacted(&mut self, freed: bool) -> bool {
        let before = self.space;
        if before != Space::Free {
            self.space = if freed { Space::Free } else { Space::Full };
        }
        before != Space::Full && self.space == Space::Full
    }

    fn no_space(&self, urgency: Urgency, awaits_segment: bool) -> Error {
        // Full only if neither a segment nor a snapshot that frees space is being prepared.
        let what = match self.missing {
            _ if self.space != Space::Full => return overloaded("prepared segments"),
            0 if self.spares > urgency.set_aside() && !awaits_segment => {
                return overloaded("prepared segments");
            }
            0 => "the disk is full: free some space on it or delete entries".to_owned(),
            missing => format!(
                "the disk is full: a snapshot of the data needs more space than is free; free some space on it or \
                 delete entries, missing_bytes={missing}"
            ),
        };
        Error::new(ErrorKind::DiskFull, what)
    }
}

/// The bytes of a segment that frames may occupy: all but the header and two Marks.
fn usable(capacity: u64) -> u64 {
    capacity.saturating_sub(SEGMENT_HEADER_LEN as u64 + 2 * MARK_FRAME_LEN)
}

/// The longest frame that shares a segment with others.
fn shared_frame_max(capacity: u64) -> u64 {
    usable(capacity) / 2
}

fn overloaded(what: &str) -> Error {
    Error::new(ErrorKind::Overloaded, format!("the log has no room at the moment, what={what}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Settings, halt::Halt, internal::SystemClock, sim::disk::SimDisk};

    #[test]
    fn a_frame_that_is_longer_than_the_buffer_waits_only_for_a_backlog() {
        let (disk, clock) = (Arc::new(SimDisk::new()), Arc::new(SystemClock));
        let config = Config::new(&Settings::new("/data"), disk, clock, [0; 16], false, &Halt::default());
        let mut admission = Admission::new(&config, SPARES, config.segment_bytes);
        let mut admits =
            |frame, queued| admission.admit(frame, 0, Urgency::Write, queued, 60 << 20, Lsn::ZERO).is_ok();
        assert!(!admits(20 << 20, 8 << 20));
        assert!(admits(20 << 20, 100_000));
        assert!(!admits(20 << 20, 0) && !admits(100, 0), "the buffer is full");
    }
}
