//! The Lua libraries that parse a client's bytes: nothing panics or hangs, and the properties in `lua_library.lua` hold.
//!
//! The first byte selects the library. For `struct` and patterns, the first line of the rest is the format or the pattern.
#![no_main]

use std::cell::RefCell;

use emberkeep_client::internal::{Connection, resp::Value};
use emberkeep_fuzz::server::{connect, serve};
use libfuzzer_sys::fuzz_target;

const SCRIPT: &[u8] = include_bytes!("lua_library.lua");
const LIBRARIES: [&str; 4] = ["cjson", "cmsgpack", "struct", "patterns"];

thread_local! {
    static CLIENT: RefCell<Connection> = RefCell::new(connect(serve()));
}

fuzz_target!(|data: &[u8]| {
    let Some((first, input)) = data.split_first() else { return };
    let library = LIBRARIES[usize::from(*first) % LIBRARIES.len()];
    let request = [b"EVAL", SCRIPT, b"0", library.as_bytes(), input];
    match CLIENT.with_borrow_mut(|client| client.command(&request)).expect("it answers") {
        Value::Int(1) => {}
        // A pattern may backtrack for exponential time.
        Value::Error(why) if library == "patterns" && why.contains("--script-time") => {}
        other => panic!("{library}: {other}"),
    }
});
