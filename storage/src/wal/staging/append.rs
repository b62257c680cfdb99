//! The order of the log: every frame gets its LSN and its position here.
//!
//! A position is a segment and an offset, so rotation depends only on the sequence of frames.

use std::iter::once;

use crate::{
    clock::UnixMillis,
    format::{
        checksum::Salt,
        frame::{Header, Kind},
        segment::{SEGMENT_HEADER_LEN, SegmentHeader},
    },
    lsn::{LogPosition, Lsn},
    settings::Fsync,
    wal::{
        config::{Config, Tail},
        read::Chain,
        rewrite_tail::Active,
        staging::group::{Body, End, Group, MARK_FRAME_LEN, Part},
    },
};

/// Buffers of this size in all are kept beside the last one. Groups overlap, and a new buffer costs a fault per page.
const SPARE_BYTES_MAX: usize = 1 << 20;

/// The open group, and where the next frame goes.
#[derive(Debug)]
pub(super) struct Appender {
    /// Frames that wait for the committer.
    pub group: Group,
    /// Bytes of the groups that were taken, and are not written yet.
    pub in_flight: u64,
    /// The end of the last of them, if it will be synced.
    pub synced_next: Option<Lsn>,
    /// Memory that the next groups use.
    pub spare_buffers: Vec<Vec<u8>>,
    pub last: Lsn,
    pub last_crc: u32,
    /// The last frame of the groups that are written, and its checksum.
    pub written: (Lsn, u32),
    pub next_lsn: u64,
    pub position: LogPosition,
    /// Length of the active segment. Zero until there is one: then the first frame rotates.
    pub capacity: u64,
    pub log_bytes: u64,
    /// The first LSN of the newest damaged segment; 0 if there is none.
    pub abandoned: u64,
    ts: UnixMillis,
    mark_due: bool,
    marks_when_idle: bool,
    salt: Salt,
    dataset_id: [u8; 16],
    /// Of the run that is being written.
    pub run_id: [u8; 16],
}

impl Appender {
    pub(super) fn new(config: &Config, tail: Tail, active: Option<&Active>) -> Appender {
        let mut appender = Appender {
            group: Group { last: Lsn(tail.lsn), ..Group::default() },
            in_flight: 0,
            synced_next: None,
            spare_buffers: Vec::new(),
            last: Lsn(tail.lsn),
            last_crc: tail.crc,
            written: (Lsn(tail.lsn), tail.crc),
            next_lsn: tail.lsn + 1,
            position: tail.end,
            capacity: active.map_or(0, |active| active.capacity),
            log_bytes: 0,
            abandoned: 0,
            ts: tail.ts,
            mark_due: false,
            marks_when_idle: config.fsync != Fsync::Never,
            salt: config.salt,
            dataset_id: config.dataset_id,
            run_id: config.run_id,
        };
        appender.group.behind = appender.end();
        appender
    }

    /// The next frame follows `tail`, in a new segment.
    pub(super) fn restart_behind(&mut self, tail: Tail) {
        assert!(self.group.frames == 0 && self.in_flight == 0, "all frames are durable");
        // There may be a Mark for the old segment in it.
        self.group = Group { last: Lsn(tail.lsn), ..Group::default() };
        (self.last, self.last_crc, self.next_lsn) = (Lsn(tail.lsn), tail.crc, tail.lsn + 1);
        self.written = (self.last, self.last_crc);
        (self.position, self.capacity, self.ts, self.mark_due) = (tail.end, 0, tail.ts, false);
        self.group.behind = self.end();
    }

    /// Whether a frame of this length goes to the active segment.
    pub(super) fn fits(&self, frame_len: u64) -> bool {
        let mark_len = if self.group.parts.is_empty() { MARK_FRAME_LEN } else { 0 };
        // The last Mark of a segment, the one after a pause, always finds room.
        self.position.offset + mark_len + frame_len + MARK_FRAME_LEN <= self.capacity
    }

    /// Whether the active segment is damaged, and the next frame would give a new one another name.
    pub(super) fn is_abandoned(&self) -> bool {
        self.position.segment == self.abandoned && self.next_lsn > self.abandoned
    }

    fn end(&self) -> End {
        let Appender { last, last_crc, ts, position, capacity, log_bytes, .. } = *self;
        End { last, last_crc, ts, position, capacity, log_bytes }
    }

    /// Drops the groups that were taken, and the open one: the next frame follows the written ones. Returns the lengths
    /// of the segments that they would have begun, and the last LSN that was assigned.
    pub(super) fn forget(&mut self, group: Group, later: Vec<Group>) -> (Vec<u64>, Lsn) {
        let behind = group.behind;
        let open = std::mem::take(&mut self.group);
        let begun = once(&group).chain(&later).chain([&open]).flat_map(|group| &group.parts);
        let begun = begun.filter_map(|part| Some(part.begins.as_ref()?.prepared_len)).collect();
        let last = self.last;
        let End { position, capacity, ts, log_bytes, .. } = behind;
        (self.last, self.last_crc, self.next_lsn) = (behind.last, behind.last_crc, behind.last.0 + 1);
        (self.position, self.capacity, self.ts, self.log_bytes) = (position, capacity, ts, log_bytes);
        (self.in_flight, self.synced_next) = (0, None);
        // There may be no segment yet, or its last Mark may be written already.
        self.mark_due = self.marks_when_idle && position.offset + MARK_FRAME_LEN <= capacity;
        self.group = Group { last: self.last, behind, ..Group::default() };
        (begun, last)
    }

    /// What the next frame follows.
    pub(super) fn chain(&self) -> Chain {
        Chain { lsn: self.last.0, crc: self.last_crc, ts: self.ts }
    }

    /// Bytes of the buffers that are in use.
    pub(super) fn queued(&self) -> u64 {
        self.in_flight + self.group.bytes
    }

    /// Appends a frame, to a new segment of the length `rotate_to` if that is given.
    #[inline]
    pub(super) fn append(
        &mut self,
        kind: Kind,
        body: Body<'_>,
        now: UnixMillis,
        rotate_to: Option<u64>,
    ) -> Lsn {
        self.ts = self.ts.max(now);
        if let Some(capacity) = rotate_to {
            self.rotate(capacity);
        } else if self.group.parts.is_empty() {
            self.begin_part(None);
        }
        let frame_len = body.frame_len();
        assert!(self.fits(frame_len), "frame_len={frame_len} capacity={}", self.capacity);
        let lsn = Lsn(self.next_lsn);
        let header = Header { kind, lsn: lsn.0, prev: self.last_crc, ts: self.ts };
        let head = header.encode(body.len(), body.crc, self.salt);
        self.last_crc = u32::from_le_bytes(head[..4].try_into().expect("four bytes"));
        self.last = lsn;
        self.next_lsn = lsn.0 + 1;
        self.position.offset += frame_len;
        self.log_bytes += frame_len;
        self.mark_due = self.marks_when_idle;
        self.group.push(&head, body, frame_len);
        self.group.last = lsn;
        self.group.frames += 1;
        lsn
    }

    /// The next frame begins a segment of this length.
    fn rotate(&mut self, capacity: u64) {
        let header = SegmentHeader {
            dataset_id: self.dataset_id,
            salt: self.salt,
            run_id: self.run_id,
            first_lsn: self.next_lsn,
            prev_crc: self.last_crc,
            prev_lsn: self.last.0,
            prev_segment: self.position.segment,
            prev_end: self.position.offset,
            created: self.ts,
            prepared_len: capacity,
        };
        self.position = LogPosition { segment: self.next_lsn, offset: SEGMENT_HEADER_LEN as u64 };
        self.capacity = capacity;
        self.begin_part(Some(header));
    }

    /// Begins the part of the group that goes to one segment, with room for its Mark.
    fn begin_part(&mut self, begins: Option<SegmentHeader>) {
        let mut bytes = self.spare_buffers.pop().unwrap_or_default();
        bytes.clear();
        bytes.resize(MARK_FRAME_LEN as usize, 0);
        let (lsn, prev) = (self.last.0, self.last_crc);
        let mark = Header { kind: Kind::Mark, lsn, prev, ts: self.ts };
        let at = self.position;
        self.group.parts.push(Part { begins, at, mark, bytes, shared: Vec::new(), len: MARK_FRAME_LEN });
        self.group.bytes += MARK_FRAME_LEN;
        self.position.offset += MARK_FRAME_LEN;
        self.log_bytes += MARK_FRAME_LEN;
    }

    /// Appends a lone Mark after a pause; false if none is due.
    pub(super) fn append_mark(&mut self) -> bool {
        let due = self.mark_due && self.group.parts.is_empty() && self.in_flight == 0;
        if due {
            self.mark_due = false;
            assert!(self.position.offset + MARK_FRAME_LEN <= self.capacity, "room was kept for this Mark");
            self.begin_part(None);
            self.group.last = self.last;
            self.group.sync = true;
        }
        due
    }

    /// Neither frames nor a Mark wait for the committer's timer.
    pub(super) fn is_idle(&self) -> bool {
        self.group.parts.is_empty() && !self.mark_due
    }

    /// Takes the open group if it holds anything or a sync is due, and begins a new one.
    pub(super) fn take(&mut self, sync: bool) -> Option<Group> {
        if self.group.parts.is_empty() && !sync {
            return None;
        }
        let next = Group { last: self.last, behind: self.end(), ..Group::default() };
        let mut group = std::mem::replace(&mut self.group, next);
        group.sync |= sync;
        group.end = (self.last, self.last_crc);
        self.in_flight += group.bytes;
        self.synced_next = group.sync.then_some(self.last);
        Some(group)
    }

    /// The group is written.
    pub(super) fn done(&mut self, mut group: Group) {
        self.in_flight -= group.bytes;
        self.written = group.end;
        self.synced_next.take_if(|_| self.in_flight == 0);
        if let Some(part) = group.parts.pop() {
            if self.spare_buffers.iter().map(Vec::capacity).sum::<usize>() > SPARE_BYTES_MAX {
                self.spare_buffers.clear();
            }
            self.spare_buffers.push(part.bytes);
        }
    }
}
