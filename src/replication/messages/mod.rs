//! Carries the messages of publish and subscribe between nodes.
//!
//! From its first subscriber on, a node reads the messages that are published on each other node of its set and its cluster. A
//! plain replica reads all that its primary gets. Each connection is `GET /v1/messages`, upgraded to a sequence of records:
//!
//! | offset | size | meaning |
//! |---|---|---|
//! | 0 | 8 | the process of the sender, a random number |
//! | 8 | 8 | the number of its next message |
//! | 16 | 1 | 0: no message; 1 to 3: one for this audience; 255: messages before it are lost |
//! | 17 | 4 | length of the channel |
//! | 21 | 4 | length of the payload |
//! | 25 | | channel, payload |
//!
//! Integers are big-endian. The first record, and one each second, has no message.

mod receive;
mod send;

use std::time::Duration;

pub(crate) use self::{
    receive::start,
    send::{Wanted, serve},
};
use crate::node::{Node, replication::show_id};

pub(crate) const PROTOCOL: &str = "emberkeep-messages/1";

const NO_MESSAGE: u8 = 0;
const LOST: u8 = 255;
const HEARTBEAT: Duration = Duration::from_secs(1);

/// The kind of reader, which decides the messages that it gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reader {
    Replica,
    Member,
    OtherSet,
}

impl Reader {
    fn as_str(self) -> &'static str {
        ["replica", "member", "set"][self as usize]
    }

    /// The identity that both nodes must share, because another deployment may have taken over an address.
    fn realm(self, node: &Node) -> String {
        match self {
            Reader::OtherSet => {
                node.topology().placement().map(|placement| placement.map.cluster.clone()).unwrap_or_default()
            }
            Reader::Replica | Reader::Member => {
                node.engine().data_set().map(|of| show_id(of.id)).unwrap_or_default()
            }
        }
    }
}
