//! What an operator reads: the log on stderr, and the start-up block on stdout.
//!
//! Not here: metrics and traces.

mod log;
pub(crate) mod startup;

pub use self::log::{init_log, set_log_level};
