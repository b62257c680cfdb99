//! `BITFIELD`: integers of 1 to 64 bits at any offset of a value, most significant bit first.

use std::{collections::BTreeMap, ops::Range};

use super::{bit_offset, byte_at};
use crate::resp::{
    command::{
        keys::Keys,
        options::{self, Words},
    },
    fail::{Done, Fail},
    wire::{
        number,
        reply::Reply,
        request::{Args, is},
    },
};

/// What becomes of a number that does not fit its field.
#[derive(Clone, Copy, Debug)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, Debug)]
struct Field {
    offset: u64,
    width: u64,
    is_signed: bool,
}

impl Field {
    /// Reads a type such as `i16`, and an offset in bits or, after `#`, in fields.
    fn parse(kind: &[u8], offset: &[u8]) -> Result<Field, Fail> {
        let (is_signed, width) = match kind.split_first().map(|(sign, width)| (sign, number::integer(width)))
        {
            Some((b'i', Some(width @ 1..=64))) => (true, width as u64),
            Some((b'u', Some(width @ 1..=63))) => (false, width as u64),
            _ => {
                return Err(Fail::text(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let offset = match offset.strip_prefix(b"#") {
            Some(index) => bit_offset(index, width)?,
            None => bit_offset(offset, 1)?,
        };
        Ok(Field { offset, width, is_signed })
    }

    /// The bytes that hold the field: at most nine.
    fn bytes(self) -> Range<usize> {
        (self.offset / 8) as usize..(self.offset + self.width).div_ceil(8) as usize
    }

    /// The number of bits after the field in its last byte.
    fn shift(self) -> u64 {
        8 * self.bytes().end as u64 - self.offset - self.width
    }

    /// The number that the lowest bits of `number` mean in this field.
    fn wrap(self, number: i128) -> i64 {
        let unused = 128 - self.width;
        let top = number << unused;
        if self.is_signed { (top >> unused) as i64 } else { (top as u128 >> unused) as i64 }
    }

    /// The number to store for `number`; `None`: it is refused.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let max = (1 << (self.width - u64::from(self.is_signed))) - 1;
        let min = if self.is_signed { -max - 1 } else { 0 };
        match overflow {
            Overflow::Wrap => Some(self.wrap(number)),
            Overflow::Saturate => Some(number.clamp(min, max) as i64),
            Overflow::Fail => (min..=max).contains(&number).then_some(number as i64),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Op {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

fn parse(args: Args<'_>) -> Result<Vec<(Field, Op)>, Fail> {
    let (mut ops, mut overflow, mut words) = (Vec::new(), Overflow::Wrap, Words::new(args, 2));
    while let Some(word) = words.next() {
        if is(word, "OVERFLOW") {
            overflow = match words.value()? {
                w if is(w, "WRAP") => Overflow::Wrap,
                w if is(w, "SAT") => Overflow::Saturate,
                w if is(w, "FAIL") => Overflow::Fail,
                _ => return Err(Fail::text("ERR Invalid OVERFLOW type specified")),
            };
        } else if is(word, "GET") {
            ops.push((Field::parse(words.value()?, words.value()?)?, Op::Get));
        } else if is(word, "SET") || is(word, "INCRBY") {
            let (kind, offset, number) = (words.value()?, words.value()?, words.value()?);
            let op = if is(word, "SET") { Op::Set } else { Op::Add };
            ops.push((Field::parse(kind, offset)?, op(options::int(number)?, overflow)));
        } else {
            return Err(Fail::SYNTAX);
        }
    }
    Ok(ops)
}

/// A value that is padded with zeros, and the bytes that were changed in it.
#[derive(Debug)]
struct Bitmap<S> {
    /// Reads a stored byte.
    stored: S,
    len: usize,
    changed: BTreeMap<usize, u8>,
}

impl<S: Fn(usize) -> Option<u8>> Bitmap<S> {
    fn byte(&self, at: usize) -> u8 {
        self.changed.get(&at).copied().or_else(|| (self.stored)(at)).unwrap_or(0)
    }

    /// The bytes of a field as one number.
    fn window(&self, field: Field) -> i128 {
        field.bytes().fold(0, |window, at| window << 8 | i128::from(self.byte(at)))
    }

    fn get(&self, field: Field) -> i64 {
        field.wrap(self.window(field) >> field.shift())
    }

    fn set(&mut self, field: Field, number: i64) {
        let mask = ((1 << field.width) - 1) << field.shift();
        let window = self.window(field) & !mask | (i128::from(number) << field.shift()) & mask;
        for (at, byte) in field.bytes().rev().zip(window.to_le_bytes()) {
            if byte != self.byte(at) {
                self.changed.insert(at, byte);
            }
        }
    }

    /// Returns the reply to the operation; `None` for an overflow that fails.
    fn run(&mut self, field: Field, op: Op) -> Option<i64> {
        let old = self.get(field);
        let (new, answer) = match op {
            Op::Get => return Some(old),
            Op::Set(number, overflow) => {
                // As in redis-server, a negative number is too large for an unsigned field, not too small.
                let number = if field.is_signed { i128::from(number) } else { i128::from(number as u64) };
                (field.fit(number, overflow)?, old)
            }
            Op::Add(by, overflow) => {
                let sum = field.fit(i128::from(old) + i128::from(by), overflow)?;
                (sum, sum)
            }
        };
        self.set(field, new);
        Some(answer)
    }

    /// The runs of changed bytes with their offsets. They extend the value to `len` if it is shorter.
    fn into_patches(mut self, len: usize) -> Vec<(usize, Vec<u8>)> {
        if len > self.len {
            self.changed.entry(len - 1).or_insert(0);
        }
        let mut patches: Vec<(usize, Vec<u8>)> = Vec::new();
        for (at, byte) in self.changed {
            match patches.last_mut() {
                Some((offset, bytes)) if *offset + bytes.len() == at => bytes.push(byte),
                _ => patches.push((at, vec![byte])),
            }
        }
        patches
    }
}

pub(super) fn bitfield(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    run(keys, &args[1], &parse(args)?, reply)
}

pub(super) fn bitfield_ro(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let ops = parse(args)?;
    if written_len(&ops) > 0 {
        return Err(Fail::text("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    run(keys, &args[1], &ops, reply)
}

/// The length that holds all fields to be written. The value grows to it even if an overflow fails.
fn written_len(ops: &[(Field, Op)]) -> usize {
    ops.iter().filter(|(_, op)| !matches!(op, Op::Get)).map(|(field, _)| field.bytes().end).max().unwrap_or(0)
}

fn run(keys: &mut Keys<'_, '_>, key: &[u8], ops: &[(Field, Op)], reply: &mut Reply<'_>) -> Done {
    let value = keys.string(key)?.unwrap_or_default();
    let mut bitmap = Bitmap { stored: |at| byte_at(&value, at), len: value.len(), changed: BTreeMap::new() };
    let len = written_len(ops);
    keys.check_len(len)?;
    reply.array(ops.len());
    for (field, op) in ops {
        match bitmap.run(*field, *op) {
            Some(number) => reply.int(number),
            None => reply.nil(),
        }
    }
    let len = len.max(bitmap.len);
    let patches = bitmap.into_patches(len);
    if patches.is_empty() {
        return Ok(());
    }
    keys.patch(
        "setbit",
        key,
        &patches.iter().map(|(offset, bytes)| (*offset, &bytes[..])).collect::<Vec<_>>(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(kind: &str, offset: u64) -> Field {
        Field::parse(kind.as_bytes(), offset.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn a_write_changes_only_the_bits_of_its_field() {
        for width in 1..=64 {
            for offset in 0..16 {
                let mut bitmap = Bitmap {
                    stored: |at: usize| [0xff; 12].get(at).copied(),
                    len: 12,
                    changed: BTreeMap::new(),
                };
                let field = field(&format!("i{width}"), offset);
                assert_eq!(bitmap.run(field, Op::Set(0, Overflow::Fail)), Some(-1));
                for bit in 0..96 {
                    let is_clear = bitmap.byte(bit as usize / 8) & 0x80 >> (bit % 8) == 0;
                    assert_eq!(is_clear, (offset..offset + width).contains(&bit), "{field:?} {bit}");
                }
            }
        }
    }

    #[test]
    fn a_number_that_does_not_fit_wraps_saturates_or_fails() {
        let table = [
            ("u8", 255, [Some(255), Some(255), Some(255)]),
            ("u8", 257, [Some(1), Some(255), None]),
            ("u8", -1, [Some(255), Some(0), None]),
            ("i8", 128, [Some(-128), Some(127), None]),
            ("i8", -129, [Some(127), Some(-128), None]),
            ("i1", 1, [Some(-1), Some(0), None]),
            ("u63", 1 << 63, [Some(0), Some(i64::MAX), None]),
            ("i64", 1 << 63, [Some(i64::MIN), Some(i64::MAX), None]),
        ];
        for (kind, number, expected) in table {
            let modes = [Overflow::Wrap, Overflow::Saturate, Overflow::Fail];
            assert_eq!(modes.map(|mode| field(kind, 0).fit(number, mode)), expected, "{kind} {number}");
        }
    }

    #[test]
    fn patches_hold_the_changed_bytes_and_the_new_end() {
        let mut bitmap =
            Bitmap { stored: |at: usize| [1, 2, 3, 4].get(at).copied(), len: 4, changed: BTreeMap::new() };
        bitmap.set(field("u32", 0), 0x0109_0804);
        assert_eq!(bitmap.into_patches(7), [(1, vec![9, 8]), (6, vec![0])]);
    }
}
