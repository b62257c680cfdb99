//! `cjson`. It does not use serde_json, because Lua's strings are bytes and need not be UTF-8.

mod decode;
mod encode;

use std::rc::Rc;

use mlua::{IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};

use super::{Settings, wrong};
use crate::resp::lua::{convert::as_number, guard::Guard};

/// Limits nesting, because each level takes a frame of the thread's stack.
const DEPTH_MAX: usize = 1000;

/// The settings that a script can change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    encode_depth: usize,
    decode_depth: usize,
    /// Significant digits.
    precision: usize,
    encodes_invalid_numbers: bool,
    decodes_invalid_numbers: bool,
    /// Has no effect: there is no buffer to keep.
    keeps_buffer: bool,
    /// An array is sparse if its last index exceeds both `sparse_safe` and this many times its number of elements.
    sparse_ratio: usize,
    sparse_safe: usize,
    /// Encodes a sparse array as an object, instead of failing.
    converts_sparse: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            encode_depth: DEPTH_MAX,
            decode_depth: DEPTH_MAX,
            precision: 14,
            encodes_invalid_numbers: false,
            decodes_invalid_numbers: true,
            keeps_buffer: true,
            sparse_ratio: 2,
            sparse_safe: 10,
            converts_sparse: false,
        }
    }
}

/// Changes some options if values are given, and returns them.
type Configure = fn(&Lua, &mut Options, [Value; 3]) -> Result<MultiValue>;

const CONFIGURE: [(&str, Configure); 7] = [
    ("encode_max_depth", |lua, own, [max, ..]| {
        number(&mut own.encode_depth, &max, 1, DEPTH_MAX)?.into_lua_multi(lua)
    }),
    ("decode_max_depth", |lua, own, [max, ..]| {
        number(&mut own.decode_depth, &max, 1, DEPTH_MAX)?.into_lua_multi(lua)
    }),
    ("encode_number_precision", |lua, own, [digits, ..]| {
        number(&mut own.precision, &digits, 1, 14)?.into_lua_multi(lua)
    }),
    ("encode_invalid_numbers", |lua, own, [on, ..]| {
        switch(&mut own.encodes_invalid_numbers, &on)?.into_lua_multi(lua)
    }),
    ("decode_invalid_numbers", |lua, own, [on, ..]| {
        switch(&mut own.decodes_invalid_numbers, &on)?.into_lua_multi(lua)
    }),
    ("encode_keep_buffer", |lua, own, [on, ..]| switch(&mut own.keeps_buffer, &on)?.into_lua_multi(lua)),
    ("encode_sparse_array", |lua, own, [on, ratio, safe]| {
        let max = i32::MAX as usize;
        let (ratio, safe) =
            (number(&mut own.sparse_ratio, &ratio, 0, max)?, number(&mut own.sparse_safe, &safe, 0, max)?);
        (switch(&mut own.converts_sparse, &on)?, ratio, safe).into_lua_multi(lua)
    }),
];

fn number(option: &mut usize, given: &Value, min: usize, max: usize) -> Result<usize> {
    match as_number(given) {
        Some(number) if (min as f64..=max as f64).contains(&number) => *option = number as usize,
        _ if given.is_nil() => {}
        _ => return wrong(format!("expected integer between {min} and {max}")),
    }
    Ok(*option)
}

fn switch(option: &mut bool, given: &Value) -> Result<bool> {
    match given {
        Value::Nil => {}
        Value::Boolean(is_on) => *option = *is_on,
        Value::String(word) if *word == "on" || *word == "off" => *option = *word == "on",
        _ => return wrong("expected a boolean, 'on' or 'off'"),
    }
    Ok(*option)
}

pub(super) fn table(lua: &Lua, guard: &Rc<Guard>, settings: &Rc<Settings>) -> Result<Table> {
    let table = lua.create_table()?;
    table.set("null", Value::NULL)?;
    table.set("_NAME", "cjson")?;
    // The version of Lua CJSON whose interface this has.
    table.set("_VERSION", "2.1.0")?;
    let watch = guard.clone();
    table.set("new", lua.create_function(move |lua, ()| self::table(lua, &watch, &Rc::default()))?)?;
    let (own, watch) = (settings.clone(), guard.clone());
    let encode =
        move |lua: &Lua, value: Value| lua.create_string(encode::encode(&value, own.json.get(), &watch)?);
    table.set("encode", lua.create_function(encode)?)?;
    let (own, watch) = (settings.clone(), guard.clone());
    let decode =
        move |lua: &Lua, text: LuaString| decode::decode(lua, &watch, &text.as_bytes(), own.json.get());
    table.set("decode", lua.create_function(decode)?)?;
    for (name, configure) in CONFIGURE {
        let own = settings.clone();
        let change = move |lua: &Lua, given: (Value, Value, Value)| {
            let mut options = own.json.get();
            configure(lua, &mut options, given.into()).inspect(|_| own.json.set(options))
        };
        table.set(name, lua.create_function(change)?)?;
    }
    Ok(table)
}
