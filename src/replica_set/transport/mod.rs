//! The connections between members.
//!
//! | file | holds |
//! |---|---|
//! | `message`, `body`, `kinds` | the encoding of requests and answers |
//! | `link`, `peer_server` | the client side and the server side of a connection |
//! | `links` | which request takes which connection, and when one is stuck |
//!
//! A connection begins as `GET /v1/set/link` on the HTTP port (`http::peer::links`), so it has the same proof of the peer
//! key and the same TLS as replication.

pub(super) mod body;
mod compression;
mod copy_turns;
pub(super) mod kinds;
pub(crate) mod link;
pub(super) mod links;
pub(crate) mod message;
pub(crate) mod peer_server;
