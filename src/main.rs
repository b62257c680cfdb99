//! The one binary. Everything it does is in the library, where it can be tested.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use emberkeep_storage::internal::allocator::{RECYCLER, Recycler};

#[global_allocator]
static ALLOCATOR: Recycler = RECYCLER;

fn main() -> ExitCode {
    emberkeep::internal::cli::run(std::env::args_os())
}
