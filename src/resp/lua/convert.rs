//! Arguments and replies as Lua values, and the reverse, by the rules of Redis.
//!
//! This uses the C API, because mlua protects each new string and table by a call of its own. Lua raises an error by a jump, which
//! runs no destructor: no function here holds a value that has one while it calls Lua.
#![expect(unsafe_code, reason = "the safe API doubles the time of a short script")]

use std::ffi::{CStr, c_int};

use mlua::{Value, ffi, lua_State};

use super::patched::lua_checktime;
use crate::resp::wire::{
    number,
    reply::{Proto, Reply},
    request::Args,
};

/// Limits the nesting of a reply, because a table may contain itself.
const DEPTH_MAX: usize = 1000;

/// The stack of a C function that Lua has called.
#[derive(Debug)]
pub(super) struct Stack(*mut lua_State);

/// A value on the stack.
pub(super) enum Item<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    Other,
}

impl Stack {
    /// # Safety
    /// The caller runs in a protected call on this state, with 8 free slots before it pushes. While it calls a method that takes
    /// `&mut self`, no frame since that call may hold a value with a destructor.
    pub(super) unsafe fn new(state: *mut lua_State) -> Stack {
        Stack(state)
    }

    /// All values, from the bottom.
    pub(super) fn items(&self) -> impl Iterator<Item = Item<'_>> {
        // SAFETY: it only reads the state.
        (1..=unsafe { ffi::lua_gettop(self.0) }).map(|index| self.item(index))
    }

    fn item(&self, index: c_int) -> Item<'_> {
        // SAFETY: the callers pass valid indexes, and nothing here allocates. A string stays on the stack while `self` is borrowed.
        unsafe {
            match ffi::lua_type(self.0, index) {
                ffi::LUA_TNIL => Item::Nil,
                ffi::LUA_TBOOLEAN => Item::Boolean(ffi::lua_toboolean(self.0, index) != 0),
                ffi::LUA_TNUMBER => Item::Number(ffi::lua_tonumber(self.0, index)),
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let start = ffi::lua_tolstring(self.0, index, &mut len);
                    Item::String(std::slice::from_raw_parts(start.cast(), len))
                }
                ffi::LUA_TTABLE => Item::Table,
                _ => Item::Other,
            }
        }
    }

    pub(super) fn push_string(&mut self, bytes: &[u8]) {
        // SAFETY: see `new`.
        unsafe { ffi::lua_pushlstring_(self.0, bytes.as_ptr().cast(), bytes.len()) };
    }

    /// Pushes an array of strings.
    pub(super) fn push_words(&mut self, words: Args<'_>) {
        self.push_array(words.len(), |stack, at| stack.push_string(&words[at]));
    }

    /// Pushes an array of `len` elements. `push` pushes the element at a zero-based index.
    fn push_array(&mut self, len: usize, mut push: impl FnMut(&mut Stack, usize)) {
        self.enter_table();
        // SAFETY: see `new`. The table is below each element.
        unsafe {
            ffi::lua_createtable(self.0, len as c_int, 0);
            for at in 0..len {
                lua_checktime(self.0);
                push(self, at);
                ffi::lua_rawseti_(self.0, -2, at as c_int + 1);
            }
        }
    }

    /// Pushes a table with one field, whose value `push` pushes.
    fn push_wrapped(&mut self, field: &CStr, push: impl FnOnce(&mut Stack)) {
        // SAFETY: see `new`. The table is below the value.
        unsafe {
            ffi::lua_createtable(self.0, 0, 1);
            push(self);
            ffi::lua_setfield(self.0, -2, field.as_ptr());
        }
    }

    /// Makes room for one more level of tables.
    fn enter_table(&mut self) {
        // SAFETY: see `new`.
        unsafe {
            ffi::luaL_checkstack(self.0, 8, c"tables are nested too deeply".as_ptr());
            lua_checktime(self.0);
        }
    }

    /// Takes one reply of this server off `bytes`, and pushes it.
    pub(super) fn push_reply(&mut self, bytes: &mut &[u8]) {
        let end = bytes.iter().position(|byte| *byte == b'\r').expect("a reply begins with a line");
        let (kind, line) = (bytes[0], &bytes[1..end]);
        *bytes = &bytes[end + 2..];
        let (state, number) = (self.0, number::integer(line).unwrap_or(0));
        // SAFETY: see `new`. Each arm leaves one value, and sets fields only in a table that it has pushed.
        unsafe {
            match kind {
                b'+' => self.push_wrapped(c"ok", |stack| stack.push_string(line)),
                b'-' => self.push_wrapped(c"err", |stack| stack.push_string(line)),
                b':' => ffi::lua_pushnumber(state, number as f64),
                b'#' => ffi::lua_pushboolean(state, (line == b"t").into()),
                b',' => self.push_wrapped(c"double", |_| {
                    ffi::lua_pushnumber(state, number::float(line).unwrap_or(f64::NAN))
                }),
                b'_' => ffi::lua_pushnil(state),
                _ if number < 0 => ffi::lua_pushboolean(state, 0),
                b'$' | b'=' => {
                    let (text, rest) = bytes.split_at(number as usize);
                    *bytes = &rest[2..];
                    if kind == b'$' {
                        return self.push_string(text);
                    }
                    self.push_wrapped(c"verbatim_string", |stack| {
                        stack.push_wrapped(c"format", |stack| stack.push_string(&text[..3]));
                        stack.push_string(&text[4..]);
                        ffi::lua_setfield(state, -2, c"string".as_ptr());
                    });
                }
                b'%' | b'~' => self.push_wrapped(if kind == b'%' { c"map" } else { c"set" }, |stack| {
                    ffi::lua_newtable(state);
                    for _ in 0..number {
                        stack.enter_table();
                        stack.push_reply(bytes);
                        if kind == b'%' {
                            stack.push_reply(bytes)
                        } else {
                            ffi::lua_pushboolean(state, 1)
                        }
                        ffi::lua_rawset(state, -3);
                    }
                }),
                _ => self.push_array(number as usize, |stack, _| stack.push_reply(bytes)),
            }
        }
    }

    /// Pops the result of a script, and writes it. No metamethod runs. `proto` is that of the script, not that of its client.
    pub(super) fn pop_reply(&mut self, reply: &mut Reply<'_>, proto: Proto, depth: usize) {
        // SAFETY: see `new`.
        let top = unsafe {
            lua_checktime(self.0);
            ffi::lua_gettop(self.0)
        };
        assert!(top > 0, "there is a result");
        match self.item(top) {
            // The caller replaces the whole reply.
            _ if reply.is_full() => {}
            Item::Boolean(is_true) if proto == Proto::Three => reply.boolean(is_true),
            Item::Boolean(true) => reply.int(1),
            Item::Number(number) => reply.int(number as i64),
            Item::String(text) => reply.bulk(text),
            Item::Table if depth == DEPTH_MAX => reply.error("ERR reached lua stack limit"),
            Item::Table => self.write_table(top, reply, proto, depth + 1),
            _ => reply.nil(),
        }
        // SAFETY: the stack only shrinks.
        unsafe { ffi::lua_settop(self.0, top - 1) };
    }

    /// Replaces everything above the table at `table` with one of its fields.
    fn field(&mut self, table: c_int, name: &str) -> Item<'_> {
        // SAFETY: see `new`. The callers have checked that it is a table.
        unsafe {
            ffi::lua_settop(self.0, table);
            self.push_string(name.as_bytes());
            ffi::lua_rawget_(self.0, table);
        }
        self.item(-1)
    }

    fn write_table(&mut self, table: c_int, reply: &mut Reply<'_>, proto: Proto, depth: usize) {
        self.enter_table();
        if let Item::String(text) = self.field(table, "err") {
            reply.error_bytes(text.strip_prefix(b"-").unwrap_or(text));
        } else if let Item::String(text) = self.field(table, "ok") {
            reply.simple_bytes(text);
        } else if let Item::Number(number) = self.field(table, "double") {
            reply.double(number);
        } else if let Item::String(digits) = self.field(table, "big_number") {
            reply.big_number(digits);
        } else if let Item::Table = self.field(table, "verbatim_string")
            && let Item::String(text) = self.field(table + 1, "string")
        {
            reply.verbatim_bytes(text);
        } else if let Item::Table = self.field(table, "map") {
            self.write_pairs(true, reply, proto, depth);
        } else if let Item::Table = self.field(table, "set") {
            self.write_pairs(false, reply, proto, depth);
        } else {
            // SAFETY: it is a table, and the element takes the place of all above it.
            let has = |state, at: usize| unsafe {
                ffi::lua_settop(state, table);
                ffi::lua_rawgeti(state, table, at as ffi::lua_Integer) != ffi::LUA_TNIL
            };
            // The array ends at its first nil.
            let len = (1..c_int::MAX as usize).take_while(|at| has(self.0, *at)).count();
            reply.array(len);
            for at in 1..=len {
                has(self.0, at);
                self.pop_reply(reply, proto, depth);
            }
        }
    }

    /// Writes the table on top as a map, or its keys as a set.
    fn write_pairs(&mut self, is_map: bool, reply: &mut Reply<'_>, proto: Proto, depth: usize) {
        let (begin, mut len) = (reply.len(), 0);
        // SAFETY: see `new`. Each turn leaves the key above the table.
        unsafe {
            ffi::lua_pushnil(self.0);
            while ffi::lua_next(self.0, -2) != 0 {
                ffi::lua_pushvalue(self.0, -2);
                self.pop_reply(reply, proto, depth);
                if is_map {
                    self.pop_reply(reply, proto, depth)
                } else {
                    ffi::lua_pop(self.0, 1)
                }
                len += 1;
            }
            lua_checktime(self.0);
        }
        reply.prepend(begin, |reply| if is_map { reply.map(len) } else { reply.set(len) });
    }
}

pub(super) fn as_number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}
