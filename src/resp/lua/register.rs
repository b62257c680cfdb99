//! `redis.register_function`, which a library calls while it is loaded.

use mlua::{Error, Function, Lua, MultiValue, Result, Table, Value};

use super::{guard::Guard, source::Flags};
use crate::node::functions::{FunctionInfo, is_valid_name};

/// The most functions that one library may register.
const FUNCTIONS_MAX: usize = 10_000;
const DESCRIPTION_LEN_MAX: usize = 4096;

/// The functions of the library that is being loaded.
#[derive(Debug)]
pub(super) struct Registered {
    pub functions: Vec<FunctionInfo>,
    /// The Lua functions, by name.
    pub callbacks: Table,
}

fn wrong<T>(what: &str) -> Result<T> {
    Err(Error::runtime(what))
}

pub(super) fn register_function(lua: &Lua, guard: &Guard, values: MultiValue) -> Result<()> {
    let (info, callback) = match &values.into_vec()[..] {
        [Value::Table(named)] => from_table(guard, named)?,
        [_] => {
            return wrong(
                "calling server.register_function with a single argument is only applicable to Lua table (representing named arguments).",
            );
        }
        [Value::String(name), Value::Function(callback)] => {
            (FunctionInfo { name: name.to_string_lossy(), ..FunctionInfo::default() }, callback.clone())
        }
        [Value::String(_), _] => {
            return wrong("second argument to server.register_function must be a function");
        }
        [_, _] => return wrong("first argument to server.register_function must be a string"),
        _ => return wrong("wrong number of arguments to server.register_function"),
    };
    let Some(mut registered) = lua.app_data_mut::<Registered>() else {
        return wrong("server.register_function can only be called on FUNCTION LOAD command");
    };
    if !is_valid_name(&info.name) {
        return wrong(
            "Function names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        );
    }
    if registered.functions.len() == FUNCTIONS_MAX {
        return wrong(&format!("too many functions, max={FUNCTIONS_MAX}"));
    }
    let key = info.name.to_ascii_lowercase();
    if registered.callbacks.contains_key(&*key)? {
        return wrong("Function already exists in the library");
    }
    registered.callbacks.raw_set(key, callback)?;
    registered.functions.push(info);
    Ok(())
}

fn from_table(guard: &Guard, named: &Table) -> Result<(FunctionInfo, Function)> {
    let (mut name, mut callback, mut info) = (None, None, FunctionInfo::default());
    named.for_each(|key: Value, value: Value| {
        let key = key.as_string().map(|key| key.to_string_lossy()).unwrap_or_default();
        match (&*key, value) {
            ("function_name", Value::String(text)) => name = Some(text.to_string_lossy()),
            ("description", Value::String(text)) if text.as_bytes().len() > DESCRIPTION_LEN_MAX => {
                return wrong(&format!("the description is too long, max={DESCRIPTION_LEN_MAX}"));
            }
            ("description", Value::String(text)) => info.description = Some(text.to_string_lossy()),
            ("callback", Value::Function(function)) => callback = Some(function),
            ("flags", Value::Table(flags)) => {
                for flag in flags.sequence_values::<String>() {
                    guard.check()?;
                    match flag.ok().filter(|flag| Flags::parse([&**flag]).is_ok()) {
                        Some(flag) if info.flags.contains(&flag) => {}
                        Some(flag) => info.flags.push(flag),
                        None => return wrong("unknown flag given"),
                    }
                }
            }
            ("function_name" | "description", _) => {
                return wrong(&format!("{key} argument given to server.register_function must be a string"));
            }
            ("callback", _) => {
                return wrong("callback argument given to server.register_function must be a function");
            }
            ("flags", _) => {
                return wrong(
                    "flags argument to server.register_function must be a table representing function flags",
                );
            }
            _ => return wrong("unknown argument given to server.register_function"),
        }
        Ok(())
    })?;
    match (name, callback) {
        (Some(name), Some(callback)) => Ok((FunctionInfo { name, ..info }, callback)),
        (None, _) => wrong("server.register_function must get a function name argument"),
        (_, None) => wrong("server.register_function must get a callback argument"),
    }
}
