//! `cmsgpack`.

use std::rc::Rc;

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};
use rmp::{Marker, encode};

use super::{RESULTS_MAX, wrong};
use crate::resp::lua::guard::Guard;

/// A table that is nested deeper is packed as nil, so packing a table that contains itself terminates.
const PACKED_DEPTH_MAX: usize = 16;
/// Limits nesting, because each level takes a frame of the thread's stack.
const UNPACKED_DEPTH_MAX: usize = 1000;

fn pack(guard: &Guard, value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    guard.check_len(out.len())?;
    let written = match *value {
        Value::Boolean(is_true) => encode::write_bool(out, is_true).is_ok(),
        Value::Integer(number) => encode::write_sint(out, number).is_ok(),
        Value::Number(0.0) => encode::write_sint(out, 0).is_ok(),
        Value::Number(number) if f64::from(number as f32) == number => {
            encode::write_f32(out, number as f32).is_ok()
        }
        Value::Number(number) => encode::write_f64(out, number).is_ok(),
        Value::String(ref text) => {
            let text = text.as_bytes();
            encode::write_str_len(out, text.len() as u32).map(|_| out.extend_from_slice(&text)).is_ok()
        }
        Value::Table(ref table) if depth < PACKED_DEPTH_MAX => pack_table(guard, table, depth + 1, out)?,
        _ => encode::write_nil(out).is_ok(),
    };
    assert!(written, "memory takes every byte");
    Ok(())
}

/// Packs a table: as an array if its keys are 1 to n, otherwise as a map.
fn pack_table(guard: &Guard, table: &Table, depth: usize, out: &mut Vec<u8>) -> Result<bool> {
    let (mut count, mut last) = (0, 0);
    table.for_each(|key: Value, _: bool| {
        count += 1;
        last = last.max(if let Value::Integer(index @ 1..) = key { index } else { i64::MAX });
        guard.check()
    })?;
    let is_array = last == i64::from(count);
    let written =
        if is_array { encode::write_array_len(out, count) } else { encode::write_map_len(out, count) }
            .is_ok();
    if is_array {
        (1..=count).try_for_each(|at| pack(guard, &table.raw_get(at)?, depth, out))?;
    } else {
        table
            .for_each(|key, value| [key, value].iter().try_for_each(|part| pack(guard, part, depth, out)))?;
    }
    Ok(written)
}

struct Unpacker<'a> {
    lua: &'a Lua,
    guard: &'a Guard,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn bytes(&mut self, len: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..len).ok_or_else(|| Error::runtime("Missing bytes in input."))
    }

    fn unsigned(&mut self, len: usize) -> Result<u64> {
        Ok(self.bytes(len)?.iter().fold(0, |all, byte| all << 8 | u64::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.guard.check()?;
        let byte = self.bytes(1)?[0];
        // The markers of one kind follow each other, and each doubles the width.
        let mut field = |first: Marker, width: usize| self.unsigned(width << (byte - first.to_u8()));
        let number = match Marker::from_u8(byte) {
            Marker::Null => return Ok(Value::Nil),
            marker @ (Marker::True | Marker::False) => return Ok(Value::Boolean(marker == Marker::True)),
            Marker::FixPos(number) => number.into(),
            Marker::FixNeg(number) => number.into(),
            Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => field(Marker::U8, 1)? as f64,
            Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => {
                let unused = 64 - (8 << (byte - Marker::I8.to_u8()));
                ((field(Marker::I8, 1)? << unused) as i64 >> unused) as f64
            }
            Marker::F32 => f32::from_bits(field(Marker::F32, 4)? as u32).into(),
            Marker::F64 => f64::from_bits(field(Marker::F64, 8)?),
            Marker::FixStr(len) => return self.string(len.into()),
            Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                return field(Marker::Str8, 1).and_then(|len| self.string(len));
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
                return field(Marker::Bin8, 1).and_then(|len| self.string(len));
            }
            Marker::FixArray(len) => return self.table(len.into(), false, depth),
            Marker::Array16 | Marker::Array32 => {
                return field(Marker::Array16, 2).and_then(|len| self.table(len, false, depth));
            }
            Marker::FixMap(len) => return self.table(len.into(), true, depth),
            Marker::Map16 | Marker::Map32 => {
                return field(Marker::Map16, 2).and_then(|len| self.table(len, true, depth));
            }
            _ => return wrong("Bad data format in input."),
        };
        Ok(Value::Number(number))
    }

    fn string(&mut self, len: u64) -> Result<Value> {
        self.lua.create_string(self.bytes(len as usize)?).map(Value::String)
    }

    fn table(&mut self, len: u64, has_keys: bool, depth: usize) -> Result<Value> {
        if depth == UNPACKED_DEPTH_MAX {
            return wrong("Too many nested tables in input.");
        }
        let table = self.lua.create_table()?;
        for at in 1..=len {
            let key = if has_keys { self.value(depth + 1)? } else { Value::Number(at as f64) };
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }
}

/// Up to `limit` values from `offset` on. With a limit, the next offset comes first; -1 at the end.
fn unpack(lua: &Lua, guard: &Guard, text: &[u8], limit: Option<i64>, offset: i64) -> Result<MultiValue> {
    let (Ok(count), Ok(offset)) = (limit.map_or(Ok(usize::MAX), usize::try_from), usize::try_from(offset))
    else {
        return wrong(format!(
            "Invalid request to unpack with offset of {offset} and limit of {}.",
            limit.unwrap_or(0)
        ));
    };
    let Some(rest) = text.get(offset..) else {
        return wrong(format!("Start offset {offset} greater than input length {}.", text.len()));
    };
    let (mut unpacker, mut values) = (Unpacker { lua, guard, rest }, MultiValue::new());
    while !unpacker.rest.is_empty() && values.len() < count {
        if values.len() == RESULTS_MAX {
            return wrong("too many return values at once; use unpack_one or unpack_limit instead.");
        }
        values.push_back(unpacker.value(0)?);
    }
    if limit.is_some() {
        let next = if unpacker.rest.is_empty() { -1 } else { (text.len() - unpacker.rest.len()) as i64 };
        values.push_front(Value::Integer(next));
    }
    Ok(values)
}

pub(super) fn table(lua: &Lua, guard: &Rc<Guard>) -> Result<Table> {
    let table = lua.create_table()?;
    let [for_pack, for_all, for_one, for_some] = std::array::from_fn(|_| guard.clone());
    let pack_all = move |lua: &Lua, values: MultiValue| {
        if values.is_empty() {
            return wrong("MessagePack pack needs input.");
        }
        let mut out = Vec::new();
        values.iter().try_for_each(|value| pack(&for_pack, value, 0, &mut out))?;
        lua.create_string(out)
    };
    table.set("pack", lua.create_function(pack_all)?)?;
    let all = move |lua: &Lua, text: LuaString| unpack(lua, &for_all, &text.as_bytes(), None, 0);
    table.set("unpack", lua.create_function(all)?)?;
    let one = move |lua: &Lua, (text, offset): (LuaString, Option<i64>)| {
        unpack(lua, &for_one, &text.as_bytes(), Some(1), offset.unwrap_or(0))
    };
    table.set("unpack_one", lua.create_function(one)?)?;
    let some = move |lua: &Lua, (text, limit, offset): (LuaString, i64, Option<i64>)| {
        let offset = offset.unwrap_or(0);
        unpack(lua, &for_some, &text.as_bytes(), ((limit, offset) != (0, 0)).then_some(limit), offset)
    };
    table.set("unpack_limit", lua.create_function(some)?)?;
    Ok(table)
}
