//! Requests between the primaries of a cluster, over the connections of `replica_set::link`.
//!
//! Every request may be repeated safely.

use std::collections::BTreeSet;

use bytes::{Buf, Bytes};
use emberkeep_client::internal::Address;
use emberkeep_storage::UnixMillis;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::authority::{Incarnation, MapVersion, Presence, Stage};
use crate::node::{
    Inheritance, access::Caller, cluster::ClusterMetadata, key_rules::RulesChange, replication::Advertised,
    users::Users,
};

/// The protocol is the same as within a replica set.
pub(crate) use crate::replica_set::message::PROTOCOL;

/// The kind of a [`Request`], in JSON.
pub(super) const ASK: u8 = 1;
/// The kind of a [`NextPiece`].
pub(super) const NEXT_PIECE: u8 = 2;

/// The kind of a message of [`gossip`](super::gossip).
pub(super) const GOSSIP: u8 = 3;
/// Asks any node for its `SetState`, in JSON.
pub(super) const STATE: u8 = 4;
/// The body of a [`STATE`] that asks for a `NodeReport` instead.
pub(super) const OF_NODE: &[u8] = b"node";
/// Asks any member to take a `RecoveryStep`, and is answered with a `Survivor`, both in JSON.
pub(super) const RECOVER: u8 = 5;

/// Begins the refusal of an unknown kind. Release 0.3.0 matches it.
pub(super) const UNSUPPORTED: &str = "this release does not support this request";
/// Begins the refusal of an unknown [`Request`]. Release 0.3.0 matches it.
const MALFORMED: &str = "malformed message, perhaps from another release";

/// How a node names itself: as in [`Names`](crate::node::replication::Names).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Named {
    pub http: String,
    pub resp: Option<String>,
}

impl Named {
    /// Its addresses, for a node that reaches it at `host`.
    pub(super) fn seen_from(&self, host: &str) -> Option<Advertised> {
        let http = Address::named(&self.http, host).ok()?;
        let resp = self.resp.as_ref().and_then(|resp| Address::named(resp, host).ok());
        Some(Advertised { http, resp })
    }
}

/// A later set sends this report to the first set each second.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Report {
    pub number: u16,
    pub data_set: String,
    pub nodes: Vec<Named>,
    pub epoch: u64,
    /// Why the set is too small for its share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shortage: Option<String>,
    /// Why the last move to the set has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    #[serde(default)]
    pub incarnation: Incarnation,
    /// The incarnation of the first set that has made its map, and the highest one that it has stored.
    #[serde(default)]
    pub first: Incarnation,
    #[serde(default)]
    pub obeys: Incarnation,
}

impl Report {
    pub(super) fn version(&self) -> MapVersion {
        MapVersion { first: self.first, epoch: self.epoch }
    }
}

/// What a set has found when it looked for the listed nodes of another.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Trial {
    pub listed: Presence,
    /// The highest incarnation of that set that it knows, so that a slow clock does not defeat the next command.
    pub highest: Incarnation,
    /// For the operator, if they are not silent.
    pub why: String,
}

/// A set has stored `obeys`, and takes no map from a lower first set.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Promise {
    pub set: u16,
    pub nodes: Vec<Named>,
    pub incarnation: Incarnation,
    pub stage: Stage,
    pub obeys: Incarnation,
    pub common: ClusterMetadata,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Asks the first set to let this one join. `asked` is the address at which the caller reaches the cluster.
    Join {
        data_set: String,
        nodes: Vec<Named>,
        asked: Address,
        max_key: u64,
        max_value: u64,
        format_max: u16,
        /// The caller is a new single node without `--allow-unreplicated`.
        #[serde(default)]
        is_lone: bool,
        #[serde(default)]
        incarnation: Incarnation,
    },
    /// Reports the nodes of a set to the first one, and asks for a newer map.
    Report(Report),
    /// Asks the first set to let a new incarnation of a set serve.
    Grant(Report),
    /// Asks whether the listed nodes of a set are gone, and decides nothing.
    Trial { set: u16, nodes: Vec<Named> },
    /// Asks a later set to store a new incarnation of the first one.
    Announce { incarnation: Incarnation, nodes: Vec<Named> },
    /// Asks the first set for a new number of a move. Attempts with the old number can't complete it any more.
    Restart(u64),
    /// Asks the first set to complete a move.
    Complete(u64),
    /// Asks the first set to cancel a move, unless it is completed.
    End(u64),
    /// Asks the old set of a move to stop serving its slots.
    Freeze(u64),
    /// Sends a set the map of the first one.
    Learn(ClusterMetadata),
    /// Asks the first set for a node that waits to be taken into a replica set.
    Spare,
    /// Release 0.3.0 asks a set for format version 2, which all data has.
    Upgrade,
    /// Asks the first set what a joining one takes from it.
    Inherit,
    /// Asks a set to upgrade to this format version.
    UpgradeTo(u16),
    /// As [`Spare`](Self::Spare), for a node in this zone.
    SpareIn(String),
    /// Asks the old set of a move to wait for its zones without votes. Sent only if there are any.
    SyncRemote,
    /// Asks the first set to store these users.
    Users(Users),
    /// Asks it to store them for this client.
    UsersBy(Users, Caller),
    /// Asks the first set for the revision of its users.
    UsersRevision,
    /// Asks a set whether it could upgrade to this version.
    CanUpgradeTo(u16),
    /// Asks the first set to change the key rules, for a client or for the flags of a node.
    Rules(RulesChange, Option<Caller>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    /// The set is in the cluster, with this number.
    Joined(u16, ClusterMetadata),
    /// The map and the API keys, as the first set has committed them.
    Map(ClusterMetadata),
    /// There is nothing to return.
    Nothing,
    /// The first set has lost its last decisions, and needs the map of the sender.
    Behind,
    /// The slots are frozen. No frame after this LSN changes them.
    Frozen(u64),
    /// Where a spare is, if there is one.
    Spare(Option<Address>),
    /// The set has that format or could have it, or why not.
    Upgraded(Result<(), String>),
    Inheritance(Inheritance),
    /// The users that are stored now, or why the change has failed.
    Users(Result<Users, String>),
    UsersRevision(u64),
    /// The change of the key rules has failed. `code` is the name of the error.
    Refused {
        code: String,
        why: String,
    },
    /// Its zones without votes, or why they are not up to date.
    Synced(Result<BTreeSet<String>, String>),
    Trial(Trial),
    /// The incarnation is refused for good.
    Denied(Trial),
    Promise(Box<Promise>),
    /// This node cannot answer. Ask these instead.
    Ask(Vec<Advertised>),
}

impl Reply {
    pub(super) fn upgraded(outcome: crate::error::Result<()>) -> Reply {
        Reply::Upgraded(outcome.map_err(|error| error.detail().to_owned()))
    }
}

pub(super) fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("names and numbers are valid JSON")
}

/// # Errors
/// An error text.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|e| format!("{MALFORMED}: {e}"))
}

/// Bytes of entries that are sent at once.
pub(super) const PIECE_LEN: usize = 256 << 10;
/// After a piece that is shorter than this, the slots can be frozen on any link.
pub(super) const NEARLY: usize = 64 << 10;

/// Asks the old set of a move for the next entries: the number of the move, u64, little-endian; whether to begin, u8; and
/// [`WANTS_ALL`].
pub(super) struct NextPiece {
    pub id: u64,
    pub begins: bool,
}

/// Without these bytes, release 0.3.0 leaves the time and the bytes left out of its [`Piece`].
const WANTS_ALL: [u8; 2] = [1, 1];

impl NextPiece {
    pub(super) fn first(id: u64) -> NextPiece {
        NextPiece { id, begins: true }
    }

    pub(super) fn further(id: u64) -> NextPiece {
        NextPiece { id, begins: false }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.id.to_le_bytes()[..], &[self.begins.into()], &WANTS_ALL].concat()
    }

    pub(super) fn decode(mut bytes: Bytes) -> Result<NextPiece, String> {
        let cut = |_| "the message is cut off".to_owned();
        Ok(NextPiece {
            id: bytes.try_get_u64_le().map_err(cut)?,
            begins: bytes.try_get_u8().map_err(cut)? != 0,
        })
    }
}

/// Entries of a move: [`HAS_TIME`], `now`, [`HAS_LEFT`], `left` and `reached`, each u64, little-endian; then `Outgoing::next`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// `Outgoing::now`.
    pub now: UnixMillis,
    /// An estimate of the bytes that remain to be sent.
    pub left: u64,
    /// The LSN up to which everything was sent, or 0 while whole entries remain to be sent.
    pub reached: u64,
    pub entries: Bytes,
}

const HAS_TIME: u64 = u64::MAX;
const HAS_LEFT: u64 = u64::MAX - 1;

impl Piece {
    pub(super) fn encode(&self) -> Vec<u8> {
        let head = [HAS_TIME, self.now.0, HAS_LEFT, self.left, self.reached].map(u64::to_le_bytes);
        [head.as_flattened(), &self.entries].concat()
    }

    pub(super) fn decode(mut bytes: Bytes) -> Result<Piece, String> {
        match [(); 5].map(|()| bytes.try_get_u64_le()) {
            [Ok(HAS_TIME), Ok(now), Ok(HAS_LEFT), Ok(left), Ok(reached)] => {
                Ok(Piece { now: UnixMillis(now), left, reached, entries: bytes })
            }
            _ => Err(MALFORMED.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_of_a_move_are_those_of_the_last_release() {
        assert_eq!(NextPiece::first(7).encode(), b"\x07\0\0\0\0\0\0\0\x01\x01\x01");
        let mut bytes = [u64::MAX, 5, u64::MAX - 1, 3, 9].map(u64::to_le_bytes).concat();
        bytes.extend(b"ops");
        let piece = Piece { now: UnixMillis(5), left: 3, reached: 9, entries: "ops".into() };
        assert_eq!(piece.encode(), bytes);
        assert_eq!(Piece::decode(bytes.into()), Ok(piece));
    }
}
