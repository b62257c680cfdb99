//! The table `redis`: how a script reaches the server.

use std::{fmt, rc::Rc};

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};
use scoped_tls_hkt::scoped_thread_local;

use super::{
    convert,
    guard::{Abort, Guard},
    source::digest,
};
use crate::{
    name::REDIS_VERSION,
    resp::wire::{
        number::format_double,
        reply::{Proto, Reply},
        request::{Args, OwnedArgs},
    },
};

/// `redis.log` writes at most this many bytes.
const LOGGED_MAX: usize = 1024;

/// Runs the commands of a script.
pub trait Server {
    /// Runs a command of at least one word, and writes its reply or its error. Returns false if the script must end at once.
    fn call(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> bool;

    /// Whether the caller's key permits a command.
    ///
    /// # Errors
    /// The reply, if it is no valid command.
    fn permits(&mut self, args: Args<'_>) -> std::result::Result<bool, &'static str>;
}

/// The server of the running script, and buffers for its commands.
struct Link<'a> {
    server: &'a mut dyn Server,
    proto: Proto,
    args: OwnedArgs,
    reply: Vec<u8>,
}

scoped_thread_local!(static mut LINK: for<'a> &'a mut (dyn Linked + 'a));

/// Hides the lifetime of a [`Link`].
trait Linked {
    fn parts(&mut self) -> (&mut dyn Server, &mut Proto, &mut OwnedArgs, &mut Vec<u8>);
}

impl Linked for Link<'_> {
    fn parts(&mut self) -> (&mut dyn Server, &mut Proto, &mut OwnedArgs, &mut Vec<u8>) {
        (self.server, &mut self.proto, &mut self.args, &mut self.reply)
    }
}

/// Runs a script whose commands go to `server`. Also returns the protocol that the script has chosen.
pub(super) fn with_server<T>(server: &mut dyn Server, run: impl FnOnce() -> T) -> (T, Proto) {
    let mut link = Link { server, proto: Proto::Two, args: OwnedArgs::default(), reply: Vec::new() };
    let result = LINK.set(&mut link, run);
    (result, link.proto)
}

/// An error reply that a script has not caught. It has its own code.
#[derive(Debug)]
pub(super) struct Refusal(pub String);

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refusal {}

fn refusal(text: impl Into<String>) -> Error {
    Error::external(Refusal(text.into()))
}

/// Copies the arguments of a call. Returns the reply if they are no command.
fn collect(guard: &Guard, values: MultiValue, args: &mut OwnedArgs) -> Result<Option<&'static str>> {
    args.clear();
    if values.is_empty() {
        return Ok(Some("ERR Please specify at least one argument for this call"));
    }
    let mut len = 0;
    for value in values {
        match value {
            Value::String(text) => {
                let text = text.as_bytes();
                // One string may be passed thousands of times.
                len += text.len();
                guard.check_len(len)?;
                args.push(&text);
            }
            Value::Integer(number) if number.unsigned_abs() < 1 << 62 => {
                args.push(itoa::Buffer::new().format(number).as_bytes());
            }
            Value::Integer(number) => args.push(format_double(number as f64).as_bytes()),
            // Minus zero becomes zero.
            Value::Number(number) => args.push(format_double(number + 0.0).as_bytes()),
            _ => return Ok(Some("ERR Command arguments must be strings or integers")),
        }
    }
    Ok(None)
}

/// `redis.call` and `redis.pcall`. `raises`: an error reply ends the script, unless that catches it.
fn call(lua: &Lua, guard: &Guard, values: MultiValue, raises: bool) -> Result<Value> {
    guard.check()?;
    LINK.with(|link| {
        let (server, proto, args, bytes) = link.parts();
        bytes.clear();
        let mut reply = Reply::new(bytes, *proto);
        match collect(guard, values, args)? {
            Some(wrong) => reply.error(wrong),
            None if server.call(args.args(), &mut reply) => {}
            None => return Err(guard.abort(Abort::ByServer)),
        }
        match bytes.strip_prefix(b"-").filter(|_| raises) {
            Some(text) => Err(refusal(String::from_utf8_lossy(text.trim_ascii_end()))),
            None => convert::to_lua(lua, &mut &bytes[..]),
        }
    })
}

fn permits(guard: &Guard, values: MultiValue) -> Result<bool> {
    LINK.with(|link| {
        let (server, _, args, _) = link.parts();
        collect(guard, values, args)?.map_or_else(|| server.permits(args.args()), Err).map_err(refusal)
    })
}

fn set_proto(version: Option<f64>) -> Result<()> {
    let chosen = match version {
        Some(2.0) => Proto::Two,
        Some(3.0) => Proto::Three,
        _ => return Err(refusal("ERR RESP version must be 2 or 3.")),
    };
    LINK.with(|link| *link.parts().1 = chosen);
    Ok(())
}

fn log(lua: &Lua, mut values: MultiValue) -> Result<()> {
    if values.len() < 2 {
        return Err(refusal("ERR server.log() requires two arguments or more."));
    }
    let level = lua.coerce_number(values.pop_front().unwrap_or_default())?;
    let level = level.ok_or_else(|| refusal("ERR First argument must be a number (log level)."))?;
    let mut bytes = Vec::new();
    for value in values {
        if let Some(word) = lua.coerce_string(value)? {
            let separator = &b" "[..usize::from(!bytes.is_empty())];
            bytes.extend(separator.iter().chain(&*word.as_bytes()).take(LOGGED_MAX - bytes.len()));
        }
    }
    // As a field, so that it is escaped.
    let text = String::from_utf8_lossy(&bytes).into_owned();
    match level {
        0.0 => tracing::trace!(text, "a script logs"),
        1.0 => tracing::debug!(text, "a script logs"),
        2.0 => tracing::info!(text, "a script logs"),
        3.0 => tracing::warn!(text, "a script logs"),
        _ => return Err(refusal("ERR Invalid log level.")),
    }
    Ok(())
}

/// The functions of `redis` that are written in Rust, and the version.
pub(super) fn table(lua: &Lua, guard: &Rc<Guard>) -> Result<Table> {
    let redis = lua.create_table()?;
    for (name, raises) in [("call", true), ("pcall", false)] {
        let guard = guard.clone();
        redis.set(name, lua.create_function(move |lua, values| call(lua, &guard, values, raises))?)?;
    }
    let own = guard.clone();
    redis.set("acl_check_cmd", lua.create_function(move |_, values| permits(&own, values))?)?;
    redis.set("setresp", lua.create_function(|_, version| set_proto(version))?)?;
    redis.set("log", lua.create_function(log)?)?;
    let own = guard.clone();
    let sha1hex = move |_: &Lua, text: Option<LuaString>| {
        own.check()?;
        text.map(|text| digest(&text.as_bytes())).ok_or_else(|| refusal("ERR wrong number of arguments"))
    };
    redis.set("sha1hex", lua.create_function(sha1hex)?)?;
    let parts = REDIS_VERSION.split('.').filter_map(|part| part.parse::<u32>().ok());
    redis.set("REDIS_VERSION", REDIS_VERSION)?;
    redis.set("REDIS_VERSION_NUM", parts.fold(0, |number, part| number << 8 | part))?;
    Ok(redis)
}
