//! The port of `--sentinel-port`: it answers as a Redis Sentinel and as nothing else.
//!
//! Most clients accept the Redis port as a sentinel. StackExchange.Redis and Ray do not: they take the kind of a server from `INFO`.

use std::fmt::Write as _;

use super::shared::Shared;

/// These limits bound the memory of a client that has not logged in.
pub(super) const OPEN_SUBSCRIPTIONS_MAX: usize = 32;
pub(super) const OPEN_CHANNEL_LEN_MAX: usize = 128;

/// Whether this port answers discovery without a password.
#[inline]
pub(super) fn is_open(shared: &Shared) -> bool {
    shared.is_sentinel && shared.config.sentinel_no_auth
}

/// The section `Sentinel` of `INFO`.
pub(super) fn info(shared: &Shared, out: &mut String) {
    let set = shared.node.log().replica_set();
    let ports = set.ports();
    let primary = set.last_primary.and_then(|id| ports.get(&id));
    write!(out, "sentinel_masters:{}\r\n", primary.iter().len()).expect("writing to a string does not fail");
    if let Some(primary) = primary {
        let status = if set.primary.is_some() && shared.node.log().set_view().trouble.is_none() {
            "ok"
        } else {
            "odown"
        };
        let (name, host, port, nodes) =
            (&shared.settings.sentinel_name, primary.host(), primary.port(), ports.len());
        write!(
            out,
            "master0:name={name},status={status},address={host}:{port},slaves={},sentinels={nodes}\r\n",
            nodes - 1
        )
        .expect("writing to a string does not fail");
    }
}
