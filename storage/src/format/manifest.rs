//! The MANIFEST: what a data directory is, and what it must contain. Small, whole, checksummed,
//! in two generations with the same content.
//!
//! ```text
//!  0 [8] magic "EMBRKMAN"
//!  8 u16 format version   10 u16 zero   12 u32 body length
//! 16 u64 generation       of two valid ones the higher one counts
//! 24 u32 CRC-32 of bytes 0..24 and the body
//! 28     body: bincode 2 (little-endian, fixed-width integers) of `Manifest`
//! ```
//!
//! Bytes behind the body are ignored: the file is overwritten in place and never shrinks.

use bincode::{
    Decode, Encode,
    config::{Configuration, Fixint, Limit, LittleEndian},
};

use super::{Defect, FORMAT_VERSION, FORMAT_VERSION_LATEST, checksum::crc32, reader::Reader};

/// The longest body that is read or written: some ten thousand segments.
pub(crate) const MANIFEST_BODY_MAX: usize = 1 << 20;

/// Feature bit: the segments may still be in `wal/migration/`, and those in `wal/` of early version 1.
pub(crate) const MIGRATING: u32 = 1 << 31;

/// The feature bits of a format version: one for each version after the first, from bit 30 downwards.
pub(crate) const fn version_bits(version: u16) -> u32 {
    !(u32::MAX >> (version - FORMAT_VERSION)) >> 1
}

/// The bits of all versions.
pub(crate) const VERSIONS: u32 = version_bits(FORMAT_VERSION_LATEST);

const MAGIC: [u8; 8] = *b"EMBRKMAN";
const HEAD_LEN: usize = 28;

const CODEC: Configuration<LittleEndian, Fixint, Limit<MANIFEST_BODY_MAX>> = bincode::config::standard()
    .with_little_endian()
    .with_fixed_int_encoding()
    .with_limit::<MANIFEST_BODY_MAX>();

/// What a data directory is, and what it must contain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Manifest {
    /// Random, for life, the same on replicas.
    pub dataset_id: [u8; 16],
    /// Random, for life; which copy of the data set this is.
    pub node_id: [u8; 16],
    /// Seed of all header checksums. Secret.
    pub salt: u64,
    /// Features that a reader must know. Bit 30: format version 2; with bit 29: version 3. Bit 31: a migration is unfinished.
    pub features: u32,
    /// The snapshot that recovery starts from.
    pub snapshot: Option<SnapshotMeta>,
    /// The segments that exist, in order; only the last one may still grow.
    pub segments: Vec<SegmentMeta>,
    /// The log begins behind this frame: 0, or the begin of a snapshot that was copied from another node.
    /// Segments with a lower number belong to what the copy has replaced.
    pub log_after: u64,
    /// Another node wrote the last frames and may still be writing. A primary on this copy begins a new term.
    pub is_copy: bool,
    /// Where the log ends, if the last stop was clean.
    pub clean: Option<CleanStop>,
    /// No start may set its clock (ms since 1970) before this.
    pub clock_floor_ms: u64,
}

/// One snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SnapshotMeta {
    /// Every frame up to here is in it; the name of its directory.
    pub begin: u64,
    /// The chain at `begin`.
    pub begin_crc: u32,
    /// Frames up to here may be in it.
    pub end: u64,
    /// The chain at `end`, as the footers of its files have it. A migration changes the chain behind `begin`, so do
    /// not compare it with the log.
    pub end_crc: u32,
    /// The time of that frame (ms since 1970).
    pub end_ms: u64,
    /// The runs that have written the frames up to `begin`, oldest first; at most the last 1,000.
    pub runs: Vec<Run>,
    /// Its files, by number.
    pub groups: Vec<GroupMeta>,
    /// For keys in the i-th range of the hashes (`Index::hash`), the snapshot contains every frame up to the LSN
    /// `seen[i]`, and replay skips those frames. The length is a power of two, or zero if that is unknown.
    pub seen: Vec<u64>,
    /// The configuration of the data set, of a frame up to `end`.
    pub config: ConfigMeta,
}

/// The configuration of a data set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ConfigMeta {
    /// The frame that wrote it; zero if none has.
    pub lsn: u64,
    /// Its content.
    pub bytes: Vec<u8>,
}

impl SnapshotMeta {
    /// Bytes of all its files.
    pub fn bytes(&self) -> u64 {
        self.groups.iter().map(|g| g.len).sum()
    }

    /// Entries in all its files.
    pub fn entries(&self) -> u64 {
        self.groups.iter().map(|g| g.entries).sum()
    }

    /// The bytes that describe the snapshot to another node: bincode, as in the MANIFEST.
    pub fn encode(&self) -> Vec<u8> {
        bincode::encode_to_vec(self, CODEC).expect("the description of a snapshot encodes")
    }

    /// Reads a description that came from another node.
    ///
    /// # Errors
    /// `Malformed`.
    pub fn decode(bytes: &[u8]) -> Result<SnapshotMeta, Defect> {
        match bincode::decode_from_slice(bytes, CODEC) {
            Ok((meta, used)) if used == bytes.len() => Ok(meta),
            _ => Err(Defect::Malformed),
        }
    }
}

/// The frames that one primary has written between a start and its end. Two histories are the same up to a
/// frame if that frame is in a run of both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Run {
    /// Random.
    pub id: [u8; 16],
    /// Its first frame, which names the run.
    pub first: u64,
    /// Its last frame, as far as this history goes.
    pub last: u64,
}

/// One file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GroupMeta {
    /// Exact length in bytes.
    pub len: u64,
    /// Entries in it.
    pub entries: u64,
}

/// One log segment.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SegmentMeta {
    /// Its first LSN, which is its name.
    pub first_lsn: u64,
    /// Exact length in bytes once sealed; 0 for the active one.
    pub end: u64,
}

/// Proof of a clean stop: the log ends exactly here.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CleanStop {
    /// The last segment.
    pub segment: u64,
    /// Its exact length in bytes.
    pub end: u64,
    /// The last replicated LSN.
    pub last_lsn: u64,
    /// Its header checksum.
    pub last_crc: u32,
}

impl Manifest {
    /// The format version of the data set.
    pub fn format_version(&self) -> u16 {
        FORMAT_VERSION + ((self.features & VERSIONS) << 1).leading_ones() as u16
    }

    /// The bytes of one generation.
    pub fn encode(&self, generation: u64) -> Vec<u8> {
        let body = bincode::encode_to_vec(self, CODEC).expect("a manifest of bounded size encodes");
        assert!(body.len() <= MANIFEST_BODY_MAX, "body_len={}", body.len());
        let mut out = Vec::with_capacity(HEAD_LEN + body.len());
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&self.format_version().to_le_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&(body.len() as u32).to_le_bytes());
        out.extend_from_slice(&generation.to_le_bytes());
        out.extend_from_slice(&crc32(&[&out, &body]).to_le_bytes());
        out.extend_from_slice(&body);
        out
    }

    /// Checks and reads one generation: its number and its content.
    ///
    /// # Errors
    /// The [`Defect`]; `Magic` and `Version` are reported before the checksum.
    pub fn decode(bytes: &[u8]) -> Result<(u64, Manifest), Defect> {
        let (generation, manifest) = decode_as::<Manifest>(bytes)?;
        match manifest.features & !version_bits(manifest.format_version()) {
            0 if bytes[MAGIC.len()..].starts_with(&manifest.format_version().to_le_bytes()) => {
                Ok((generation, manifest))
            }
            0 => Err(Defect::Reserved),
            bits => Err(Defect::Features(bits)),
        }
    }
}

/// Checks one generation, and reads its number and its body. Does not look at feature bits.
pub(crate) fn decode_as<T: Decode<()>>(bytes: &[u8]) -> Result<(u64, T), Defect> {
    let mut r = Reader::new(bytes);
    if r.array()? != MAGIC {
        return Err(Defect::Magic);
    }
    let version = r.u16()?;
    if version > FORMAT_VERSION_LATEST {
        return Err(Defect::Version(version));
    }
    let zero = r.u16()?;
    let body_len = r.u32()? as usize;
    let generation = r.u64()?;
    let crc = r.u32()?;
    if body_len > MANIFEST_BODY_MAX {
        return Err(Defect::Length);
    }
    let body = r.bytes(body_len)?;
    if crc != crc32(&[&bytes[..HEAD_LEN - 4], body]) {
        return Err(Defect::PayloadChecksum);
    }
    if zero != 0 || version == 0 {
        return Err(Defect::Reserved);
    }
    match bincode::decode_from_slice(body, CODEC) {
        Ok((content, used)) if used == body.len() => Ok((generation, content)),
        _ => Err(Defect::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sample() -> Manifest {
        Manifest {
            dataset_id: [1; 16],
            node_id: [2; 16],
            salt: 3,
            features: 0,
            snapshot: Some(SnapshotMeta {
                begin: 5,
                begin_crc: 6,
                end: 7,
                end_crc: 8,
                end_ms: 9,
                runs: vec![Run { id: [4; 16], first: 1, last: 5 }],
                groups: vec![GroupMeta { len: 9, entries: 10 }],
                seen: vec![6, 8],
                config: ConfigMeta { lsn: 6, bytes: vec![1, 2] },
            }),
            segments: vec![SegmentMeta { first_lsn: 1, end: 4242 }, SegmentMeta { first_lsn: 6, end: 0 }],
            log_after: 3,
            is_copy: true,
            clean: Some(CleanStop { segment: 6, end: 5000, last_lsn: 8, last_crc: 11 }),
            clock_floor_ms: 12,
        }
    }

    #[test]
    fn a_manifest_survives_the_round_trip_with_old_bytes_behind_it() {
        let mut bytes = sample().encode(17);
        bytes.extend_from_slice(&[0xaa; 100]);
        assert_eq!(Manifest::decode(&bytes), Ok((17, sample())));
    }

    #[test]
    fn every_single_bit_flip_is_detected() {
        let bytes = sample().encode(17);
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Manifest::decode(&damaged).is_err(), "bit={bit}");
        }
    }

    proptest! {
        #[test]
        fn hostile_bodies_with_a_right_checksum_never_panic(body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut bytes = Vec::new();
            bytes.extend_from_slice(&MAGIC);
            bytes.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
            bytes.extend_from_slice(&[0; 2]);
            bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
            bytes.extend_from_slice(&1u64.to_le_bytes());
            bytes.extend_from_slice(&crc32(&[&bytes, &body]).to_le_bytes());
            bytes.extend_from_slice(&body);
            let outcome = Manifest::decode(&bytes);
            prop_assert!(outcome.is_ok() || outcome.is_err());
        }
    }
}
