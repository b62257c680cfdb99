//! Replies as Lua values, and Lua values as replies, by the rules of Redis.

use mlua::{IntoLua, Lua, Result, Table, Value};

use super::guard::Guard;
use crate::resp::wire::{
    number,
    reply::{Proto, Reply},
};

/// A table may contain itself.
const DEPTH_MAX: usize = 1000;

/// Takes one reply of this server off `bytes`.
pub(super) fn to_lua(lua: &Lua, bytes: &mut &[u8]) -> Result<Value> {
    let end = memchr::memchr(b'\r', bytes).expect("a reply begins with a line");
    let (kind, line) = (bytes[0], &bytes[1..end]);
    *bytes = &bytes[end + 2..];
    let number = || number::integer(line).expect("this kind of reply has a number");
    match kind {
        b'+' => wrapped(lua, "ok", lua.create_string(line)?),
        b'-' => wrapped(lua, "err", lua.create_string(line)?),
        b':' => Ok(Value::Number(number() as f64)),
        b',' => wrapped(lua, "double", number::float(line).unwrap_or(f64::NAN)),
        b'_' => Ok(Value::Nil),
        _ if number() < 0 => Ok(Value::Boolean(false)),
        b'$' | b'=' => {
            let (text, rest) = bytes.split_at(number() as usize);
            *bytes = &rest[2..];
            if kind == b'$' {
                return lua.create_string(text).map(Value::String);
            }
            let fields =
                [("format", lua.create_string(&text[..3])?), ("string", lua.create_string(&text[4..])?)];
            wrapped(lua, "verbatim_string", lua.create_table_from(fields)?)
        }
        b'%' | b'~' => {
            let table = lua.create_table()?;
            for _ in 0..number() {
                let key = to_lua(lua, bytes)?;
                table.raw_set(key, if kind == b'%' { to_lua(lua, bytes)? } else { Value::Boolean(true) })?;
            }
            wrapped(lua, if kind == b'%' { "map" } else { "set" }, table)
        }
        _ => {
            let len = number() as usize;
            let table = lua.create_table_with_capacity(len, 0)?;
            (1..=len).try_for_each(|at| table.raw_seti(at, to_lua(lua, bytes)?))?;
            Ok(Value::Table(table))
        }
    }
}

fn wrapped(lua: &Lua, field: &str, value: impl IntoLua) -> Result<Value> {
    lua.create_table_from([(field, value)]).map(Value::Table)
}

/// Writes the result of a script. No metamethod runs.
pub(super) struct Writer<'a, 'r> {
    pub reply: &'a mut Reply<'r>,
    /// The protocol of the script, not that of its client.
    pub proto: Proto,
    pub guard: &'a Guard,
}

impl Writer<'_, '_> {
    pub fn value(&mut self, value: Value, depth: usize) -> Result<()> {
        match value {
            // The caller replaces the whole reply.
            _ if self.reply.is_full() => {}
            Value::Boolean(is_true) if self.proto == Proto::Three => self.reply.boolean(is_true),
            Value::Boolean(true) => self.reply.int(1),
            Value::Integer(number) => self.reply.int(number),
            Value::Number(number) => self.reply.int(number as i64),
            Value::String(text) => self.reply.bulk(&text.as_bytes()),
            Value::Table(_) if depth == DEPTH_MAX => self.reply.error("ERR reached lua stack limit"),
            Value::Table(table) => self.table(&table, depth + 1)?,
            _ => self.reply.nil(),
        }
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.guard.check()?;
        let line = |text: mlua::LuaString| text.to_string_lossy().replace(['\r', '\n'], " ");
        if let Value::String(text) = table.raw_get("err")? {
            let text = line(text);
            self.reply.error(text.strip_prefix('-').unwrap_or(&text));
        } else if let Value::String(text) = table.raw_get("ok")? {
            self.reply.simple(&line(text));
        } else if let Some(number) = as_number(&table.raw_get("double")?) {
            self.reply.double(number);
        } else if let Value::String(digits) = table.raw_get("big_number")? {
            self.reply.big_number(&line(digits));
        } else if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            self.reply.verbatim(&text.to_string_lossy());
        } else if let Value::Table(map) = table.raw_get("map")? {
            self.reply.map(count(&map)?);
            map.for_each(|key, value| self.value(key, depth).and_then(|()| self.value(value, depth)))?;
        } else if let Value::Table(set) = table.raw_get("set")? {
            self.reply.set(count(&set)?);
            set.for_each(|member, _: Value| self.value(member, depth))?;
        } else {
            // The array ends at its first nil.
            self.reply.array(table.sequence_values::<bool>().count());
            table.sequence_values().try_for_each(|value| self.value(value?, depth))?;
        }
        Ok(())
    }
}

pub(super) fn as_number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// The number of its keys.
pub(super) fn count(table: &Table) -> Result<usize> {
    let mut count = 0;
    table.for_each(|_: bool, _: bool| {
        count += 1;
        Ok(())
    })?;
    Ok(count)
}
