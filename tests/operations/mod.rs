//! Long operations finish or undo themselves, under load and after an interruption.

mod copies;
mod disks;
mod matrix;
mod measure;
mod members;
mod moves;
mod peer_keys;
mod recovery;
