//! The address of a server under load.

use std::{fmt, str::FromStr, time::Duration};

use emberkeep_client::internal::{Address, Connection, resp::Value};

use crate::tool;

/// Longest time for a reply to a question about the server. It takes longer only while the server loads its data.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// HTTP/1.1: `GET` and `PUT` of `/v1/keys/`.
    Http,
    /// RESP2: `GET` and `SET`, as redis takes them.
    Resp,
}

/// `http://host:port` or `redis://host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// The protocol.
    pub protocol: Protocol,
    /// `host:port`.
    pub authority: String,
    /// Whether to connect with TLS.
    pub is_encrypted: bool,
}

impl Target {
    /// A new connection.
    ///
    /// # Errors
    /// The reason, as text.
    pub(crate) fn connect(&self) -> Result<Connection, String> {
        let failed = |why: &dyn fmt::Display| format!("cannot connect to {self}: {why}");
        let address: Address = self.authority.parse().map_err(|e: String| failed(&e))?;
        let connection = Connection::to(&address.encrypted(self.is_encrypted), SILENCE_MAX);
        let mut connection = connection.map_err(|e| failed(&e))?;
        if let (Protocol::Resp, Some(key)) = (self.protocol, tool::api_key()) {
            match connection.command(&["AUTH", &key]).map_err(|e| failed(&e))? {
                // A server that requires no key refuses AUTH too, which is fine.
                Value::Error(why) if why.starts_with("WRONGPASS") || why.starts_with("LOADING") => {
                    return Err(failed(&why));
                }
                _ => {}
            }
        }
        Ok(connection)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match (self.protocol, self.is_encrypted) {
            (Protocol::Http, false) => "http",
            (Protocol::Http, true) => "https",
            (Protocol::Resp, false) => "redis",
            (Protocol::Resp, true) => "rediss",
        };
        write!(f, "{scheme}://{}", self.authority)
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Target, String> {
        let wrong =
            || format!("an address is http://host:port or redis://host:port, without a path, got={text:?}");
        let (scheme, rest) = text.split_once("://").ok_or_else(wrong)?;
        let (protocol, default_port) = match scheme {
            "http" => (Protocol::Http, 80),
            "https" => (Protocol::Http, 443),
            "redis" | "resp" | "rediss" => (Protocol::Resp, 6379),
            _ => return Err(wrong()),
        };
        let address = Address::of_authority(rest.strip_suffix('/').unwrap_or(rest), Some(default_port))
            .ok_or_else(wrong)?;
        let is_encrypted = ["https", "rediss"].contains(&scheme);
        Ok(Target { protocol, authority: address.authority(), is_encrypted })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_protocol_host_and_port() {
        for (text, shown) in [
            ("http://127.0.0.1:8080", "http://127.0.0.1:8080"),
            ("http://localhost/", "http://localhost:80"),
            ("redis://cache.example:7000", "redis://cache.example:7000"),
            ("resp://localhost", "redis://localhost:6379"),
            ("redis://[::1]", "redis://[::1]:6379"),
            ("http://[::1]:9000/", "http://[::1]:9000"),
            ("https://a", "https://a:443"),
            ("rediss://a", "rediss://a:6379"),
        ] {
            assert_eq!(text.parse::<Target>().unwrap().to_string(), shown, "{text}");
        }
    }

    #[test]
    fn what_is_no_address_is_refused_with_one_that_would_be() {
        for text in [
            "",
            "localhost:8080",
            "http://",
            "http://:8080",
            "http://localhost:0",
            "http://localhost:70000",
            "http://localhost:x",
            "http://::1:80",
            "http://localhost:80/v1",
            "redis://user:secret@localhost:6379",
            "http://local host",
        ] {
            let error = text.parse::<Target>().unwrap_err();
            assert!(error.contains("http://host:port or redis://host:port"), "{text}: {error}");
        }
    }
}
