//! A group: the frames that the committer writes in one turn, encoded as in the segments.

use crate::{
    allocator::reserve_resident,
    clock::UnixMillis,
    format::{
        checksum::crc32,
        frame::{self, Header},
        payload::{MARK_LEN, RUN_START_LEN},
        segment::SegmentHeader,
    },
    lsn::{LogPosition, Lsn},
};

/// Bytes on disk of a Mark.
pub(crate) const MARK_FRAME_LEN: u64 = frame::disk_len(MARK_LEN) as u64;
/// Bytes on disk of the first frame of a run.
pub(crate) const RUN_START_FRAME_LEN: u64 = frame::disk_len(RUN_START_LEN) as u64;
/// Values from this size on are not copied into the buffer.
const SHARE_LEN_MIN: usize = 64 << 10;

/// Bytes that stay where they are until the committer has written them.
pub(crate) type SharedBytes = Box<dyn AsRef<[u8]> + Send + Sync>;

/// The payload of a frame, in two pieces, and its checksum, computed before the staging buffer is locked.
pub struct Body<'a> {
    head: &'a [u8],
    tail: &'a [u8],
    shared: Option<SharedBytes>,
    pub(super) crc: u32,
}

impl<'a> Body<'a> {
    /// A payload that is copied.
    pub fn copied(payload: &'a [u8]) -> Self {
        Body { head: payload, tail: &[], shared: None, crc: crc32(&[payload]) }
    }

    /// A payload that is copied, and whose checksum is known.
    pub(crate) fn verified(payload: &'a [u8], crc: u32) -> Self {
        Body { head: payload, tail: &[], shared: None, crc }
    }

    /// A payload of two pieces that are copied.
    pub(crate) fn joined(head: &'a [u8], tail: &'a [u8]) -> Self {
        Body { head, tail, shared: None, crc: crc32(&[head, tail]) }
    }

    /// A payload whose second piece is the value; `share` returns a handle on the same bytes. If
    /// the value is large, the handle is kept instead of a copy.
    #[inline]
    pub fn with_value(head: &'a [u8], value: &'a [u8], share: impl FnOnce() -> SharedBytes) -> Self {
        let shared = (value.len() >= SHARE_LEN_MIN).then(share);
        Body { head, tail: value, shared, crc: crc32(&[head, value]) }
    }

    pub(super) fn len(&self) -> usize {
        self.head.len() + self.tail.len()
    }

    /// Bytes on disk of the frame.
    pub fn frame_len(&self) -> u64 {
        frame::disk_len(self.len()) as u64
    }
}

impl std::fmt::Debug for Body<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Body({} bytes)", self.len())
    }
}

/// The bytes that go to one segment in one write.
pub(crate) struct Part {
    /// This part begins a segment with this header.
    pub begins: Option<SegmentHeader>,
    /// Where it goes.
    pub at: LogPosition,
    /// The Mark in front, whose content is filled in when it is written.
    pub mark: Header,
    /// The frames; the first `MARK_FRAME_LEN` bytes are left for the Mark.
    pub bytes: Vec<u8>,
    /// Large values: each belongs before the byte at this position of `bytes`.
    pub shared: Vec<(usize, SharedBytes)>,
    /// Length on disk.
    pub len: u64,
}

impl std::fmt::Debug for Part {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Part({} bytes at {})", self.len, self.at)
    }
}

/// Where the log ends.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct End {
    pub last: Lsn,
    pub last_crc: u32,
    pub ts: UnixMillis,
    pub position: LogPosition,
    /// Length of the segment.
    pub capacity: u64,
    pub log_bytes: u64,
}

/// What one turn of the committer writes.
#[derive(Debug, Default)]
pub(crate) struct Group {
    /// The end of the log without this group.
    pub(super) behind: End,
    /// Once it is taken: the last frame of the log with it, and its checksum.
    pub(super) end: (Lsn, u32),
    /// In order; more than one only if the log rotated.
    pub parts: Vec<Part>,
    /// Number of frames in it, without Marks.
    pub frames: usize,
    /// The last LSN assigned.
    pub last: Lsn,
    /// A caller waits for the disk.
    pub sync: bool,
    /// Bytes on disk of this group, including large values that are not copied.
    pub bytes: u64,
}

impl Group {
    /// Its frames, one behind the other, without Marks.
    pub(crate) fn frame_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        reserve_resident(&mut out, self.bytes as usize);
        for part in &self.parts {
            let mut from = MARK_FRAME_LEN as usize;
            for (at, shared) in &part.shared {
                out.extend_from_slice(&part.bytes[from..*at]);
                out.extend_from_slice((**shared).as_ref());
                from = *at;
            }
            out.extend_from_slice(&part.bytes[from..]);
        }
        out
    }

    /// Whether writing it begins a segment.
    pub(crate) fn begins_segment(&self) -> bool {
        self.parts.iter().any(|part| part.begins.is_some())
    }

    /// The first LSN that can be in it.
    pub(super) fn first(&self) -> Lsn {
        Lsn(self.parts.first().map_or(self.last.0, |p| p.mark.lsn) + 1)
    }

    /// Appends a frame to the last part.
    #[inline]
    pub(super) fn push(&mut self, head: &[u8], body: Body<'_>, frame_len: u64) {
        let part = self.parts.last_mut().expect("placed before");
        let payload_len = body.len();
        part.bytes.extend_from_slice(head);
        part.bytes.extend_from_slice(body.head);
        match body.shared {
            Some(shared) => part.shared.push((part.bytes.len(), shared)),
            None => part.bytes.extend_from_slice(body.tail),
        }
        let padding = payload_len.next_multiple_of(frame::ALIGN) - payload_len;
        part.bytes.extend_from_slice(&[0; frame::ALIGN][..padding]);
        part.len += frame_len;
        self.bytes += frame_len;
    }
}
