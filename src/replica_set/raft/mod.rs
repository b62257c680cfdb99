//! The consensus of the members, by openraft. Only this module names openraft.
//!
//! A small ledger holds the vote and the latest entries. Entries leave it only after the data were synced. So after a crash a
//! member has every entry that it acknowledged: in its data, in the ledger, or in both.
//!
//! [`Consensus`] is what the server drives. It needs a [`Ledger`](ledger::Ledger), the [`Data`], and a [`Transport`] for
//! messages.
//!
//! The lease rests on behaviour of openraft that its types do not show. Check each row when you upgrade it:
//!
//! | openraft | relied on in | test |
//! |---|---|---|
//! | dates an answer by the sending of its request, or earlier | `window`, `pacing` | `a_lease_begins_when…` |
//! | refuses votes while it follows a leader, except for that leader and its transfer | `consensus::early` | `tests::elections` |
//! | answers a heartbeat while later entries wait for the disk | `consensus::intake` | `simulation::availability` |
//! | campaigns only when it is told to | `consensus::timers` | `a_member_that_abstains…` |
//!
//! The simulation checks the result at every election: no other member has a lease.

mod applier;
mod codec;
pub(super) mod consensus;
mod executor;
mod format;
pub(super) mod ledger;
pub(super) mod log;
pub(super) mod machine;
pub(super) mod message;
mod pacing;
pub(super) mod peer;
#[cfg(test)]
mod tests;
pub(super) mod types;
mod window;
mod wire;
mod writer;

pub(super) use self::{
    codec::{groups, members},
    consensus::{Ballot, Consensus, Progress, Role, Roles, Suffrage, uid},
    executor::Executor,
    log::Lag,
    machine::{Data, Time},
    peer::{MessageClass, Reply, Transport},
    types::Group,
    window::Window,
};
