//! Like `emberkeep crash-explore`, this cuts the power of simulated disks, and checks what the engine recovers.
//!
//! ```text
//! cargo run --release --example crash_explore -- --minutes 600 --seed 7
//! cargo run --release --example crash_explore -- --self-check
//! ```

use std::{env, ffi::OsString, process::ExitCode};

fn main() -> ExitCode {
    let command = [emberkeep::name::PRODUCT, "crash-explore"].map(OsString::from);
    emberkeep::cli::run(command.into_iter().chain(env::args_os().skip(1)))
}
