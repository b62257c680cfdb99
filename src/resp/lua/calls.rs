//! The two calls that every script pays for: into the script, and from it to a command. Both follow the rules of `convert`.
#![expect(unsafe_code, reason = "the safe API doubles the time of a short script")]

use std::ffi::{CStr, c_int};

use mlua::{Function, Lua, LuaString, Result, Table, Value, ffi, lua_State};

use super::{
    convert::Stack,
    patched::{lua_abort, lua_setreadonly},
    server::{self, refusal},
};
use crate::resp::wire::{reply::Reply, request::Args};

/// The registry's name for the function that raises an error reply.
const RAISE: &CStr = c"raise";

/// Calls a function, and writes its result. Returns its error instead, if it raises one. `values` are the error handler, the globals and
/// the function. A script finds its keys and arguments in the globals.
pub(super) fn run(
    lua: &Lua,
    values: (&Function, &Table, Function),
    is_script: bool,
    given: [Args<'_>; 2],
    reply: &mut Reply<'_>,
) -> Result<Option<Value>> {
    let (handler, globals, mut has_failed) = (1, 2, false);
    // SAFETY: the closure runs as a protected C function with these three values, and holds only references. If an allocation fails
    // while the globals are writable, the state is dropped.
    let problem = unsafe {
        lua.exec_raw(values, |state| {
            let mut stack = Stack::new(state);
            let pop_into_globals = || {
                lua_setreadonly(state, globals, 0);
                ffi::lua_setfield(state, globals, c"ARGV".as_ptr());
                ffi::lua_setfield(state, globals, c"KEYS".as_ptr());
                lua_setreadonly(state, globals, 1);
            };
            stack.push_words(given[0]);
            stack.push_words(given[1]);
            if is_script {
                pop_into_globals();
            }
            has_failed = ffi::lua_pcall(state, if is_script { 0 } else { 2 }, 1, handler) != 0;
            if is_script {
                ffi::lua_pushnil(state);
                ffi::lua_pushnil(state);
                pop_into_globals();
            }
            if has_failed {
                ffi::lua_replace(state, 1)
            } else {
                stack.pop_reply(reply, server::proto(), 0)
            }
            ffi::lua_settop(state, has_failed.into());
        })
    }?;
    Ok(has_failed.then_some(problem))
}

/// Adds the functions that run a command to the table `redis`.
pub(super) fn with_commands(lua: &Lua, redis: Table) -> Result<Table> {
    let calls: [(_, ffi::lua_CFunction); 3] = [
        ("call", call::<true, true>),
        ("pcall", call::<true, false>),
        ("acl_check_cmd", call::<false, true>),
    ];
    for (name, call) in calls {
        // SAFETY: `call` takes any arguments.
        redis.set(name, unsafe { lua.create_c_function(call) }?)?;
    }
    let raise = lua.create_function(|_, text: LuaString| Err::<(), _>(refusal(text.to_string_lossy())))?;
    lua.set_named_registry_value(&RAISE.to_string_lossy(), raise)?;
    Ok(redis)
}

/// `redis.call`, `redis.pcall` and `redis.acl_check_cmd`. `RAISES`: an error reply ends the script, unless that catches it.
unsafe extern "C-unwind" fn call<const RUNS: bool, const RAISES: bool>(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with 20 free slots, and no local has a destructor. The reply stays in its buffer until the next command,
    // and no code of the script runs before it is pushed: scripts have no finalizers.
    unsafe {
        let mut stack = Stack::new(state);
        let Some(reply) = server::request(&stack, RUNS) else { lua_abort(state) };
        match (*reply).strip_prefix(b"-").filter(|_| RAISES) {
            None => stack.push_reply(&mut &*reply),
            Some(text) => {
                ffi::lua_getfield(state, ffi::LUA_REGISTRYINDEX, RAISE.as_ptr());
                stack.push_string(text.trim_ascii_end());
                ffi::lua_call(state, 1, 1);
            }
        }
    }
    1
}
