//! The libraries that Redis adds to Lua, and replacements for those functions of Lua that have no bounds or share state.

mod bit;
mod json;
mod matcher;
mod msgpack;
mod packing;
mod strings;

use std::{
    cell::Cell,
    hash::{BuildHasher, RandomState},
    rc::Rc,
};

use mlua::{Error, Lua, Result, Table};
use tokio::time::Instant;

use super::guard::Guard;

/// The most values that a function returns. Lua's stack takes 8,000.
const RESULTS_MAX: usize = 7000;

/// The library settings that a script can change. They are reset for the next script.
#[derive(Debug, Default)]
pub(super) struct Settings {
    json: Cell<json::Options>,
    /// The state of `math.random`; `None` until it is used or seeded.
    random: Cell<Option<u64>>,
    /// The script may have stopped the garbage collector, or changed its pace.
    pub has_tuned_collector: Cell<bool>,
}

impl Settings {
    pub(super) fn reset(&self) {
        self.json.take();
        self.random.take();
    }

    /// SplitMix64, from 0 up to 1.
    fn random(&self) -> f64 {
        let state = self.random.get().unwrap_or_else(|| RandomState::new().hash_one(0));
        let mut bits = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.random.set(Some(bits));
        bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((bits ^ bits >> 31) >> 11) as f64 / (1u64 << 53) as f64
    }
}

fn wrong<T>(what: impl std::fmt::Display) -> Result<T> {
    Err(Error::runtime(what))
}

/// A table of all libraries, for `sandbox.lua`.
pub(super) fn table(lua: &Lua, guard: &Rc<Guard>, settings: &Rc<Settings>) -> Result<Table> {
    let host = strings::table(lua, guard)?;
    host.set("bit", bit::table(lua)?)?;
    host.set("cjson", json::table(lua, guard, settings)?)?;
    host.set("cmsgpack", msgpack::table(lua, guard)?)?;
    host.set("struct", packing::table(lua, guard)?)?;
    let own = settings.clone();
    host.set("random", lua.create_function(move |_, ()| Ok(own.random()))?)?;
    let own = settings.clone();
    let seed = move |_: &Lua, seed: f64| {
        own.random.set(Some(seed as i64 as u64));
        Ok(())
    };
    host.set("randomseed", lua.create_function(seed)?)?;
    let own = settings.clone();
    host.set("note_collector", lua.create_function(move |_, ()| Ok(own.has_tuned_collector.replace(true)))?)?;
    let begun = Instant::now();
    host.set("clock", lua.create_function(move |_, ()| Ok(begun.elapsed().as_secs_f64()))?)?;
    Ok(host)
}
