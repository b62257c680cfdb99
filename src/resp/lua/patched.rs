//! The functions that `build/patches` adds to the C API of Lua, and the thread that makes running scripts check their limits.
#![expect(unsafe_code, reason = "mlua does not know these functions")]

use std::{
    ffi::{c_int, c_void},
    hash::{BuildHasher, RandomState},
    rc::Rc,
    sync::{
        LazyLock,
        atomic::{
            AtomicBool, AtomicU32, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    thread::{self, Thread},
    time::Duration,
};

use mlua::{Lua, Result, Table, ffi, lua_State};

/// How often a running script checks its limits.
const TICK: Duration = Duration::from_millis(10);

unsafe extern "C-unwind" {
    safe static lua_ticks: AtomicU32;
    safe static lua_hashseed: AtomicU64;
    fn lua_setguard(
        state: *mut lua_State,
        must_end: unsafe extern "C" fn(*const c_void) -> c_int,
        guard: *const c_void,
    );
    /// Raises an error if the script must end.
    pub(super) fn lua_checktime(state: *mut lua_State);
    /// Raises the error that ends the script.
    pub(super) fn lua_abort(state: *mut lua_State) -> !;
    pub(super) fn lua_setreadonly(state: *mut lua_State, index: c_int, is_on: c_int);
}

/// Whether a script has run since the last tick. If none has, the thread sleeps.
static IS_WANTED: AtomicBool = AtomicBool::new(false);

/// The ticker thread. It starts before the first script of the process, so it also chooses the hash seed.
static TICKER: LazyLock<Thread> = LazyLock::new(|| {
    lua_hashseed.store(RandomState::new().hash_one(0) | 1, SeqCst);
    let tick = || loop {
        thread::sleep(TICK);
        let was_wanted = IS_WANTED.swap(false, SeqCst);
        lua_ticks.fetch_add(1, SeqCst);
        if !was_wanted {
            thread::park();
        }
    };
    thread::Builder::new()
        .name("script-timer".to_owned())
        .spawn(tick)
        .expect("no script may run without its time limit")
        .thread()
        .clone()
});

/// The number of ticks so far.
pub(super) fn ticks() -> u32 {
    lua_ticks.load(Relaxed)
}

/// Makes sure that another tick follows.
pub(super) fn want_tick() {
    let ticker = &*TICKER;
    if !IS_WANTED.load(SeqCst) {
        IS_WANTED.store(true, SeqCst);
        ticker.unpark();
    }
}

/// Makes a table read-only, and returns it.
pub(super) fn read_only(lua: &Lua, table: Table) -> Result<Table> {
    // SAFETY: the only value on the stack is the table.
    unsafe { lua.exec_raw(table, |state| lua_setreadonly(state, 1, 1)) }
}

/// Sets the function that says whether the running script must end.
pub(super) fn at_each_tick<F: Fn() -> bool + 'static>(lua: &Lua, must_end: F) -> Result<()> {
    unsafe extern "C" fn call<F: Fn() -> bool>(must_end: *const c_void) -> c_int {
        // SAFETY: it is the pointer that was passed with this function.
        unsafe { (*must_end.cast::<F>())() }.into()
    }
    let must_end = Rc::new(must_end);
    lua.set_app_data(must_end.clone());
    // SAFETY: the state holds a reference to the function for as long as it runs code.
    unsafe { lua.exec_raw((), |state| lua_setguard(state, call::<F>, Rc::as_ptr(&must_end).cast())) }
}

/// Undoes what `collectgarbage` can change.
pub(super) fn reset_collector(lua: &Lua) -> Result<()> {
    // SAFETY: these options only set numbers. 200 is Lua's default for both of them.
    unsafe {
        lua.exec_raw((), |state| {
            for option in [ffi::LUA_GCSETPAUSE, ffi::LUA_GCSETSTEPMUL, ffi::LUA_GCRESTART] {
                ffi::lua_gc(state, option, 200);
            }
        })
    }
}
