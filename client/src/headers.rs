//! The headers that only Emberkeep has.

use hyper::header::HeaderName;

/// `1`: the node must not forward the request.
pub(crate) const NO_FORWARD: HeaderName = HeaderName::from_static("emberkeep-no-forward");
/// `1`: the request is for the map, so a node outside a replica set refuses `/cluster/status`.
pub(crate) const MAP_ONLY: HeaderName = HeaderName::from_static("emberkeep-map-only");
/// The position of a write that the reply must include.
pub(crate) const MIN_SEQ: HeaderName = HeaderName::from_static("emberkeep-min-seq");
/// The position of a write in the log.
pub(crate) const SEQ: HeaderName = HeaderName::from_static("emberkeep-seq");
/// The durability level of a write: in a request the minimum, in a reply the level reached.
pub(crate) const DURABILITY: HeaderName = HeaderName::from_static("emberkeep-durability");
/// How many nodes must confirm the request.
pub(crate) const CONSISTENCY: HeaderName = HeaderName::from_static("x-consistency-level");
/// How many nodes have a write.
pub(crate) const ACKS: HeaderName = HeaderName::from_static("emberkeep-acks");
/// Time until the entry expires.
pub(crate) const TTL_MS: HeaderName = HeaderName::from_static("emberkeep-ttl-ms");
/// Maximum age of the data of a replica.
pub(crate) const STALENESS_MS: HeaderName = HeaderName::from_static("emberkeep-staleness-ms");
