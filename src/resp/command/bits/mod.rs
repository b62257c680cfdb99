//! Commands on the bits of a value. Bit 0 is the most significant bit of the first byte.

mod fields;
mod popcount;

use super::{
    key_spec::{KeySpec, ONE_KEY},
    keys::Keys,
    options,
    row::{Command, Run, commands},
};
use crate::{
    node::{
        reserve_resident,
        transaction::{StringView, Write},
    },
    resp::{
        fail::{Done, Fail},
        wire::{
            number,
            reply::Reply,
            request::{Args, is},
        },
    },
};

pub(super) const COMMANDS: &[Command] = commands! {
    "bitcount" -2 ONE_KEY => Read, "bitmap" "2.6.0" [ReadOnly] Run::Keys(bitcount), "Counts the bits of a value that are set.";
    "bitfield" -2 ONE_KEY => MayChange, "bitmap" "3.2.0" [Write DenyOom] Run::Keys(fields::bitfield), "Reads, writes and adds to integers of any width in a value.";
    "bitfield_ro" -2 ONE_KEY => Read, "bitmap" "6.0.0" [ReadOnly Fast] Run::Keys(fields::bitfield_ro), "Reads integers of any width in a value.";
    "bitop" -4 KeySpec::Range(2, -1, 1) => Replace Read, "bitmap" "2.6.0" [Write DenyOom] Run::Keys(bitop), "Stores the AND, OR or XOR of values, or the NOT of one.";
    "bitpos" -3 ONE_KEY => Read, "bitmap" "2.8.7" [ReadOnly] Run::Keys(bitpos), "Finds the first bit of a value that is set, or clear.";
    "getbit" 3 ONE_KEY => Read, "bitmap" "2.2.0" [ReadOnly Fast] Run::Keys(getbit), "Returns a bit of a value.";
    "setbit" 4 ONE_KEY => Change, "bitmap" "2.2.0" [Write DenyOom] Run::Keys(setbit), "Sets or clears a bit of a value.";
};

/// The offset of a bit that is given in units of `width` bits.
fn bit_offset(text: &[u8], width: u64) -> Result<u64, Fail> {
    /// The bits of the longest value that redis-server accepts.
    const BITS_MAX: u64 = 8 * (512 << 20);
    let offset = number::integer(text).and_then(|offset| u64::try_from(offset).ok()?.checked_mul(width));
    offset
        .filter(|offset| *offset < BITS_MAX)
        .ok_or(Fail::text("ERR bit offset is not an integer or out of range"))
}

/// The byte of a bit, and a mask for the bit in it.
fn place(offset: u64) -> (usize, u8) {
    ((offset / 8) as usize, 0x80 >> (offset % 8))
}

fn byte_at(value: &StringView, at: usize) -> Option<u8> {
    value.slice(at..at + 1).first().copied()
}

fn getbit(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (byte, bit) = place(bit_offset(&args[2], 1)?);
    let is_set =
        keys.string(&args[1])?.and_then(|value| byte_at(&value, byte)).is_some_and(|byte| byte & bit != 0);
    reply.int(is_set.into());
    Ok(())
}

fn setbit(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (byte, bit) = place(bit_offset(&args[2], 1)?);
    let on = match &args[3] {
        b"0" => false,
        b"1" => true,
        _ => return Err(Fail::text("ERR bit is not an integer or out of range")),
    };
    let stored = keys.string(&args[1])?.and_then(|value| byte_at(&value, byte));
    keys.check_len(byte + 1)?;
    let old = stored.unwrap_or(0);
    let new = if on { old | bit } else { old & !bit };
    if stored != Some(new) {
        keys.patch("setbit", &args[1], &[(byte, &[new])])?;
    }
    reply.int((old & bit != 0).into());
    Ok(())
}

/// The arguments `[start [end [BYTE | BIT]]]`.
#[derive(Clone, Copy, Debug)]
struct Span {
    start: i64,
    end: Option<i64>,
    bits_per_unit: u64,
}

impl Span {
    fn parse(words: Args<'_>) -> Result<Span, Fail> {
        if words.len() > 3 {
            return Err(Fail::SYNTAX);
        }
        let start = words.get(0).map_or(Ok(0), options::int)?;
        let bits_per_unit = match words.get(2) {
            None => 8,
            Some(unit) if is(unit, "BYTE") => 8,
            Some(unit) if is(unit, "BIT") => 1,
            Some(_) => return Err(Fail::SYNTAX),
        };
        Ok(Span { start, end: words.get(1).map(options::int).transpose()?, bits_per_unit })
    }

    /// The bits that the span covers in a value, with an exclusive end. `resolve` is [`between`] or [`clamp`].
    fn bits(self, value: &StringView, resolve: fn(i64, i64, i64) -> (u64, u64)) -> (u64, u64) {
        let units = 8 / self.bits_per_unit * value.len() as u64;
        let (start, end) = resolve(units as i64, self.start, self.end.unwrap_or(-1));
        (self.bits_per_unit * start, self.bits_per_unit * end)
    }
}

/// Converts a range of `len` units, with an inclusive end and negative numbers that count from the end, to one with an
/// exclusive end.
pub(super) fn between(len: i64, start: i64, end: i64) -> (u64, u64) {
    if start < 0 && end < 0 && start > end { (0, 0) } else { clamp(len, start, end) }
}

/// Converts a range like [`between`], but two numbers before the beginning mean the first unit in either order, as in `BITPOS`.
fn clamp(len: i64, start: i64, end: i64) -> (u64, u64) {
    let from_start = |n: i64| if n < 0 { len.saturating_add(n).max(0) } else { n };
    let (start, end) = (from_start(start), from_start(end).min(len - 1) + 1);
    if start < end { (start as u64, end as u64) } else { (0, 0) }
}

fn bitcount(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let span = Span::parse(args.from(2))?;
    let value = keys.string(&args[1])?.unwrap_or_default();
    let count: u64 =
        pieces(&value, span.bits(&value, between), |_, bytes, start, end| count_ones(bytes, start, end))
            .sum();
    reply.int(count as i64);
    Ok(())
}

/// Reads the bits `start..end` in pieces, because a piece that the transaction has patched is copied. `read` gets the first bit of a
/// piece, its bytes, and the range in it.
fn pieces<T>(
    value: &StringView,
    (start, end): (u64, u64),
    read: impl Fn(u64, &[u8], u64, u64) -> T,
) -> impl Iterator<Item = T> {
    const BITS: u64 = 8 * 2048;
    (start / 8 * 8..end).step_by(BITS as usize).map(move |first| {
        let end = end.min(first + BITS);
        read(
            first,
            &value.slice((first / 8) as usize..end.div_ceil(8) as usize),
            start.saturating_sub(first),
            end - first,
        )
    })
}

/// The number of ones in the bits `start..end` of `value`.
fn count_ones(value: &[u8], start: u64, end: u64) -> u64 {
    let (words, bytes) = value[(start / 8) as usize..(end / 8) as usize].as_chunks::<8>();
    let in_words = popcount::of_words(words);
    let in_bytes = bytes.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>();
    // Counts the ones before a bit in its byte. A shift by eight results in 0.
    let before = |bit: u64| {
        value.get((bit / 8) as usize).map_or(0, |byte| (u64::from(*byte) >> (8 - bit % 8)).count_ones())
    };
    in_words + in_bytes + u64::from(before(end)) - u64::from(before(start))
}

fn bitpos(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let on = match options::int(&args[2])? {
        0 => false,
        1 => true,
        _ => return Err(Fail::text("ERR The bit argument must be 1 or 0.")),
    };
    let span = Span::parse(args.from(3))?;
    // Unless the client names an end, the value is padded with zeros.
    let position = match keys.string(&args[1])? {
        None => (!on).then_some(0),
        Some(value) => {
            let (start, end) = span.bits(&value, clamp);
            let found = pieces(&value, (start, end), |first, bytes, start, end| {
                Some(first + find_bit(bytes, on, start, end)?)
            })
            .flatten()
            .next();
            found.or((!on && span.end.is_none() && start < end).then_some(end))
        }
    };
    reply.int(position.map_or(-1, |position| position as i64));
    Ok(())
}

/// The first of the bits `start..end` of `value` that is `on`.
fn find_bit(value: &[u8], on: bool, start: u64, end: u64) -> Option<u64> {
    let other = if on { 0 } else { 0xff };
    let (first, bytes) = ((start / 8) as usize, &value[..end.div_ceil(8) as usize]);
    let (byte, matches) = match (bytes.get(first)? ^ other) & (0xff >> (start % 8)) {
        0 => {
            let words = bytes[first + 1..].as_chunks::<8>().0;
            let from = first + 1 + 8 * words.iter().take_while(|word| **word == [other; 8]).count();
            let byte = from + bytes[from..].iter().position(|byte| *byte != other)?;
            (byte, bytes[byte] ^ other)
        }
        matches => (first, matches),
    };
    Some(8 * byte as u64 + u64::from(matches.leading_zeros())).filter(|position| *position < end)
}

fn bitop(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let sources = args.from(3);
    let result = match &args[1] {
        w if is(w, "AND") => combine(keys, sources, |a, b| a & b)?,
        w if is(w, "OR") => combine(keys, sources, |a, b| a | b)?,
        w if is(w, "XOR") => combine(keys, sources, |a, b| a ^ b)?,
        w if is(w, "DIFF") => against_rest("DIFF", keys, sources, |rest, first| first & !rest)?,
        w if is(w, "DIFF1") => against_rest("DIFF1", keys, sources, |rest, first| rest & !first)?,
        w if is(w, "ANDOR") => against_rest("ANDOR", keys, sources, |rest, first| rest & first)?,
        w if is(w, "ONE") => set_once(keys, sources)?,
        w if !is(w, "NOT") => return Err(Fail::SYNTAX),
        _ if sources.len() > 1 => {
            return Err(Fail::text("ERR BITOP NOT must be called with a single source key."));
        }
        _ => keys.get(&sources[0])?.as_deref().unwrap_or_default().iter().map(|byte| !byte).collect(),
    };
    if result.is_empty() {
        keys.delete(&args[2]);
    } else {
        keys.tx.put_uncompressed(keys.key(&args[2]), &Write::new(&result));
        keys.event("set", &args[2]);
    }
    reply.int(result.len() as i64);
    Ok(())
}

/// Combines the values of keys byte by byte. Shorter values are padded with zeros.
fn combine(keys: &mut Keys<'_, '_>, sources: Args<'_>, op: impl Fn(u8, u8) -> u8) -> Result<Vec<u8>, Fail> {
    let (mut result, first) = (Vec::new(), keys.string(&sources[0])?.unwrap_or_default());
    reserve_resident(&mut result, first.len());
    result.extend_from_slice(&first.slice(0..usize::MAX));
    sources.from(1).iter().try_for_each(|source| merge(keys, &mut result, source, &op))?;
    Ok(result)
}

/// Combines the value of a key into `result`. The shorter of the two is padded with zeros.
fn merge<T: Copy + Default>(
    keys: &mut Keys<'_, '_>,
    result: &mut Vec<T>,
    source: &[u8],
    op: impl Fn(T, u8) -> T,
) -> Done {
    let value = keys.string(source)?.unwrap_or_default();
    let value = &*value.slice(0..usize::MAX);
    result.resize(result.len().max(value.len()), T::default());
    let (both, rest) = result.split_at_mut(value.len());
    both.iter_mut().zip(value).for_each(|(a, b)| *a = op(*a, *b));
    rest.iter_mut().for_each(|a| *a = op(*a, 0));
    Ok(())
}

/// Combines the first source with the union of all other sources.
fn against_rest(
    name: &str,
    keys: &mut Keys<'_, '_>,
    sources: Args<'_>,
    op: impl Fn(u8, u8) -> u8,
) -> Result<Vec<u8>, Fail> {
    if sources.len() < 2 {
        return Err(Fail::error(format_args!("BITOP {name} must be called with at least two source keys.")));
    }
    let mut result = combine(keys, sources.from(1), |a, b| a | b)?;
    merge(keys, &mut result, &sources[0], op).map(|()| result)
}

/// The bits that exactly one source has.
fn set_once(keys: &mut Keys<'_, '_>, sources: Args<'_>) -> Result<Vec<u8>, Fail> {
    let mut seen = Vec::<(u8, u8)>::new();
    sources.iter().try_for_each(|source| {
        merge(keys, &mut seen, source, |(once, twice), byte| (once | byte, twice | once & byte))
    })?;
    Ok(seen.into_iter().map(|(once, twice)| once & !twice).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sample value with runs of ones and of zeros that are longer than a word.
    fn sample() -> Vec<u8> {
        [&[0b1010_0001][..], &[0xff; 10], &[0; 10], &[0b0000_0010]].concat()
    }

    fn ranges(value: &[u8]) -> impl Iterator<Item = (u64, u64)> {
        let bits = 8 * value.len() as u64;
        (0..=bits).flat_map(move |start| (start..=bits).map(move |end| (start, end)))
    }

    fn is_set(value: &[u8], n: u64) -> bool {
        value[(n / 8) as usize] >> (7 - n % 8) & 1 == 1
    }

    #[test]
    fn ones_are_counted_between_any_two_bits() {
        let value = sample();
        for (start, end) in ranges(&value) {
            let expected = (start..end).filter(|n| is_set(&value, *n)).count() as u64;
            assert_eq!(count_ones(&value, start, end), expected, "{start} {end}");
        }
    }

    #[test]
    fn the_first_bit_is_found_between_any_two_bits() {
        let value = sample();
        for (start, end) in ranges(&value) {
            for on in [false, true] {
                let expected = (start..end).find(|n| is_set(&value, *n) == on);
                assert_eq!(find_bit(&value, on, start, end), expected, "{on} {start} {end}");
            }
        }
    }
}
