//! The kinds of requests between members.

/// A request of openraft, decoded by `raft::message`.
pub(crate) const MESSAGE: u8 = 1;
/// A request of openraft, after the time of the primary that sends it: milliseconds since 1970, u64, little-endian.
pub(crate) const MESSAGE_WITH_TIME: u8 = 2;
/// Asks for the reply to `GET /cluster/status`.
pub(crate) const STATUS: u8 = 3;
/// Waits until the entries up to an index are applied: u64, little-endian.
pub(crate) const WAIT: u8 = 4;
/// Keys that were read on the sender, as `Engine::take_hits` returns them.
pub(crate) const HITS: u8 = 5;
/// Asks for a `Report`, in JSON. The request may ask to reserve disk space for a write of some bytes: u64, little-endian.
pub(crate) const REPORT: u8 = 6;
/// Asks the primary to change settings: `Values`, answered with an `Outcome`, both in JSON.
pub(crate) const CHANGE: u8 = 7;
/// [`CAN_UPGRADE_TO`], as release 0.3.0 sends it for version 2.
pub(crate) const CAN_UPGRADE: u8 = 8;
/// [`UPGRADE_TO`], as release 0.3.0 sends it for version 2.
pub(crate) const UPGRADE: u8 = 9;
/// Asks the primary to take the vote from a damaged member: its id, u64, little-endian.
pub(crate) const RETIRE: u8 = 10;
/// Asks the primary for its commit position. The request has the last LSN of the follower; both are u64, little-endian.
pub(crate) const READ_INDEX: u8 = 11;
/// Asks whether a member reads a format version: u16, little-endian. Answered with its replicas that do not, as texts in JSON.
pub(crate) const CAN_UPGRADE_TO: u8 = 12;
/// Lets a member mark its directory with a format version: u16, little-endian.
pub(crate) const UPGRADE_TO: u8 = 13;
/// A chunk of the primary's `Engine::access_state`.
pub(crate) const ACCESS_STATE: u8 = 14;
/// As [`WAIT`], and then syncs the log. Only members of a zone without votes get it.
pub(crate) const SYNC: u8 = 15;
/// The age of the export with the name in the request: milliseconds, u64, little-endian, or nothing if there is no such file. 0.3.0
/// refuses it.
pub(crate) const EXPORT_AGE: u8 = 16;
