//! A sandbox for Lua 5.1, with the libraries that scripts for Redis expect.
//!
//! A script sees read-only globals, so nothing that it does reaches the next one. It has no files and no bytecode, and it ends at
//! its limits of time and memory whatever it catches. It reaches the data only through a [`Server`].
//!
//! | file | holds |
//! |---|---|
//! | `source` | the text of a script, and its flags |
//! | `vm` | compiles and runs scripts and function libraries |
//! | `sandbox.lua` | the globals |
//! | `build` | the build script, which patches the interpreter |
//! | `patched` | what the patches add |
//! | `guard` | the limits |
//! | `server` | `redis.call` and its siblings |
//! | `calls` | the calls into a script and out of it |
//! | `convert` | replies as Lua values, and the reverse |
//! | `register` | `redis.register_function` |
//! | `library` | `cjson`, `cmsgpack`, `struct`, `bit`, and patterns |

mod calls;
mod convert;
mod guard;
mod library;
mod patched;
mod register;
mod server;
mod source;
mod vm;

pub(super) use self::{
    guard::{Abort, Budget},
    server::Server,
    source::{Flags, Source, digest, split_shebang},
    vm::{Failure, Program, check, functions_of, run},
};
