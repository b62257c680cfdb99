//! When a reply may leave: the waits for the log.

mod ack;
pub mod group_commit;
