//! The operator's options for the Redis side, and how its other nodes are addressed.

use std::{io, net::IpAddr, time::Duration};

use emberkeep_client::internal::Address as Place;

use super::endpoint::Endpoint;
use crate::tool::import::{
    address::Address,
    connection::{Connection, Trouble},
};

#[derive(Clone, Debug)]
pub(crate) struct Seed {
    /// The name of this side in messages.
    pub role: &'static str,
    /// A node or a Sentinel, with the login of the nodes.
    pub address: Address,
    /// Chooses among the primaries of a Sentinel.
    pub master_name: Option<String>,
    /// The user and the password of the Sentinels, if they have their own.
    pub sentinel_login: Option<(String, String)>,
    /// Further nodes, by the names in their certificates.
    pub named: Vec<Place>,
    /// Nodes that are left alone.
    pub skipped: Vec<Place>,
}

impl Seed {
    /// The address of a node that another one has reported. Redis reports IP addresses, which few certificates have, so a given name
    /// of the same host comes first.
    pub(crate) fn node(&self, host: &str, port: u16) -> Address {
        let reported = Endpoint { host: host.to_owned(), port };
        let mut names = self
            .named
            .iter()
            .filter(|named| named.port() == port)
            .map(Place::host)
            .chain([&*self.address.host]);
        let name = match self.address.is_encrypted && host.parse::<IpAddr>().is_ok() {
            true => names.find(|name| reported.is(&Place::new(*name, port))),
            false => None,
        };
        self.address.at(&Place::new(name.unwrap_or(host), port))
    }

    /// Like [`node`](Self::node), for a node that a note in the target names.
    pub(crate) fn noted(&self, node: &Endpoint) -> Address {
        self.node(&node.host, node.port)
    }

    /// Like [`node`](Self::node), for a host and port in a reply. A replica without a port is a tool such as this one.
    pub(crate) fn reported(&self, host: &str, port: &str) -> Option<Address> {
        Some(self.node(host, port.parse().ok().filter(|port| *port > 0)?))
    }

    pub(crate) fn skips(&self, node: &Address) -> bool {
        self.skipped.iter().any(|skipped| Endpoint::from(skipped).is(node))
    }

    /// Connects to a node that may be lost, so connecting takes no longer than a reply.
    pub(crate) fn connect(&self, node: &Address, silence_max: Duration) -> Result<Connection, Trouble> {
        Connection::open_promptly(self.role, node, silence_max)
    }
}

/// Whether the host of a node refuses the connection. A timeout proves nothing.
pub(super) fn is_stopped(node: &Address, within: Duration) -> bool {
    emberkeep_client::internal::Connection::to_within(&node.place().encrypted(false), within, within)
        .is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
}

/// Runs `work` for all at once, so that a silent node delays no other.
pub(super) fn at_once<I: Sync, T: Send>(all: &[I], work: impl Fn(&I) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(all.iter().map(|one| scope.spawn(|| work(one))));
        threads.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_tls_a_reported_ip_address_gets_a_given_name_of_its_host() {
        let seed = |url: &str, named: &[Place]| Seed {
            role: "source",
            address: Address::parse(url).unwrap(),
            master_name: None,
            sentinel_login: None,
            named: named.to_vec(),
            skipped: Vec::new(),
        };
        let host = |seed: Seed, ip| seed.node(ip, 7).host;
        assert_eq!(host(seed("rediss://localhost:1", &[]), "127.0.0.1"), "localhost");
        assert_eq!(host(seed("rediss://localhost:1", &[]), "127.0.0.9"), "127.0.0.9");
        assert_eq!(host(seed("redis://localhost:1", &[]), "127.0.0.1"), "127.0.0.1");
        assert_eq!(
            host(seed("rediss://127.0.0.9:1", &[Place::new("localhost", 7)]), "127.0.0.1"),
            "localhost"
        );
    }
}
