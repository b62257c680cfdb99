//! The port of `--sentinel-port`: it answers as a Redis Sentinel and as nothing else.
//!
//! Most clients accept the Redis port as a sentinel. StackExchange.Redis does not: it takes the kind of a server from `INFO`.

use std::fmt::Write as _;

use super::shared::Shared;

/// The commands of a sentinel.
const COMMANDS: [&str; 15] = [
    "auth",
    "client",
    "command",
    "echo",
    "hello",
    "info",
    "ping",
    "psubscribe",
    "punsubscribe",
    "quit",
    "reset",
    "role",
    "sentinel",
    "subscribe",
    "unsubscribe",
];

/// Whether a sentinel has the command of this name.
pub fn has(command: &str) -> bool {
    COMMANDS.contains(&command)
}

/// The section `Sentinel` of `INFO`.
pub fn info(shared: &Shared, out: &mut String) {
    let set = shared.node.replica_set();
    let ports = set.ports();
    let primary = set.last_primary.and_then(|id| ports.get(&id));
    write!(out, "sentinel_masters:{}\r\n", primary.iter().len()).expect("writing to a string does not fail");
    if let Some(primary) = primary {
        let status = if shared.node.log().set_view().trouble.is_none() { "ok" } else { "odown" };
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
