//! The access control lists of Redis, apart from the table of commands. `command::permission` checks a command against them.

pub mod cache;
pub mod category;
pub mod log;
pub mod rules;
