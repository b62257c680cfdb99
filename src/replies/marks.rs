//! Parts of messages that a tool recognises, because no code comes with them. Released servers send them, so they never change.

/// The beginning of the RESP error for a reply that would need more memory than one client may take.
pub(crate) const REPLY_TOO_LONG: &str = "ERR the reply would be too long";
/// The start-up block has this phrase if the last process has stopped cleanly.
pub(crate) const AFTER_CLEAN_STOP: &str = "items after a clean stop";
/// The start-up block has this phrase if a snapshot was loaded.
pub(crate) const SNAPSHOT_LOADED: &str = "; snapshot ";
