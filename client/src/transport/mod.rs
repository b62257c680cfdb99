//! Connections to one node, and the codecs of both ports. For servers, tools and benchmarks: applications want
//! [`Cache`](crate::Cache).
//!
//! * [`Client`]: asynchronous HTTP/1.1 requests to one node, also with `Upgrade`.
//! * [`Connection`]: one blocking connection to either port.
//! * [`PeerKey`]: the key that nodes share, and its proof.
//! * [`resp`] and [`http1`]: the codecs of both ports, without I/O. [`events`]: the codec of `/v1/watch`.
//! * [`pem`] reads certificates, and [`present_certificate`] names that of this client.
//! * [`info()`]: what a Redis-compatible server reports about itself.
//! * [`Shards`]: which Redis port of a cluster has a slot.
//!
//! Not here: retries.

mod client;
mod connection;
pub(crate) mod events;
pub(crate) mod http1;
mod info;
pub(crate) mod peer;
pub(crate) mod pem;
pub(crate) mod resp;
mod shards;
mod tls;

pub(crate) use self::client::IDLE_MAX;
pub use self::{
    client::{Client, close_when_unacknowledged, empty, full, probe_when_silent},
    connection::Connection,
    info::info,
    peer::PeerKey,
    shards::Shards,
    tls::present_certificate,
};
