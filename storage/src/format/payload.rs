//! What the payload of each frame kind holds.
//!
//! ```text
//! Put, Delete, Touch   one op (format::op) of that kind
//! Txn, Move            varint count (>= 1), then the ops; at most one op per key
//! Txn with flushes     from version 5: u8 0, varint count (>= 1), then each as in Flush; varint count (>= 0),
//!                      then the ops, which apply after the flushes
//! Remove               u8 reason (1 expired; evicted: 2 byte limit, 4 entry limit, 5 at a start; 6 a copy
//!                      of an entry that another data set serves), varint count (>= 1), then per entry:
//!                      varint namespace, varint key length, key, varint version;
//!                      or u8 3 and varint LSN: all strings that were last written before it, evicted;
//!                      with LSN 0 the frame changes nothing
//! Flush                u8 scope (0 all, 1 one namespace), varint namespace (0 for all)
//! RunStart             [16] run id, [16] node id, u64 previous LSN, u32 previous header_crc
//! Config               the configuration of the data set from now on, at most 256 KiB
//! Mark                 [16] run id, u64 segment, u64 offset, u64 wall ms: every byte of the log
//!                      before (segment, offset) was durable when this was written
//! ```

use super::{
    Defect, FORMAT_VERSION, FORMAT_VERSION_COLLECTIONS, FORMAT_VERSION_FLUSHES, FORMAT_VERSION_LATEST,
    FORMAT_VERSION_MOVES, FORMAT_VERSION_RENAMES,
    collection::Tag,
    frame::{Frame, Kind},
    op::{Key, Op, decode_key},
    reader::{Reader, put_varint},
};
use crate::{
    clock::UnixMillis,
    limits::CONFIG_LEN_MAX,
    lsn::{LogPosition, Lsn},
};

/// Length of a Mark's payload.
pub const MARK_LEN: usize = 40;

/// Length of the payload that begins a run.
pub(crate) const RUN_START_LEN: usize = 44;

/// Begins a transaction with flushes. No other has this count of ops.
const WITH_FLUSHES: u8 = 0;

/// Why the engine removed an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// Its deadline passed.
    Expired,
    /// The cache was full.
    Evicted(Limit),
    /// The entry is a copy: another data set serves its key. Clients of this one see nothing of it.
    Elsewhere,
}

/// Which limit an entry was evicted for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Limit {
    /// The limit of bytes.
    Bytes,
    /// The limit of entries.
    Items,
    /// Either limit, during a start: it was lowered since the last run.
    AtStart,
}

impl Limit {
    /// All of them.
    pub const ALL: [Limit; 3] = [Limit::Bytes, Limit::Items, Limit::AtStart];
}

/// The proof that bytes were durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The run that began its segment, even if a later run writes the Mark.
    pub run_id: [u8; 16],
    /// Everything before this position was durable.
    pub durable: LogPosition,
    /// The engine's clock.
    pub wall: UnixMillis,
}

/// The beginning of a run: which node writes from here on, and which frame it continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunStart {
    /// Random. Two histories are the same as long as their runs have the same ids.
    pub run_id: [u8; 16],
    /// The node that writes the run.
    pub node_id: [u8; 16],
    /// The last LSN before the run. The LSNs between it and this frame are never used.
    pub prev_lsn: u64,
    /// The header checksum of that frame.
    pub prev_crc: u32,
}

/// A decoded payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payload<'a> {
    /// One op.
    Op(Op<'a>),
    /// Any [flushes](Ops::flushes) and then several ops, all or nothing.
    Txn(Ops<'a>),
    /// Several ops, all or nothing, on entries of another data set, which move here or have moved away.
    Move(Ops<'a>),
    /// Entries that expired or were evicted.
    Remove(Reason, Removals<'a>),
    /// All entries that were last written before this LSN were evicted together.
    EvictBefore(Lsn),
    /// Removes all entries of one namespace, or of all.
    Flush(Option<u16>),
    /// The beginning of a run.
    RunStart(RunStart),
    /// The configuration of the data set from now on.
    Config(&'a [u8]),
    /// A durability proof.
    Mark(Mark),
}

/// The flushes and the ops of a transaction; every one was checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ops<'a> {
    flushes: &'a [u8],
    ops: &'a [u8],
}

/// The entries of a removal; every one was checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removals<'a>(&'a [u8]);

impl<'a> Ops<'a> {
    /// Checks consecutive ops, as in a transaction.
    ///
    /// # Errors
    /// The [`Defect`] of the first byte that no encoder writes.
    pub fn parse(bytes: &'a [u8]) -> Result<Ops<'a>, Defect> {
        let mut r = Reader::new(bytes);
        while r.remaining() > 0 {
            Op::decode(&mut r)?;
        }
        Ok(Ops { flushes: &[], ops: bytes })
    }

    /// The namespaces that are emptied before the ops apply; `None` means all.
    pub fn flushes(self) -> impl Iterator<Item = Option<u16>> {
        let mut r = Reader::new(self.flushes);
        std::iter::from_fn(move || {
            (r.remaining() > 0).then(|| decode_flush(&mut r).expect("checked by decode"))
        })
    }

    /// The ops in order.
    pub fn iter(self) -> impl Iterator<Item = Op<'a>> {
        let mut r = Reader::new(self.ops);
        std::iter::from_fn(move || {
            (r.remaining() > 0).then(|| Op::decode(&mut r).expect("checked by decode"))
        })
    }
}

impl<'a> Removals<'a> {
    /// The keys, each with the version that was removed.
    pub fn iter(self) -> impl Iterator<Item = (Key<'a>, u64)> {
        let mut r = Reader::new(self.0);
        std::iter::from_fn(move || {
            (r.remaining() > 0).then(|| decode_removal(&mut r).expect("checked by decode"))
        })
    }
}

/// Reads the payload of a frame that verified.
///
/// # Errors
/// The [`Defect`] of the first byte that no encoder writes: the checksums were right, so this is
/// a newer format or a defect of the writer, never a torn write.
pub fn decode<'a>(frame: &Frame<'a>) -> Result<Payload<'a>, Defect> {
    let mut r = Reader::new(frame.payload);
    let payload = match frame.header.kind {
        kind @ (Kind::Put | Kind::Delete | Kind::Touch) => {
            let op = decode_op(&mut r, kind)?;
            if op_kind(&op) != kind {
                return Err(Defect::Malformed);
            }
            Payload::Op(op)
        }
        Kind::Txn if frame.payload.first() == Some(&WITH_FLUSHES) => Payload::Txn(decode_flushing(&mut r)?),
        Kind::Txn => Payload::Txn(decode_ops(&mut r, Kind::Txn)?),
        Kind::Move => Payload::Move(decode_ops(&mut r, Kind::Move)?),
        Kind::Remove => {
            let form = r.u8()?;
            let mut removals = || checked(&mut r, |r| decode_removal(r).map(drop)).map(Removals);
            match form {
                1 => Payload::Remove(Reason::Expired, removals()?),
                2 => Payload::Remove(Reason::Evicted(Limit::Bytes), removals()?),
                4 => Payload::Remove(Reason::Evicted(Limit::Items), removals()?),
                5 => Payload::Remove(Reason::Evicted(Limit::AtStart), removals()?),
                6 => Payload::Remove(Reason::Elsewhere, removals()?),
                3 => Payload::EvictBefore(Lsn(r.varint()?)),
                _ => return Err(Defect::Unknown),
            }
        }
        Kind::Flush => Payload::Flush(decode_flush(&mut r)?),
        Kind::RunStart => Payload::RunStart(RunStart {
            run_id: r.array()?,
            node_id: r.array()?,
            prev_lsn: r.u64()?,
            prev_crc: r.u32()?,
        }),
        Kind::Config if r.remaining() > CONFIG_LEN_MAX => return Err(Defect::Length),
        Kind::Config => Payload::Config(r.bytes(r.remaining())?),
        Kind::Mark => Payload::Mark(Mark {
            run_id: r.array()?,
            durable: LogPosition { segment: r.u64()?, offset: r.u64()? },
            wall: UnixMillis(r.u64()?),
        }),
    };
    r.finish()?;
    Ok(payload)
}

fn decode_ops<'a>(r: &mut Reader<'a>, kind: Kind) -> Result<Ops<'a>, Defect> {
    checked(r, |r| decode_op(r, kind).map(drop)).map(|ops| Ops { flushes: &[], ops })
}

fn decode_flushing<'a>(r: &mut Reader<'a>) -> Result<Ops<'a>, Defect> {
    r.u8()?;
    let flushes = checked(r, |r| decode_flush(r).map(drop))?;
    let mut behind = *r;
    if behind.varint()? == 0 {
        *r = behind;
        return Ok(Ops { flushes, ops: &[] });
    }
    decode_ops(r, Kind::Txn).map(|ops| Ops { flushes, ..ops })
}

/// An op of the log, which holds no parts.
fn decode_op<'a>(r: &mut Reader<'a>, kind: Kind) -> Result<Op<'a>, Defect> {
    match Op::decode(r)? {
        Op::Put(put) if put.type_tag != 0 && matches!(Tag::of_put(&put), Tag::Part(_)) => {
            Err(Defect::Malformed)
        }
        op if kind != Kind::Txn && op.is_rename() => Err(Defect::Malformed),
        op => Ok(op),
    }
}

impl Payload<'_> {
    /// The namespaces that it empties, before any of its ops apply; `None` means all.
    pub fn flushes(&self) -> impl Iterator<Item = Option<u16>> {
        let (alone, ops) = match *self {
            Payload::Flush(namespace) => (Some(namespace), None),
            Payload::Txn(ops) => (None, Some(ops)),
            _ => (None, None),
        };
        alone.into_iter().chain(ops.into_iter().flat_map(Ops::flushes))
    }

    /// The first format version that has all that it holds.
    pub(crate) fn format_version(&self) -> u16 {
        let of_op = |op: Op<'_>| match op {
            _ if op.is_move() => FORMAT_VERSION_MOVES,
            _ if op.is_rename() => FORMAT_VERSION_RENAMES,
            Op::Put(put) if put.type_tag != 0 => FORMAT_VERSION_COLLECTIONS,
            _ => FORMAT_VERSION,
        };
        match *self {
            Payload::Op(op) => of_op(op),
            Payload::Txn(ops) if !ops.flushes.is_empty() => FORMAT_VERSION_FLUSHES,
            Payload::Txn(ops) | Payload::Move(ops) => ops.iter().map(of_op).fold(FORMAT_VERSION, u16::max),
            Payload::Config(bytes) => version_of_config(bytes),
            _ => FORMAT_VERSION,
        }
    }
}

/// The format version that a configuration needs. The server begins it with any version above 1.
pub(crate) fn version_of_config(bytes: &[u8]) -> u16 {
    match bytes.strip_prefix(br#"{"format":"#) {
        Some([digit @ b'2'..=b'9', b',', ..]) => FORMAT_VERSION_LATEST.min((digit - b'0').into()),
        _ => FORMAT_VERSION,
    }
}

/// The frame kind of a single op.
pub fn op_kind(op: &Op<'_>) -> Kind {
    match op {
        Op::Put(_) => Kind::Put,
        Op::Delete(_) => Kind::Delete,
        Op::Touch { .. } => Kind::Touch,
    }
}

/// Appends the payload of a transaction, or of a move.
pub fn encode_txn(ops: &[Op<'_>], out: &mut Vec<u8>) {
    encode_txn_head(&[], ops.len() as u64, out);
    for op in ops {
        op.encode(out);
    }
}

/// Appends the part of a transaction's payload that precedes this number of ops.
pub fn encode_txn_head(flushes: &[Option<u16>], ops: u64, out: &mut Vec<u8>) {
    if !flushes.is_empty() {
        out.push(WITH_FLUSHES);
        put_varint(out, flushes.len() as u64);
        flushes.iter().for_each(|namespace| encode_flush(*namespace, out));
    }
    put_varint(out, ops);
}

/// Appends the payload of a removal.
pub fn encode_remove<'k>(
    reason: Reason,
    entries: impl ExactSizeIterator<Item = (Key<'k>, u64)>,
    out: &mut Vec<u8>,
) {
    out.push(match reason {
        Reason::Expired => 1,
        Reason::Evicted(Limit::Bytes) => 2,
        Reason::Evicted(Limit::Items) => 4,
        Reason::Evicted(Limit::AtStart) => 5,
        Reason::Elsewhere => 6,
    });
    put_varint(out, entries.len() as u64);
    for (key, version) in entries {
        put_varint(out, u64::from(key.namespace));
        put_varint(out, key.bytes.len() as u64);
        out.extend_from_slice(key.bytes);
        put_varint(out, version);
    }
}

/// The payload of a removal of all entries that were last written before `lsn`.
pub fn encode_evict_before(lsn: Lsn, out: &mut Vec<u8>) {
    out.push(3);
    put_varint(out, lsn.0);
}

/// The payload of a flush.
pub fn encode_flush(namespace: Option<u16>, out: &mut Vec<u8>) {
    out.push(u8::from(namespace.is_some()));
    put_varint(out, u64::from(namespace.unwrap_or(0)));
}

impl RunStart {
    /// Appends the payload.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.run_id);
        out.extend_from_slice(&self.node_id);
        out.extend_from_slice(&self.prev_lsn.to_le_bytes());
        out.extend_from_slice(&self.prev_crc.to_le_bytes());
    }
}

impl Mark {
    /// The payload.
    pub fn encode(&self) -> [u8; MARK_LEN] {
        let mut out = [0; MARK_LEN];
        out[0..16].copy_from_slice(&self.run_id);
        out[16..24].copy_from_slice(&self.durable.segment.to_le_bytes());
        out[24..32].copy_from_slice(&self.durable.offset.to_le_bytes());
        out[32..40].copy_from_slice(&self.wall.0.to_le_bytes());
        out
    }
}

/// Reads a count and that number of items. Returns the bytes of the items.
fn checked<'a>(
    r: &mut Reader<'a>,
    item: impl Fn(&mut Reader<'a>) -> Result<(), Defect>,
) -> Result<&'a [u8], Defect> {
    let count = r.length(r.remaining())?;
    if count == 0 {
        return Err(Defect::Length);
    }
    let mut ahead = *r;
    for _ in 0..count {
        item(&mut ahead)?;
    }
    r.bytes(r.remaining() - ahead.remaining())
}

fn decode_removal<'a>(r: &mut Reader<'a>) -> Result<(Key<'a>, u64), Defect> {
    let namespace = u16::try_from(r.varint()?).map_err(|_| Defect::Length)?;
    let key = Key { namespace, bytes: decode_key(r)? };
    Ok((key, r.varint()?))
}

fn decode_flush(r: &mut Reader<'_>) -> Result<Option<u16>, Defect> {
    let scope = r.u8()?;
    let namespace = u16::try_from(r.varint()?).map_err(|_| Defect::Length)?;
    match (scope, namespace) {
        (0, 0) => Ok(None),
        (1, namespace) => Ok(Some(namespace)),
        _ => Err(Defect::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::format::frame::Header;

    fn frame(kind: Kind, payload: &[u8]) -> Frame<'_> {
        let header = Header { kind, lsn: 1, prev: 0, ts: UnixMillis(0) };
        Frame { header, header_crc: 0, payload }
    }

    const KINDS: [Kind; 10] = [
        Kind::Put,
        Kind::Delete,
        Kind::Touch,
        Kind::Txn,
        Kind::Move,
        Kind::Remove,
        Kind::Flush,
        Kind::RunStart,
        Kind::Config,
        Kind::Mark,
    ];

    proptest! {
        #[test]
        fn arbitrary_payloads_never_panic(
            kind in 0usize..KINDS.len(),
            bytes in proptest::collection::vec(any::<u8>(), 0..120),
        ) {
            match decode(&frame(KINDS[kind], &bytes)) {
                Ok(Payload::Txn(ops) | Payload::Move(ops)) => prop_assert!(ops.flushes().count() + ops.iter().count() > 0),
                Ok(Payload::Remove(_, entries)) => prop_assert!(entries.iter().count() > 0),
                _ => {}
            }
        }
    }

    #[test]
    fn transactions_and_removals_survive_the_round_trip() {
        let ops = [Op::Delete(b"a".into()), Op::Touch { key: b"b".into(), deadline: None }];
        let mut bytes = Vec::new();
        encode_txn(&ops, &mut bytes);
        let Ok(Payload::Txn(decoded)) = decode(&frame(Kind::Txn, &bytes)) else { panic!() };
        assert!(decoded.iter().eq(ops));

        let entries = [(Key::from(b"a"), 9), (Key { namespace: 4, bytes: b"bb" }, 10)];
        let mut bytes = Vec::new();
        encode_remove(Reason::Evicted(Limit::Items), entries.into_iter(), &mut bytes);
        let Ok(Payload::Remove(Reason::Evicted(Limit::Items), decoded)) =
            decode(&frame(Kind::Remove, &bytes))
        else {
            panic!()
        };
        assert!(decoded.iter().eq(entries));
    }

    #[test]
    fn marks_run_starts_flushes_and_evictions_by_age_survive_the_round_trip() {
        let durable = LogPosition { segment: 3, offset: 4096 };
        let mark = Mark { run_id: [1; 16], durable, wall: UnixMillis(5) };
        assert_eq!(decode(&frame(Kind::Mark, &mark.encode())), Ok(Payload::Mark(mark)));

        let start = RunStart { run_id: [1; 16], node_id: [2; 16], prev_lsn: 4, prev_crc: 5 };
        let mut bytes = Vec::new();
        start.encode(&mut bytes);
        assert_eq!(decode(&frame(Kind::RunStart, &bytes)), Ok(Payload::RunStart(start)));

        let mut bytes = Vec::new();
        encode_evict_before(Lsn(300), &mut bytes);
        assert_eq!(decode(&frame(Kind::Remove, &bytes)), Ok(Payload::EvictBefore(Lsn(300))));

        for scope in [None, Some(0), Some(7)] {
            let mut bytes = Vec::new();
            encode_flush(scope, &mut bytes);
            assert_eq!(decode(&frame(Kind::Flush, &bytes)), Ok(Payload::Flush(scope)));
        }
    }

    #[test]
    fn a_configuration_is_what_was_written_and_has_a_limit() {
        let bytes = vec![7; CONFIG_LEN_MAX + 1];
        let decoded = |len| {
            decode(&frame(Kind::Config, &bytes[..len])).is_ok_and(|p| p == Payload::Config(&bytes[..len]))
        };
        assert!(decoded(0) && decoded(CONFIG_LEN_MAX));
        assert_eq!(decode(&frame(Kind::Config, &bytes)), Err(Defect::Length));
    }

    #[test]
    fn a_count_above_what_the_input_can_hold_is_refused() {
        let mut bytes = Vec::new();
        put_varint(&mut bytes, u64::MAX);
        assert_eq!(decode(&frame(Kind::Txn, &bytes)), Err(Defect::Length));
        assert_eq!(decode(&frame(Kind::Move, &[0])), Err(Defect::Length));
        assert_eq!(decode(&frame(Kind::Txn, &[0, 0, 0])), Err(Defect::Length));
    }
}
