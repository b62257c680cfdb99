//! A cluster: several replica sets that share all keys. A set may have one node.
//!
//! [`crate::placement`] defines which set has which keys, and how a slot moves. This module carries it out:
//!
//! | file | holds |
//! |---|---|
//! | `message` | requests between sets |
//! | `sets` | sends requests to the primary of another set |
//! | `visitor`, `handlers` | decodes and answers these requests |
//! | `rivals` | refuses to replace a set that still answers |
//! | `forced`, `news` | checks a forced command, and spreads its incarnation, also outside a cluster |
//! | `grants`, `succession` | lets a new incarnation of a later set, and of the first set, serve |
//! | `copies` | decides when a copy, or a node that another map lacks, may trust its map |
//! | `driver` | the background work of a primary: joins, reports, takes slots over, cleans up |
//! | `rebalance`, `setbacks` | plans moves, retries them, and reports what keeps them from ending |
//! | `slot_import`, `room` | takes over the slots of a move, if they fit |
//! | `slot_export`, `outgoing`, `pace` | sends them, and slows their writers if it must |
//! | `hints`, `gossip` | which nodes answer, and their load |
//! | `survey` | whether the other sets work |
//! | `overview`, `node_report` | all nodes with their roles and figures, for the dashboard and `status` |
//! | `users`, `key_rules` | forward changes of what the first set stores for all |
//! | `spares` | replaces a dead node with one that waits |
//! | `zone_switch`, `recovery` | the operator's commands for zones, and for the loss of one |
//!
//! Only primaries do this work, except for gossip. Their decisions are in their logs, so a new primary continues where the last
//! one has stopped. An interrupted move is cancelled, and planned again.

mod autoscale;
mod copies;
mod driver;
mod forced;
mod gossip;
mod grants;
mod handlers;
mod hints;
mod key_rules;
mod message;
mod news;
mod node_report;
mod outgoing;
pub(crate) mod overview;
mod pace;
mod rebalance;
pub(crate) mod recovery;
mod rivals;
mod room;
mod setbacks;
mod sets;
mod slot_export;
mod slot_import;
mod spares;
mod succession;
mod survey;
#[cfg(test)]
mod tests;
mod upgrade;
mod users;
mod visitor;
mod zone_switch;

pub(crate) use self::{
    driver::start,
    forced::{check_at_startup, hear_before_serving},
    handlers::Cluster,
    hints::Hint,
    message::PROTOCOL,
};
