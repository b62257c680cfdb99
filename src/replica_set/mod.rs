//! A replica set: nodes that agree on one log, so that another node takes over when the primary fails.
//!
//! ```text
//! engine of the primary   a group of frames -> proposer -> raft
//! raft                    synced to the ledger of each member -> committed by a majority -> data
//! engine of every member  its own log, which holds only committed frames and is never rolled back
//! ```
//!
//! | module | holds |
//! |---|---|
//! | `driver` | starts and stops the tasks of a member |
//! | `proposer` | the groups that the engine of the primary waits for |
//! | `raft` | consensus, by openraft |
//! | `state_machine` | the engine as the state machine of Raft |
//! | `elections` | applies elections to the engine: it leads, follows, or gives way |
//! | `transport`, `handlers` | the connections between members, and the answers to their requests |
//! | `read_index` | fetches the commit position for the reads of a follower |
//! | `exports` | finds the member with the newest file of `/save` |
//! | `membership` | forms the set, and adds, moves and removes members |
//! | `health` | how each member is doing, and what follows for the set |
//! | `settings`, `upgrade` | keep the settings and the format version the same on all members |
//! | `zones` | keeps votes and the lead in their zones, and takes part in the recovery from a lost one |
//! | `apply_lag` | holds producers back while the followers are far behind |
//! | `timing` | every interval and timeout |

mod apply_lag;
pub(crate) mod driver;
mod elections;
mod exports;
mod handlers;
mod health;
mod membership;
mod proposer;
mod raft;
mod read_index;
mod settings;
mod state_machine;
#[cfg(test)]
mod tests;
pub(crate) mod timing;
mod transport;
mod upgrade;
mod warmth;
mod zones;

pub(crate) use self::{
    membership::{bootstrap, founding::OwnSet, recover},
    transport::{link, message, peer_server},
};
pub(crate) use self::{
    membership::{healing, identity},
    transport::links::Sockets,
    zones::{
        progress::recover_again,
        seat::{has_formed, take_new_seat},
        survivor::FormerMember,
    },
};
