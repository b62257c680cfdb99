//! Runs a test with threads in virtual time, so that a seed repeats it exactly.
//!
//! The code under test is unchanged: it uses the threads, locks and clocks of `std` and tokio. This crate replaces the functions of
//! the C library beneath them (`intercept`). One thread runs at a time, and the seed chooses the next. When all wait, the time jumps
//! to the first timeout (`scheduler`). Random bytes come from the seed too.
//!
//! Each run has a process of its own, because libraries keep counters in statics. Other tests of the same binary are not affected.
//!
//! A run must not wait for a socket or another process, or read a clock past the C library, as `rustix` does.

#![cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]

mod intercept;
mod scheduler;
#[cfg(test)]
mod tests;

use std::{
    env, panic,
    process::{self, Command},
    thread,
};

pub use self::scheduler::{elapsed, label, record, with_label};

/// Set in the process of a run.
const SEED_VARIABLE: &str = "EMBERKEEP_LOCKSTEP_SEED";
/// Precedes the outcome in the output of that process.
const MARK: &str = "\nlockstep outcome: ";

/// How a run has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The result of the test's body. A panic in any thread, and a deadlock, are errors too.
    pub result: Result<String, String>,
    /// A hash of every context switch with its time, and of the bytes given to [`record`].
    pub trace: u64,
    /// The standard error output.
    pub log: String,
}

/// The body of a test, ready to run with any seed.
#[derive(Debug)]
pub struct Simulation {
    test: String,
}

impl Simulation {
    /// Call this once, at the beginning of a test and in its thread. [`run`](Self::run) starts that test again in another process,
    /// where this call runs `body` and never returns.
    pub fn of(body: impl FnOnce(u64) -> Result<String, String> + Send + 'static) -> Simulation {
        let Ok(seed) = env::var(SEED_VARIABLE) else {
            return Simulation {
                test: thread::current().name().expect("a test names its thread").to_owned(),
            };
        };
        let seed = seed.parse().expect("the seed is a number");
        panic::set_hook(Box::new(|panic| finish(Err(panic.to_string()))));
        intercept::confine_process();
        scheduler::start(seed);
        // This thread may have drawn the keys of its hash maps already.
        finish(thread::spawn(move || body(seed)).join().expect("a panic ends the process"))
    }

    /// The name of the test.
    pub fn test(&self) -> &str {
        &self.test
    }

    /// Runs the body with this seed.
    pub fn run(&self, seed: u64) -> Outcome {
        let output = Command::new(env::current_exe().expect("the test binary has a path"))
            .args([&self.test, "--exact", "--include-ignored", "--nocapture"])
            .env(SEED_VARIABLE, seed.to_string())
            .output()
            .expect("the test binary starts");
        let (trace, result) = parse(&String::from_utf8_lossy(&output.stdout))
            .unwrap_or_else(|| (0, Err(format!("the run has no outcome, {}", output.status))));
        Outcome { result, trace, log: String::from_utf8_lossy(&output.stderr).into_owned() }
    }
}

/// Prints the outcome, and ends the process with all its threads.
fn finish(result: Result<String, String>) -> ! {
    let (Ok(text) | Err(text)) = &result;
    println!("{MARK}{} {} {text}", scheduler::stop(), result.is_ok());
    process::exit(0)
}

fn parse(output: &str) -> Option<(u64, Result<String, String>)> {
    let mut fields = output.split_once(MARK)?.1.splitn(3, ' ');
    let (trace, is_ok) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    let text = fields.next()?.trim_end().to_owned();
    Some((trace, if is_ok { Ok(text) } else { Err(text) }))
}
