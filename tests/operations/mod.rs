//! Long operations finish or undo themselves, under load and after an interruption.

#![expect(clippy::disallowed_methods, reason = "runs real processes on real files, in real time")]

mod copies;
mod disks;
mod matrix;
mod measure;
mod members;
mod moves;
mod peer_keys;
mod recovery;
