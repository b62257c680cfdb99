//! All fuzz targets in one program, because linking the server takes longer than running a corpus. `FUZZ_TARGET` selects one.
//!
//! `.ci/fuzz replay` builds it, and writes the list of the targets.
#![no_main]
#![allow(unused_attributes, unused_imports, reason = "each target is written as a program of its own")]

extern crate libfuzzer_sys as libfuzzer;
// The targets import the macro below in place of the real one, whose symbols a program can have only once.
extern crate self as libfuzzer_sys;

use std::{env, sync::OnceLock};

// The real macro names it as `libfuzzer_sys::Corpus`.
use libfuzzer::Corpus;

/// Makes a target an ordinary function.
#[macro_export]
macro_rules! fuzz_target {
    ($(init: $init:expr,)? |$data:ident: &[u8]| $body:expr) => {
        pub fn init() -> fn(&[u8]) {
            $($init;)?
            |$data| $body
        }
    };
}

macro_rules! targets {
    ($($name:ident $path:literal)*) => {
        $(#[path = $path] mod $name;)*

        fn init(name: &str) -> fn(&[u8]) {
            match name {
                $(stringify!($name) => $name::init(),)*
                _ => panic!("no target is named {name}"),
            }
        }
    };
}

include!(env!("FUZZ_TARGET_LIST"));

static TARGET: OnceLock<fn(&[u8])> = OnceLock::new();

libfuzzer::fuzz_target!(
    init: TARGET.get_or_init(|| init(&env::var("FUZZ_TARGET").expect("FUZZ_TARGET names a target"))),
    |data: &[u8]| TARGET.get().expect("libFuzzer has called `init`")(data)
);
