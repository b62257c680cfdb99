//! A replica set: nodes that agree on one log, so that another node takes over when the primary fails.
//!
//! ```text
//! engine of the primary   a group of frames -> proposer -> raft
//! raft                    synced to the ledger of each member -> committed by a majority -> data
//! engine of every member  its own log, which holds only committed frames and is never rolled back
//! ```
//!
//! | file | holds |
//! |---|---|
//! | `bootstrap` | how nodes that were started with `--peers` find each other |
//! | `driver` | starts and stops the tasks of a member |
//! | `elections` | applies elections to the engine: it leads, follows, or gives way |
//! | `report`, `disk` | what members tell each other about themselves |
//! | `view`, `publish` | the one view of the set that follows from that, and its way to the node |
//! | `standing` | keeps an old copy or a clone from voting |
//! | `addresses`, `settings` | adopt new addresses and settings |
//! | `upgrade` | raises the format version when all members can read it |
//! | `recover` | lets one node continue alone, when most members are lost for good |
//! | `identity`, `rejoin` | mark the nodes of a set without disks, and take a restarted one back |
//! | `proposer` | the groups that the engine of the primary waits for |
//! | `handlers`, `changes` | answer requests of other members, and commands of operators |
//! | `state_machine` | the engine as the state machine of Raft |
//! | `raft`, `timing` | consensus, by openraft, and its timeouts |
//! | `message`, `body`, `link`, `links`, `members` | the connections: encoding, client side, their use, server side |
//!
//! A connection begins as `GET /v1/set/link` on the HTTP port (`http::peer::links`), so it has the same proof of the peer
//! key and the same TLS as replication.

mod addresses;
mod body;
pub mod bootstrap;
mod changes;
mod disk;
pub mod driver;
mod elections;
mod handlers;
pub(crate) mod identity;
mod kinds;
pub mod link;
mod links;
pub mod members;
pub mod message;
mod polling;
mod proposer;
mod publish;
mod raft;
pub mod recover;
mod rejoin;
mod report;
mod settings;
mod standing;
mod state_machine;
#[cfg(test)]
mod tests;
pub(crate) mod timing;
mod upgrade;
mod view;

/// The earlier name of [`bootstrap`].
pub use self::bootstrap as form;
