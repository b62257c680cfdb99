//! The real binary, as a user starts it: killed, stopped, refused.
//!
//! `rounds` kills it with SIGKILL at random moments, again and again over the same directory, and compares the answers that
//! clients got with the promises. The harness is that of `emberkeep crash-test`, with more rounds, all modes, and limits that
//! make the cache evict. A kill proves that no acknowledged write is only in the process: in every mode the operating system
//! has it. It proves nothing about fsync, because the page cache outlives the process. Power cuts are tested on the simulated
//! disk, in `storage/tests`.
//!
//! `list` kills the primary of a replica set while clients use a list.
//!
//! `command` tests the command itself. `start` tests which starts are refused, with which exit code and which message.

#![expect(clippy::disallowed_methods, reason = "these tests look at real files from outside")]

mod command;
mod list;
mod rounds;
mod start;
