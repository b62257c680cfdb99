//! `string.find`, `match`, `gmatch` and `gsub`, on the bounded matcher.

use std::{ops::Range, rc::Rc};

use mlua::{Lua, LuaString, MultiValue, Result, Table, Value};

use super::{
    matcher::{Capture, Matcher},
    wrong,
};
use crate::resp::lua::guard::Guard;

/// A pattern without these is plain text.
const SPECIAL: &[u8] = b"^$*+?.([%-";

/// A text and a pattern.
struct Search<'a> {
    lua: &'a Lua,
    guard: &'a Guard,
    text: &'a [u8],
    matcher: Matcher<'a>,
    is_anchored: bool,
}

impl<'a> Search<'a> {
    /// Prepares a search. With `anchors`, a leading `^` anchors the pattern.
    fn new(lua: &'a Lua, guard: &'a Guard, text: &'a [u8], pattern: &'a [u8], anchors: bool) -> Search<'a> {
        let is_anchored = anchors && pattern.starts_with(b"^");
        Search {
            lua,
            guard,
            text,
            matcher: Matcher::new(text, &pattern[usize::from(is_anchored)..], guard),
            is_anchored,
        }
    }

    /// The first match from this offset on.
    fn find(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        for start in from..=if self.is_anchored { from } else { self.text.len() } {
            if let Some(end) = self.matcher.match_at(start)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// A capture of the last match. If the pattern has none, the first one is the whole match.
    fn capture(&self, number: usize, whole: &Range<usize>) -> Result<Value> {
        // Each of 32 captures may be the whole text.
        self.guard.check()?;
        let range = match self.matcher.captures.get(number) {
            Some(Capture::Position(at)) => return Ok(position(at + 1)),
            Some(Capture::Text(range)) => range,
            Some(Capture::Open(_)) => return wrong("unfinished capture"),
            None if number == 0 => whole,
            None => return wrong("invalid capture index"),
        };
        self.lua.create_string(&self.text[range.clone()]).map(Value::String)
    }

    /// The captures of the last match; at least `min` of them.
    fn captures(&self, whole: &Range<usize>, min: usize) -> Result<MultiValue> {
        (0..self.matcher.captures.len().max(min)).map(|number| self.capture(number, whole)).collect()
    }

    /// Appends the replacement of a match.
    fn replace(&mut self, whole: &Range<usize>, by: &Value, out: &mut Vec<u8>) -> Result<()> {
        let value = match by {
            Value::String(template) => return self.expand(whole, &template.as_bytes(), out),
            Value::Table(table) => table.get(self.capture(0, whole)?)?,
            Value::Function(function) => function.call(self.captures(whole, 1)?)?,
            _ => return wrong("bad argument #3 to 'gsub' (string/function/table expected)"),
        };
        match value {
            Value::Nil | Value::Boolean(false) => out.extend_from_slice(&self.text[whole.clone()]),
            value => self.append(value, out)?,
        }
        Ok(())
    }

    fn expand(&mut self, whole: &Range<usize>, template: &[u8], out: &mut Vec<u8>) -> Result<()> {
        let mut bytes = template.iter().copied();
        while let Some(byte) = bytes.next() {
            match (byte == b'%').then(|| bytes.next().unwrap_or(0)) {
                None => out.push(byte),
                Some(b'0') => out.extend_from_slice(&self.text[whole.clone()]),
                Some(digit @ b'1'..=b'9') => {
                    self.append(self.capture(usize::from(digit - b'1'), whole)?, out)?
                }
                Some(escaped) => out.push(escaped),
            }
            self.guard.check_len(out.len())?;
        }
        Ok(())
    }

    fn append(&self, value: Value, out: &mut Vec<u8>) -> Result<()> {
        let type_name = value.type_name();
        let Some(text) = self.lua.coerce_string(value)? else {
            return wrong(format!("invalid replacement value (a {type_name})"));
        };
        out.extend_from_slice(&text.as_bytes());
        Ok(())
    }
}

fn position(at: usize) -> Value {
    Value::Number(at as f64)
}

/// The offset of a position, which counts from 1 or from the end.
fn offset(position: Option<f64>, len: usize) -> usize {
    let position = position.unwrap_or(1.0).trunc();
    (if position < 0.0 { position + len as f64 } else { position - 1.0 } as usize).min(len)
}

fn nil() -> MultiValue {
    MultiValue::from_vec(vec![Value::Nil])
}

fn find(
    lua: &Lua,
    guard: &Guard,
    (text, pattern, from, is_plain): (LuaString, LuaString, Option<f64>, bool),
) -> Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let (mut search, from) = (Search::new(lua, guard, &text, &pattern, true), offset(from, text.len()));
    let found = match is_plain || guard.span(&pattern, |byte| !SPECIAL.contains(byte)) == pattern.len() {
        true => memchr::memmem::find(&text[from..], &pattern).map(|at| from + at..from + at + pattern.len()),
        false => search.find(from)?,
    };
    let Some(whole) = found else { return Ok(nil()) };
    Ok([position(whole.start + 1), position(whole.end)]
        .into_iter()
        .chain(search.captures(&whole, 0)?)
        .collect())
}

fn first_match(
    lua: &Lua,
    guard: &Guard,
    (text, pattern, from): (LuaString, LuaString, Option<f64>),
) -> Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let mut search = Search::new(lua, guard, &text, &pattern, true);
    search.find(offset(from, text.len()))?.map_or_else(|| Ok(nil()), |whole| search.captures(&whole, 1))
}

/// One step of `gmatch`: the offset for the next one, and the captures.
fn next_match(
    lua: &Lua,
    guard: &Guard,
    (text, pattern, from): (LuaString, LuaString, usize),
) -> Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let mut search = Search::new(lua, guard, &text, &pattern, false);
    let Some(whole) = search.find(from)? else { return Ok(nil()) };
    let mut values = search.captures(&whole, 1)?;
    values.push_front(position(whole.end + usize::from(whole.is_empty())));
    Ok(values)
}

fn gsub(
    lua: &Lua,
    guard: &Guard,
    (text, pattern, by, max): (LuaString, LuaString, Value, Option<f64>),
) -> Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let by = lua.coerce_string(by.clone())?.map_or(by, Value::String);
    let mut search = Search::new(lua, guard, &text, &pattern, true);
    let max = max.map_or(usize::MAX, |max| max as usize).min(if search.is_anchored { 1 } else { usize::MAX });
    let (mut out, mut copied, mut from, mut count) = (Vec::new(), 0, 0, 0);
    while count < max
        && let Some(whole) = search.find(from)?
    {
        out.extend_from_slice(&text[copied..whole.start]);
        // A callback may call `gsub` again, and each call holds its own buffer.
        let _held = guard.hold(out.len())?;
        search.replace(&whole, &by, &mut out)?;
        (copied, from, count) = (whole.end, whole.end + usize::from(whole.is_empty()), count + 1);
    }
    out.extend_from_slice(&text[copied..]);
    Ok(MultiValue::from_vec(vec![Value::String(lua.create_string(out)?), position(count)]))
}

pub(super) fn table(lua: &Lua, guard: &Rc<Guard>) -> Result<Table> {
    fn add<A: mlua::FromLuaMulti + 'static>(
        lua: &Lua,
        guard: &Rc<Guard>,
        run: fn(&Lua, &Guard, A) -> Result<MultiValue>,
    ) -> Result<mlua::Function> {
        let guard = guard.clone();
        lua.create_function(move |lua, given| guard.check().and_then(|()| run(lua, &guard, given)))
    }
    lua.create_table_from([
        ("find", add(lua, guard, find)?),
        ("match", add(lua, guard, first_match)?),
        ("next_match", add(lua, guard, next_match)?),
        ("gsub", add(lua, guard, gsub)?),
    ])
}
