//! Replication: a replica follows the log of its primary.
//!
//! | file | holds |
//! |---|---|
//! | `record` | the protocol between the two |
//! | `status` | what a node reports about its data set and its history |
//! | `limits` | the limits that two nodes compare |
//! | `source` | the primary's side: answers requests, and sends frames |
//! | `follower` | the replica's side: decides what comes next, without I/O |
//! | `peer` | requests to another node |
//! | `link` | the thread that moves the bytes for the follower |
//! | `copying` | the progress of a copy, until the node follows the live log |
//! | `lease` | keeps the snapshot and the log on the source meanwhile |
//! | `sources` | how a read replica learns of the other nodes with its data |
//!
//! The replica asks, and the primary answers. For each replica the primary keeps only one buffer and a hold on the log.
//! A replica has all of its frames on disk, so after any interruption it continues after the last one.
//!
//! Not here: how frames are appended and applied (the engine), the routes (`http::peer::log`).

mod copying;
pub(crate) mod follower;
pub(crate) mod lease;
pub(crate) mod limits;
pub(crate) mod link;
pub(crate) mod messages;
pub(crate) mod peer;
pub(crate) mod record;
#[cfg(test)]
mod simulation;
pub(crate) mod source;
mod sources;
pub(crate) mod status;
