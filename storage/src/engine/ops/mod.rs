//! What callers do with entries: reads, writes, and the wait for their durability.

pub(super) mod ack;
pub(super) mod apply;
pub(super) mod batch;
pub(super) mod configure;
pub(super) mod explain;
pub(super) mod hits;
pub(super) mod prepare;
pub(super) mod read;
mod read_many;
mod read_value;
pub(super) mod ready;
pub(super) mod resolve;
pub(super) mod write;
