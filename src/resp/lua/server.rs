//! The table `redis`: how a script reaches the server.

use std::{
    any::Any,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    rc::Rc,
};

use mlua::{Error, Lua, MultiValue, Result, Table};
use scoped_tls_hkt::scoped_thread_local;
use sha1_smol::Sha1;

use super::{
    convert::{Item, Stack},
    guard::{Abort, Guard},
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
/// The longest buffer that is kept for the next script.
const KEPT_LEN_MAX: usize = 64 << 10;

/// Runs the commands of a script.
pub(crate) trait Server {
    /// Runs a command of at least one word, and writes its reply or its error. Returns false if the script must end at once.
    fn call(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> bool;
    /// Whether the script has got wrong replies, and continues only to show which keys it needs.
    fn is_speculative(&self) -> bool {
        false
    }
    /// Whether the caller's key permits a command.
    ///
    /// # Errors
    /// The error reply, if the arguments are not a valid command.
    fn permits(&mut self, args: Args<'_>) -> std::result::Result<bool, &'static str>;
}

/// The buffers for the commands of scripts.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    args: OwnedArgs,
    reply: Vec<u8>,
}

/// The server of the running script.
struct Link<'a> {
    server: &'a mut dyn Server,
    guard: &'a Guard,
    buffers: &'a mut Buffers,
    proto: Proto,
    /// A command has been longer than [`KEPT_LEN_MAX`].
    has_grown: bool,
    /// The panic of a command, which must not unwind through Lua.
    panic: Option<Box<dyn Any + Send>>,
}

scoped_thread_local!(static mut LINK: for<'a> &'a mut (dyn Linked + 'a));

/// Hides the lifetime of a [`Link`].
trait Linked {
    fn proto(&mut self) -> &mut Proto;
    fn request(&mut self, stack: &Stack, runs: bool) -> Option<&[u8]>;
}

impl Linked for Link<'_> {
    fn proto(&mut self) -> &mut Proto {
        &mut self.proto
    }

    fn request(&mut self, stack: &Stack, runs: bool) -> Option<&[u8]> {
        let Buffers { args, reply: bytes } = &mut *self.buffers;
        bytes.clear();
        let mut reply = Reply::new(bytes, if runs { self.proto } else { Proto::Three });
        let wrong = collect(self.guard, stack, args).ok()?;
        let goes_on = catch_unwind(AssertUnwindSafe(|| {
            match wrong {
                Some(wrong) => reply.error(wrong),
                None if runs => return self.server.call(args.args(), &mut reply),
                None => match self.server.permits(args.args()) {
                    Ok(is_permitted) => reply.boolean(is_permitted),
                    Err(wrong) => reply.error(wrong),
                },
            }
            true
        }));
        self.has_grown |= args.args().bytes().max(bytes.capacity()) > KEPT_LEN_MAX;
        if matches!(goes_on, Ok(true)) {
            if self.server.is_speculative() {
                self.guard.shorten();
            }
            return Some(bytes);
        }
        self.panic = goes_on.err();
        self.guard.abort(Abort::ByServer);
        None
    }
}

/// Runs a script whose commands go to `server`.
pub(super) fn with_server<T>(
    server: &mut dyn Server,
    guard: &Guard,
    buffers: &mut Buffers,
    run: impl FnOnce() -> T,
) -> T {
    let mut link = Link { server, guard, buffers, proto: Proto::Two, has_grown: false, panic: None };
    let result = LINK.set(&mut link, run);
    if link.has_grown {
        *link.buffers = Buffers::default();
    }
    link.panic.map_or(result, |panic| resume_unwind(panic))
}

/// Runs the command on the stack, or only checks its permissions. Returns the reply, which is valid until the next request or the end
/// of the script; `None` if the script must end.
pub(super) fn request(stack: &Stack, runs: bool) -> Option<*const [u8]> {
    LINK.with(|link| link.request(stack, runs).map(std::ptr::from_ref))
}

/// The protocol that the running script has chosen.
pub(super) fn proto() -> Proto {
    LINK.with(|link| *link.proto())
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

pub(super) fn refusal(text: impl Into<String>) -> Error {
    Error::external(Refusal(text.into()))
}

/// Copies the arguments of a call. Returns the error reply if they do not form a command.
fn collect(guard: &Guard, stack: &Stack, args: &mut OwnedArgs) -> Result<Option<&'static str>> {
    args.clear();
    let mut len = 0;
    for item in stack.items() {
        match item {
            Item::String(text) => {
                // One string may be passed thousands of times.
                len += text.len();
                guard.check_len(len)?;
                args.push(text);
            }
            Item::Number(number) if number as i64 as f64 == number && number.abs() < (1u64 << 62) as f64 => {
                args.push(itoa::Buffer::new().format(number as i64).as_bytes())
            }
            Item::Number(number) => args.push(format_double(number).as_bytes()),
            _ => return Ok(Some("ERR Command arguments must be strings or integers")),
        }
    }
    Ok((args.args().len() == 0).then_some("ERR Please specify at least one argument for this call"))
}

fn set_proto(version: Option<f64>) -> Result<()> {
    let chosen = match version {
        Some(2.0) => Proto::Two,
        Some(3.0) => Proto::Three,
        _ => return Err(refusal("ERR RESP version must be 2 or 3.")),
    };
    LINK.with(|link| *link.proto() = chosen);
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
    // Logs the text as a field, so that it is escaped.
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

/// The functions of `redis` that run no command, and the version.
pub(super) fn table(lua: &Lua, guard: &Rc<Guard>) -> Result<Table> {
    let redis = lua.create_table()?;
    redis.set("setresp", lua.create_function(|_, version| set_proto(version))?)?;
    redis.set("log", lua.create_function(log)?)?;
    let own = guard.clone();
    let sha1hex = move |lua: &Lua, mut values: MultiValue| {
        let value = values
            .pop_front()
            .filter(|_| values.is_empty())
            .ok_or_else(|| refusal("ERR wrong number of arguments"))?;
        let mut hash = Sha1::new();
        // The reply for an absent key counts as an empty string.
        if let Some(text) = lua.coerce_string(value)? {
            for piece in text.as_bytes().chunks(1 << 16) {
                own.check()?;
                hash.update(piece);
            }
        }
        Ok(hash.digest().to_string())
    };
    redis.set("sha1hex", lua.create_function(sha1hex)?)?;
    let parts = REDIS_VERSION.split('.').filter_map(|part| part.parse::<u32>().ok());
    redis.set("REDIS_VERSION", REDIS_VERSION)?;
    redis.set("REDIS_VERSION_NUM", parts.fold(0, |number, part| number << 8 | part))?;
    Ok(redis)
}
