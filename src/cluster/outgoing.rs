//! The state of a slot move on its old set, between two pieces.

use std::sync::Arc;

use emberkeep_storage::internal::Outgoing;
use tokio::time::Instant;

use super::pace::Pace;
use crate::sync::Mutex;

/// The move from this set whose entries are being read.
pub(super) struct Export {
    pub id: u64,
    pub reader: Arc<Mutex<Outgoing>>,
    pub pace: Pace,
    /// An estimate, by the share of the slots.
    pub entry_bytes: u64,
    pub begun: Instant,
    /// The new set has to ask for the next piece before this instant.
    pub deadline: Instant,
}
