//! Chooses the decoders of a log, so that one reader judges the logs of all releases.

use super::{
    Defect,
    checksum::Salt,
    early_v1,
    frame::{self, Frame},
    payload::{self, Payload},
    segment::SegmentHeader,
};

/// How the bytes of a log are laid out. The MANIFEST of its directory decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// What this release writes.
    V1,
    /// See [`early_v1`].
    EarlyV1,
}

impl Layout {
    /// The layout of a segment without its MANIFEST. Early version 1 has a time where version 1 has a file length,
    /// and every time after February 1970 is larger than any length.
    pub(crate) fn of_segment(bytes: &[u8]) -> Layout {
        match early_v1::decode_segment_header(bytes) {
            Ok(header) if header.created.0 > u64::from(u32::MAX) => Layout::EarlyV1,
            _ => Layout::V1,
        }
    }

    pub(crate) fn segment_header(self, bytes: &[u8]) -> Result<SegmentHeader, Defect> {
        match self {
            Layout::V1 => SegmentHeader::decode(bytes),
            Layout::EarlyV1 => early_v1::decode_segment_header(bytes),
        }
    }

    pub(crate) fn frame(self, bytes: &[u8], salt: Salt) -> Result<Frame<'_>, Defect> {
        match self {
            Layout::V1 => frame::decode(bytes, salt),
            Layout::EarlyV1 => early_v1::decode_frame(bytes, salt),
        }
    }

    pub(crate) fn payload<'a>(self, frame: &Frame<'a>) -> Result<Payload<'a>, Defect> {
        match self {
            Layout::V1 => payload::decode(frame),
            Layout::EarlyV1 => early_v1::decode_payload(frame),
        }
    }
}
