//! The host and port of a node of Redis, as the notes in the target store it.

use std::net::{SocketAddr, ToSocketAddrs};

use emberkeep_client::internal::Address as Place;
use serde::{Deserialize, Serialize};

use crate::tool::import::address::Address;

/// A host and a port. `==` compares the spelling, and [`is`](Self::is) also resolves the host names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Endpoint {
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    /// Whether both name one port of one host.
    pub(crate) fn is(&self, other: impl Into<Endpoint>) -> bool {
        let other = other.into();
        let overlap = || {
            let (own, others) = (self.resolve(), other.resolve());
            own.iter().any(|address| others.contains(address))
        };
        self.port == other.port && (self.host == other.host || overlap())
    }

    fn resolve(&self) -> Vec<SocketAddr> {
        (&*self.host, self.port).to_socket_addrs().map(Vec::from_iter).unwrap_or_default()
    }
}

impl From<&Address> for Endpoint {
    fn from(node: &Address) -> Endpoint {
        Endpoint { host: node.host.clone(), port: node.port }
    }
}

impl From<&Place> for Endpoint {
    fn from(node: &Place) -> Endpoint {
        Endpoint { host: node.host().to_owned(), port: node.port() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_pair_of_host_and_port_is_read() {
        assert!(
            serde_json::from_str::<Endpoint>(r#"["a",7]"#).unwrap() == Endpoint::from(&Place::new("a", 7))
        );
    }

    #[test]
    fn a_name_and_its_ip_address_are_one_node_but_not_equal() {
        let (named, ip) = (Endpoint::from(&Place::new("localhost", 7)), Place::new("127.0.0.1", 7));
        assert!(named.is(&ip) && named != Endpoint::from(&ip));
        assert!(!named.is(&Place::new("localhost", 8)) && !named.is(&Place::new("127.0.0.9", 7)));
    }
}
