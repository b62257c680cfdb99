//! A HyperLogLog as a string, in Redis's layout.
//!
//! ```text
//! header   "HYLL"; 0 if dense, 1 if sparse; 3 unused bytes; u64 cached count, whose highest bit means that it is stale
//! dense    16,384 registers of 6 bits, from the lowest bit of each byte on
//! sparse   runs of equal registers, with numbers that are stored less one:
//!          00nnnnnn            n zeros
//!          01nnnnnn nnnnnnnn   n zeros
//!          1rrrrrnn            n times the rank r
//! ```

use std::{cell::RefCell, hash::BuildHasher, hint::select_unpredictable, ops::Range};

use foldhash::quality::RandomState;

use super::estimate::{self, REGISTERS};
use crate::resp::fail::Fail;

const MAGIC: &[u8] = b"HYLL";
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const HEADER_LEN: usize = 16;
/// The flag in the last byte of the header.
const STALE: u8 = 0x80;

const REGISTER_BITS: usize = 6;
const REGISTER_MASK: u16 = (1 << REGISTER_BITS) - 1;
const DENSE_LEN: usize = HEADER_LEN + REGISTERS * REGISTER_BITS / 8;

/// A longer value becomes dense: the default of Redis's `hll-sparse-max-bytes`.
const SPARSE_LEN_MAX: usize = 3000;
const SPARSE_RANK_MAX: u8 = 32;
const SHORT_ZEROS_MAX: usize = 64;
const RANK_RUN_MAX: usize = 4;

/// With more changed registers, one patch of all is shorter than one for each.
const PATCHES_MAX: usize = 1024;

const INVALID: Fail = Fail::text("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED: Fail = Fail::text("INVALIDOBJ Corrupted HLL object detected");

/// The number of counts that a thread keeps.
const COUNTS_LEN: usize = 8192;

thread_local! {
    /// Caches counts by a secret hash of their sketch, so that no write has to invalidate one.
    static COUNTS: RefCell<(RandomState, Vec<(u64, i64)>)> = RefCell::new((RandomState::default(), vec![(0, 0); COUNTS_LEN]));
}

/// A string with the header of a HyperLogLog. Sparse registers are checked when they are read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sketch<'a>(&'a [u8]);

/// A sketch after a change.
#[derive(Debug)]
pub(super) struct Raised {
    pub bytes: Vec<u8>,
    /// Whether any register is higher than before.
    pub is_higher: bool,
    /// Where the bytes differ, if the sketch was dense before.
    pub patches: Option<Vec<Range<usize>>>,
}

impl<'a> Sketch<'a> {
    /// The sketch without elements: one run of zeros.
    pub(super) const EMPTY: Sketch<'static> = Sketch(b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7f\xff");

    pub(super) fn of(bytes: &'a [u8]) -> Result<Sketch<'a>, Fail> {
        let has_header = bytes.len() >= HEADER_LEN && bytes.starts_with(MAGIC);
        match has_header.then(|| bytes[ENCODING_AT]) {
            Some(SPARSE) => Ok(Sketch(bytes)),
            Some(DENSE) if bytes.len() == DENSE_LEN => Ok(Sketch(bytes)),
            _ => Err(INVALID),
        }
    }

    pub(super) fn is_dense(self) -> bool {
        self.0[ENCODING_AT] == DENSE
    }

    /// The estimated number of elements in the sketch.
    pub(super) fn count(self) -> Result<i64, Fail> {
        let cached = i64::from_le_bytes(*self.0[..HEADER_LEN].last_chunk().expect("it is a header"));
        if cached >= 0 {
            return Ok(cached);
        }
        COUNTS.with_borrow_mut(|(hasher, counts)| {
            let hash = hasher.hash_one(self.0);
            let kept = &mut counts[hash as usize % COUNTS_LEN];
            if kept.0 != hash {
                *kept = (hash, self.estimate()?);
            }
            Ok(kept.1)
        })
    }

    fn estimate(self) -> Result<i64, Fail> {
        if self.is_dense() {
            let mut registers = [0; REGISTERS];
            return self.merge_into(&mut registers).map(|()| estimate::count_registers(&registers));
        }
        let mut histogram = [0; 64];
        self.visit(|run, rank| histogram[usize::from(rank)] += run.len() as u32)?;
        Ok(estimate::count(&histogram))
    }

    /// Raises each of `registers` to this sketch's rank, if that is higher.
    pub(super) fn merge_into(self, registers: &mut [u8; REGISTERS]) -> Result<(), Fail> {
        let raise = |register: &mut u8, rank: u8| *register = rank.max(*register);
        if !self.is_dense() {
            return self.visit(|run, rank| {
                if rank > 0 {
                    registers[run].iter_mut().for_each(|register| raise(register, rank))
                }
            });
        }
        let mut own = [0; REGISTERS];
        for (four, [a, b, c]) in own.as_chunks_mut().0.iter_mut().zip(self.0[HEADER_LEN..].as_chunks().0) {
            let bits = u32::from_le_bytes([*a, *b, *c, 0]);
            *four = (bits & 0x3f | bits << 2 & 0x3f00 | bits << 4 & 0x3f_0000 | bits << 6 & 0x3f00_0000)
                .to_le_bytes();
        }
        registers.iter_mut().zip(&own).for_each(|(register, rank)| raise(register, *rank));
        Ok(())
    }

    /// Calls `visit` with each run of equal registers of a sparse sketch, and their rank.
    fn visit(self, visit: impl FnMut(Range<usize>, u8)) -> Result<(), Fail> {
        if visit_runs(&self.0[HEADER_LEN..], 0, visit)? == REGISTERS { Ok(()) } else { Err(CORRUPTED) }
    }

    /// The bytes of a sparse sketch that a change of the registers from `first` to `last` can affect, and the register that they begin with.
    fn affected(self, first: usize, last: usize) -> Result<(Range<usize>, usize), Fail> {
        let (mut at, mut register) = (HEADER_LEN, 0);
        // The bytes begin and end with zeros that stay, so no run continues beyond them.
        let (mut start, mut end) = ((at, register), self.0.len());
        while let Some(&byte) = self.0.get(at) {
            let (len, width) = run_at(self.0, at)?;
            let is_zero = byte < 0x80;
            start = select_unpredictable(is_zero & (register < first), (at, register), start);
            (at, register) = (at + width, register + len);
            end = select_unpredictable(is_zero & (register > last + 1), end.min(at), end);
        }
        if register == REGISTERS { Ok((start.0..end, start.1)) } else { Err(CORRUPTED) }
    }

    /// A copy in which each of these registers has at least its rank, and whose cached count is stale. `ranks` must ascend by
    /// register. It stays sparse if it can, unless it `must_be_dense`.
    pub(super) fn raise(self, ranks: &[(usize, u8)], must_be_dense: bool) -> Result<Raised, Fail> {
        let fits = !must_be_dense && ranks.iter().all(|(_, rank)| *rank <= SPARSE_RANK_MAX);
        let mut raised = if self.is_dense() {
            raise_dense(self.0.to_vec(), ranks)
        } else if fits && let Some(sparse) = self.raise_sparse(ranks)? {
            sparse
        } else {
            Raised { patches: None, ..raise_dense(self.to_dense()?, ranks) }
        };
        if raised.bytes[HEADER_LEN - 1] & STALE == 0 {
            raised.bytes[HEADER_LEN - 1] |= STALE;
            raised.patches.iter_mut().for_each(|patches| patches.push(HEADER_LEN - 1..HEADER_LEN));
        }
        Ok(raised)
    }

    /// Raises the registers in the sparse encoding. Returns `None` if the result is too long.
    fn raise_sparse(self, ranks: &[(usize, u8)]) -> Result<Option<Raised>, Fail> {
        let mut runs = Runs { bytes: Vec::with_capacity(SPARSE_LEN_MAX), rank: 0, len: 0 };
        let [first, last] = [ranks.first(), ranks.last()].map(|rank| rank.map_or(0, |(index, _)| *index));
        let (affected, register) = self.affected(first, last)?;
        runs.bytes.extend_from_slice(&self.0[..affected.start]);
        let (mut ranks, mut is_higher) = (ranks.iter().peekable(), false);
        visit_runs(&self.0[affected.clone()], register, |mut run, old| {
            while let Some(&(index, rank)) = ranks.next_if(|(index, _)| *index < run.end) {
                if rank > old {
                    runs.push(old, index - run.start);
                    runs.push(rank, 1);
                    (run.start, is_higher) = (index + 1, true);
                }
            }
            runs.push(old, run.len());
        })?;
        runs.flush();
        runs.bytes.extend_from_slice(&self.0[affected.end..]);
        Ok((runs.bytes.len() <= SPARSE_LEN_MAX).then_some(Raised {
            bytes: runs.bytes,
            is_higher,
            patches: None,
        }))
    }

    fn to_dense(self) -> Result<Vec<u8>, Fail> {
        let mut bytes = self.0[..HEADER_LEN].to_vec();
        bytes[ENCODING_AT] = DENSE;
        bytes.resize(DENSE_LEN, 0);
        self.visit(|run, rank| run.for_each(|index| _ = set(&mut bytes, index, rank)))?;
        Ok(bytes)
    }
}

/// The number of registers in the sparse run at this offset, and of its bytes.
#[inline]
fn run_at(bytes: &[u8], at: usize) -> Result<(usize, usize), Fail> {
    let byte = usize::from(bytes[at]);
    if byte >> 6 == 1 {
        return Ok((((byte & 0x3f) << 8 | usize::from(*bytes.get(at + 1).ok_or(CORRUPTED)?)) + 1, 2));
    }
    Ok((select_unpredictable(byte < 0x80, byte, byte & 3) + 1, 1))
}

/// Calls `visit` with each of these sparse runs, which begin at the register `start`, and with its rank. Returns where they end.
fn visit_runs(
    bytes: &[u8],
    mut start: usize,
    mut visit: impl FnMut(Range<usize>, u8),
) -> Result<usize, Fail> {
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let (len, width) = run_at(bytes, at)?;
        if start + len > REGISTERS {
            return Err(CORRUPTED);
        }
        visit(start..start + len, if byte < 0x80 { 0 } else { (byte >> 2 & 0x1f) + 1 });
        (at, start) = (at + width, start + len);
    }
    Ok(start)
}

fn raise_dense(mut bytes: Vec<u8>, ranks: &[(usize, u8)]) -> Raised {
    let mut patches = Vec::new();
    for &(index, rank) in ranks {
        if rank > get(&bytes, index) {
            patches.push(set(&mut bytes, index, rank));
        }
    }
    if patches.len() > PATCHES_MAX {
        patches.clear();
        patches.push(HEADER_LEN..DENSE_LEN);
    }
    Raised { bytes, is_higher: !patches.is_empty(), patches: Some(patches) }
}

/// The offset of two bytes of a dense sketch that hold a register, and the bits before it in them.
fn window(index: usize) -> (usize, usize) {
    let bit = 8 * HEADER_LEN + index * REGISTER_BITS;
    let at = (bit / 8).min(DENSE_LEN - 2);
    (at, bit - 8 * at)
}

fn get(dense: &[u8], index: usize) -> u8 {
    let (at, shift) = window(index);
    (u16::from_le_bytes([dense[at], dense[at + 1]]) >> shift & REGISTER_MASK) as u8
}

/// Sets a register of a dense sketch, and returns the range of bytes written.
fn set(dense: &mut [u8], index: usize, rank: u8) -> Range<usize> {
    let (at, shift) = window(index);
    let others = u16::from_le_bytes([dense[at], dense[at + 1]]) & !(REGISTER_MASK << shift);
    dense[at..at + 2].copy_from_slice(&(others | u16::from(rank) << shift).to_le_bytes());
    at..at + 2
}

/// Writes sparse registers. The last run stays open, because the next may continue it.
struct Runs {
    bytes: Vec<u8>,
    rank: u8,
    len: usize,
}

impl Runs {
    fn push(&mut self, rank: u8, len: usize) {
        if len > 0 && rank != self.rank {
            self.flush();
            self.rank = rank;
        }
        self.len += len;
    }

    fn flush(&mut self) {
        match (self.rank, std::mem::take(&mut self.len)) {
            (_, 0) => {}
            (0, len @ ..=SHORT_ZEROS_MAX) => self.bytes.push(len as u8 - 1),
            (0, len) => self.bytes.extend((0x4000 | (len as u16 - 1)).to_be_bytes()),
            (rank, len) => {
                let lens = (0..len).step_by(RANK_RUN_MAX).map(|done| (len - done).min(RANK_RUN_MAX) as u8);
                self.bytes.extend(lens.map(|len| 0x80 | (rank - 1) << 2 | (len - 1)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registers(bytes: &[u8]) -> Result<[u8; REGISTERS], Fail> {
        let mut registers = [0; REGISTERS];
        Sketch::of(bytes)?.merge_into(&mut registers)?;
        Ok(registers)
    }

    #[test]
    fn one_element_has_the_bytes_that_valkey_writes() {
        let raised = Sketch::EMPTY.raise(&[estimate::place(b"a")], false).unwrap();
        assert_eq!(raised.bytes, b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80q\xa6\x84NW");
    }

    #[test]
    fn registers_survive_both_encodings_and_patches_hold_every_change() {
        let (mut bytes, mut model) = (Sketch::EMPTY.0.to_vec(), [0; REGISTERS]);
        // Neighbours with equal ranks, from the first register to the last.
        for (round, step) in [REGISTERS - 1, 5461, 97, 96, 95, 11, 1, 3, 5461].into_iter().enumerate() {
            let ranks: Vec<_> =
                (0..REGISTERS).step_by(step).map(|index| (index, 1 + round as u8 / 2)).collect();
            let raised = Sketch::of(&bytes).unwrap().raise(&ranks, false).unwrap();
            assert_eq!(raised.is_higher, ranks.iter().any(|(index, rank)| *rank > model[*index]));
            assert_eq!(Sketch::of(&raised.bytes).unwrap().is_dense(), round >= 5, "{round}");
            ranks.iter().for_each(|(index, rank)| model[*index] = *rank);
            match raised.patches {
                Some(patches) => {
                    patches.into_iter().for_each(|at| bytes[at.clone()].copy_from_slice(&raised.bytes[at]));
                }
                None => bytes = raised.bytes,
            }
            assert!(registers(&bytes).unwrap() == model, "{round}");
        }
    }

    #[test]
    fn a_rank_above_the_sparse_maximum_makes_a_sketch_dense() {
        let raised = Sketch::EMPTY.raise(&[(7, SPARSE_RANK_MAX + 1)], false).unwrap();
        assert_eq!((raised.bytes.len(), registers(&raised.bytes).unwrap()[7]), (DENSE_LEN, 33));
    }

    #[test]
    fn a_corrupt_sketch_is_an_error() {
        let header = &Sketch::EMPTY.0[..HEADER_LEN];
        for runs in [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xff\0", b"\x7f\xfe\x83"] {
            assert_eq!(registers(&[header, runs].concat()).unwrap_err().to_string(), CORRUPTED.to_string());
        }
        for bytes in
            [&b"HYLL\x01"[..], b"HYLL\0 of a wrong length", b"HYLL\x02 of no encoding", &[1; DENSE_LEN]]
        {
            assert_eq!(Sketch::of(bytes).unwrap_err().to_string(), INVALID.to_string());
        }
    }
}
