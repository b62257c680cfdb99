//! `struct`: packs values into bytes, by a format.

use std::rc::Rc;

use mlua::{Lua, LuaString, MultiValue, Result, Table, Value};

use super::{RESULTS_MAX, wrong};
use crate::resp::lua::{convert::as_number, guard::Guard};

/// Bytes of the widest integer.
const INTEGER_LEN_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of a fixed length. Length 0 packs the whole string, and unpacks as many bytes as the previous value says.
    Bytes,
    /// A zero-terminated string.
    Text,
}

#[derive(Clone, Copy, Debug)]
struct Field {
    kind: Kind,
    len: usize,
    /// The item's offset is a multiple of this.
    alignment: usize,
    is_big_endian: bool,
}

impl Field {
    /// Converts between little-endian and the item's byte order.
    fn ordered(self, bytes: &[u8]) -> Vec<u8> {
        if self.is_big_endian { bytes.iter().rev().copied().collect() } else { bytes.to_vec() }
    }
}

struct Format<'a> {
    rest: &'a [u8],
    guard: &'a Guard,
    alignment_max: usize,
    is_big_endian: bool,
}

impl<'a> Format<'a> {
    fn new(text: &'a [u8], guard: &'a Guard) -> Format<'a> {
        Format { rest: text, guard, alignment_max: 1, is_big_endian: cfg!(target_endian = "big") }
    }

    fn count(&mut self, default: usize) -> Result<usize> {
        let (digits, rest) = self.rest.split_at(self.guard.span(self.rest, u8::is_ascii_digit));
        self.rest = rest;
        match String::from_utf8_lossy(digits).parse::<i32>() {
            _ if digits.is_empty() => Ok(default),
            Ok(count) => Ok(count as usize),
            Err(_) => wrong("integral size overflow"),
        }
    }

    fn next(&mut self) -> Result<Option<Field>> {
        while let Some(&letter) = self.rest.split_off_first() {
            self.guard.check()?;
            let integer = if letter.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, len) = match letter {
                b' ' => continue,
                b'<' | b'>' => {
                    self.is_big_endian = letter == b'>';
                    continue;
                }
                b'!' => {
                    self.alignment_max = self.count(8)?;
                    if !self.alignment_max.is_power_of_two() {
                        return wrong(format!("alignment {} is not a power of 2", self.alignment_max));
                    }
                    continue;
                }
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.count(4)? {
                    len @ 1..=INTEGER_LEN_MAX => (integer, len),
                    len => {
                        return wrong(format!("integral size {len} is not between 1 and {INTEGER_LEN_MAX}"));
                    }
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Bytes, self.count(1)?),
                b's' => (Kind::Text, 0),
                _ => return wrong(format!("invalid format option '{}'", letter.escape_ascii())),
            };
            let alignment =
                if matches!(kind, Kind::Bytes | Kind::Text) { 1 } else { len.min(self.alignment_max) };
            return Ok(Some(Field { kind, len, alignment, is_big_endian: self.is_big_endian }));
        }
        Ok(None)
    }
}

fn pack(lua: &Lua, guard: &Guard, format: &[u8], mut values: MultiValue) -> Result<LuaString> {
    let (mut format, mut out) = (Format::new(format, guard), Vec::new());
    while let Some(field) = format.next()? {
        guard.check_len(out.len())?;
        out.resize(out.len().next_multiple_of(field.alignment), 0);
        let mut next = || values.pop_front().unwrap_or_default();
        match field.kind {
            Kind::Padding => out.push(0),
            Kind::Bytes | Kind::Text => {
                let text: LuaString = lua.unpack(next())?;
                let text = text.as_bytes();
                let len = if field.len == 0 { text.len() } else { field.len };
                out.extend_from_slice(text.get(..len).map_or_else(|| wrong("string too short"), Ok)?);
                out.extend((field.kind == Kind::Text).then_some(0));
            }
            Kind::Float => {
                let number: f64 = lua.unpack(next())?;
                let (narrow, wide) = ((number as f32).to_le_bytes(), number.to_le_bytes());
                out.extend(field.ordered(if field.len == 4 { &narrow } else { &wide }));
            }
            Kind::Signed | Kind::Unsigned => {
                let number: f64 = lua.unpack(next())?;
                let bits = if number < 0.0 { number as i64 as u64 } else { number as u64 };
                let mut bytes = [0; INTEGER_LEN_MAX];
                bytes[..8].copy_from_slice(&bits.to_le_bytes());
                out.extend(field.ordered(&bytes[..field.len]));
            }
        }
    }
    lua.create_string(out)
}

/// Unpacks the values from the one-based position `from` on. Also returns the position after them.
fn unpack(lua: &Lua, guard: &Guard, format: &[u8], data: &[u8], from: i64) -> Result<MultiValue> {
    if from < 1 {
        return wrong("offset must be 1 or greater");
    }
    let (mut format, mut at, mut values) = (Format::new(format, guard), from as usize - 1, MultiValue::new());
    while let Some(field) = format.next()? {
        at = at.next_multiple_of(field.alignment);
        let rest = data.get(at..).unwrap_or_default();
        let len = match (field.kind, field.len) {
            (Kind::Text, _) => {
                memchr::memchr(0, rest).map_or_else(|| wrong("unfinished string in data"), Ok)?
            }
            (Kind::Bytes, 0) => match values.pop_back().as_ref().and_then(as_number) {
                Some(len @ 0.0..) => len as usize,
                _ => return wrong("format 'c0' needs a previous size"),
            },
            (_, len) => len,
        };
        let Some(bytes) = rest.get(..len) else { return wrong("data string too short") };
        at += len + usize::from(field.kind == Kind::Text);
        let bits = || field.ordered(bytes).iter().rev().fold(0, |all, byte| all << 8 | u64::from(*byte));
        let value = match field.kind {
            Kind::Padding => continue,
            _ if values.len() == RESULTS_MAX => return wrong("too many results"),
            Kind::Bytes | Kind::Text => Value::String(lua.create_string(bytes)?),
            Kind::Float if len == 4 => Value::Number(f32::from_bits(bits() as u32).into()),
            Kind::Float => Value::Number(f64::from_bits(bits())),
            Kind::Unsigned => Value::Number(bits() as f64),
            Kind::Signed => {
                let unused = 64 - 8 * len.min(8);
                Value::Number(((bits() << unused) as i64 >> unused) as f64)
            }
        };
        values.push_back(value);
    }
    values.push_back(Value::Number(at as f64 + 1.0));
    Ok(values)
}

fn size(guard: &Guard, format: &[u8]) -> Result<usize> {
    let (mut format, mut len) = (Format::new(format, guard), 0usize);
    while let Some(field) = format.next()? {
        if field.len == 0 {
            return wrong("options 's' and 'c0' have no fixed size");
        }
        len = len.next_multiple_of(field.alignment) + field.len;
    }
    Ok(len)
}

pub(super) fn table(lua: &Lua, guard: &Rc<Guard>) -> Result<Table> {
    let table = lua.create_table()?;
    let [for_pack, for_unpack, for_size] = std::array::from_fn(|_| guard.clone());
    let pack = move |lua: &Lua, (format, values): (LuaString, MultiValue)| {
        pack(lua, &for_pack, &format.as_bytes(), values)
    };
    table.set("pack", lua.create_function(pack)?)?;
    let unpack = move |lua: &Lua, (format, data, from): (LuaString, LuaString, Option<i64>)| {
        unpack(lua, &for_unpack, &format.as_bytes(), &data.as_bytes(), from.unwrap_or(1))
    };
    table.set("unpack", lua.create_function(unpack)?)?;
    let size = move |_: &Lua, format: LuaString| size(&for_size, &format.as_bytes());
    table.set("size", lua.create_function(size)?)?;
    Ok(table)
}
