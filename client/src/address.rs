//! The address of a node: host, port, and whether TLS is used.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr},
    str::FromStr,
};

use hyper::http::uri::Authority;
use serde::{Deserialize, Serialize};

/// A host name or an IP address, and a port. Parsed from `http://host:port`, `https://host:port` or `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Address {
    host: String,
    port: u16,
    is_encrypted: bool,
}

impl Address {
    /// Without TLS. An IPv6 address has no brackets here.
    pub fn new(host: impl Into<String>, port: u16) -> Address {
        Address { host: host.into(), port, is_encrypted: false }
    }

    /// Parses `host:port`, or `host` if there is a default port. `None` for anything else. Without TLS.
    pub fn of_authority(text: &str, default_port: Option<u16>) -> Option<Address> {
        let authority: Authority = text.parse().ok().filter(|_| !text.contains('@'))?;
        let host = authority.host();
        let port = match text.strip_prefix(host)? {
            "" => default_port?,
            rest => rest.strip_prefix(':')?.parse().ok().filter(|port| *port > 0)?,
        };
        let is_name = |name: &str| {
            !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
        };
        match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(ip) => {
                let is_ip = |ip: &str| ip.parse::<Ipv6Addr>().is_ok();
                let is_valid = ip.split_once('%').map_or(is_ip(ip), |(ip, zone)| is_ip(ip) && is_name(zone));
                is_valid.then(|| Address::new(ip, port))
            }
            None => is_name(host).then(|| Address::new(host, port)),
        }
    }

    /// Returns this address with TLS switched on or off.
    #[must_use]
    pub fn encrypted(self, is_encrypted: bool) -> Address {
        Address { is_encrypted, ..self }
    }

    /// Whether connections use TLS.
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Parses an address that another node has reported: a full address, or only `:port` if the node is on the machine `host`.
    ///
    /// # Errors
    /// A message for people if the address is malformed or too long.
    pub fn named(text: &str, host: &str) -> Result<Address, String> {
        let (is_encrypted, rest) = without_scheme(text);
        if rest.len() > AUTHORITY_LEN_MAX {
            return Err(format!("an address has at most {AUTHORITY_LEN_MAX} bytes, got={}", rest.len()));
        }
        match rest.strip_prefix(':').map(str::parse) {
            Some(Ok(port)) if port > 0 => Ok(Address::new(host, port).encrypted(is_encrypted)),
            _ => text.parse(),
        }
    }

    /// The form in which a node reports this address to others: only the port, if it is on the node's own machine. The opposite
    /// of [`named`](Self::named).
    pub fn to_name(&self) -> String {
        let is_local = match self.host.parse::<IpAddr>() {
            Ok(ip) => ip.to_canonical().is_loopback(),
            Err(_) => self.host == "localhost",
        };
        let scheme = if self.is_encrypted { HTTPS } else { "" };
        if is_local { format!("{scheme}:{}", self.port) } else { self.to_string() }
    }

    /// The host name or IP address, without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// `host:port` as in the `Host` header.
    pub fn authority(&self) -> String {
        let Address { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

/// The longest name in the DNS with its final dot, a port and a slash. Nodes store reported addresses in files of limited length.
const AUTHORITY_LEN_MAX: usize = 254 + ":65535/".len();
const HTTP: &str = "http://";
const HTTPS: &str = "https://";

/// Whether the scheme of a URL is `https`, and the rest of the URL.
fn without_scheme(text: &str) -> (bool, &str) {
    match text.strip_prefix(HTTPS) {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix(HTTP).unwrap_or(text)),
    }
}

/// As a URL.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_encrypted { HTTPS } else { HTTP };
        write!(f, "{scheme}{}", self.authority())
    }
}

impl From<Address> for String {
    fn from(address: Address) -> String {
        address.to_string()
    }
}

impl TryFrom<String> for Address {
    type Error = String;

    fn try_from(text: String) -> Result<Address, String> {
        text.parse()
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Address, String> {
        let wrong = || format!("an address is http://HOST:PORT or https://HOST:PORT, got={text:?}");
        let (is_encrypted, rest) = without_scheme(text);
        let address = Address::of_authority(rest.strip_suffix('/').unwrap_or(rest), None);
        // The zone of an IPv6 address means nothing to other nodes.
        Ok(address.filter(|address| !address.host.contains('%')).ok_or_else(wrong)?.encrypted(is_encrypted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node reported to the next one in a chain that its primary was on `localhost`, and writes went nowhere.
    #[test]
    fn an_address_on_the_machine_of_another_node_is_reached_there() {
        for (known, seen) in [
            ("localhost:1", "10.0.0.7:1"),
            ("127.0.0.1:1", "10.0.0.7:1"),
            ("[::1]:1", "10.0.0.7:1"),
            ("10.0.0.8:1", "10.0.0.8:1"),
            ("cache:1", "cache:1"),
            ("https://localhost:1", "https://10.0.0.7:1"),
        ] {
            let name = known.parse::<Address>().unwrap().to_name();
            assert_eq!(Address::named(&name, "10.0.0.7"), seen.parse());
        }
    }

    #[test]
    fn an_address_is_a_url_or_host_and_port() {
        for (text, url) in [
            ("http://localhost:8080", "http://localhost:8080"),
            ("http://localhost:8080/", "http://localhost:8080"),
            ("10.0.0.7:80", "http://10.0.0.7:80"),
            ("http://[::1]:8080", "http://[::1]:8080"),
            ("https://cache:8443/", "https://cache:8443"),
        ] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), url);
        }
        for wrong in [
            "",
            "localhost",
            "localhost:0",
            "localhost:x",
            ":80",
            "http://a/b:80",
            "a b:80",
            "::1:80",
            "[fe80::1%eth0]:80",
            "a:b@c:80",
        ] {
            assert!(wrong.parse::<Address>().is_err(), "{wrong}");
        }
    }
}
