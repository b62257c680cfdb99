//! Requests to a node over HTTP and the Redis protocol, with the TLS and the key that it needs.

use std::{collections::BTreeMap, io, net::SocketAddr, time::Duration};

use emberkeep_client::internal::Address;
use serde_json::Value;

use super::{
    Security,
    client::{Connection, Reply},
    wait::{TIMEOUT, wait_for, wait_up_to},
    wire::{Client, ValueExt, field_of},
};

pub type Header<'a> = (&'a str, &'a str);

pub const JSON: Header = ("content-type", "application/json");
pub const ONE: Header = ("x-consistency-level", "ONE");
pub const QUORUM: Header = ("x-consistency-level", "QUORUM");
pub const ALL: Header = ("x-consistency-level", "ALL");
pub const NO_FORWARD: Header = ("emberkeep-no-forward", "1");

/// Where a node listens. Threads take a copy.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint {
    pub http: SocketAddr,
    pub resp: SocketAddr,
    pub security: Security,
}

/// An HTTP client that keeps its connection, and opens a new one after an error. The client never repeats a request.
pub struct Http {
    at: Endpoint,
    key: Option<String>,
    timeout: Duration,
    connection: Option<Connection>,
}

impl Endpoint {
    pub fn url(self) -> String {
        self.url_of("http", self.http)
    }

    pub fn redis_url(self) -> String {
        self.url_of("redis", self.resp)
    }

    fn url_of(self, scheme: &str, address: SocketAddr) -> String {
        let host = if address.ip().is_loopback() { "localhost".to_owned() } else { address.ip().to_string() };
        format!("{scheme}{}://{host}:{}", if self.security.has_tls() { "s" } else { "" }, address.port())
    }

    /// Connects to one of the node's ports, without a login.
    pub fn open(self, port: SocketAddr, timeout: Duration) -> io::Result<Connection> {
        if self.security.has_tls() && port.ip().is_loopback() {
            return Connection::to_own_machine(port.port(), timeout);
        }
        let address = Address::new(port.ip().to_string(), port.port());
        Connection::to(&address.encrypted(self.security.has_tls()), timeout)
    }

    /// Connects to the Redis port, and logs in with this key.
    pub fn connect_with(self, key: Option<&str>) -> io::Result<Client> {
        let mut connection = self.open(self.resp, TIMEOUT)?;
        match key.map(|key| connection.command(&["AUTH", key])).transpose()? {
            Some(reply) if reply.is_error() => Err(io::Error::other(reply.text())),
            _ => Ok(connection.into()),
        }
    }

    pub fn try_connect(self) -> io::Result<Client> {
        self.connect_with(self.security.admin_key())
    }

    /// Connects until a command succeeds.
    #[track_caller]
    pub fn connect_until(self, command: &[&str]) -> Client {
        wait_for("the command to succeed", || {
            let mut client = self.try_connect().map_err(|e| e.to_string())?;
            let reply = client.command(command).map_err(|e| e.to_string())?;
            if reply.is_error() { Err(reply.text()) } else { Ok(client) }
        })
    }

    /// Connects to the Redis port as the admin.
    #[track_caller]
    pub fn connect(self) -> Client {
        self.try_connect().expect("the node takes connections")
    }

    /// Runs one command on a new connection, and returns the reply in one line.
    #[track_caller]
    pub fn say(self, line: &str) -> String {
        self.connect().say(line).to_string()
    }

    /// A field of `INFO`.
    #[track_caller]
    pub fn info(self, field: &str) -> String {
        field_of(&self.connect().say("INFO").text(), field)
    }

    /// An HTTP client with the admin key.
    pub fn client(self) -> Http {
        Http {
            at: self,
            key: self.security.admin_key().map(String::from),
            timeout: TIMEOUT,
            connection: None,
        }
    }

    /// Sends one request on a new connection.
    pub fn ask(self, method: &str, target: &str, headers: &[Header], body: &[u8]) -> io::Result<Reply> {
        self.client().ask(method, target, headers, body)
    }

    /// As [`ask`](Self::ask), where the node must answer.
    #[track_caller]
    pub fn request(self, method: &str, target: &str, body: &[u8]) -> Reply {
        self.ask(method, target, &[], body).expect(target)
    }

    /// A setup step: repeats a request until it succeeds, and so follows a new primary.
    #[track_caller]
    pub fn insist(self, method: &str, target: &str, body: &[u8]) -> Reply {
        let mut client = self.client();
        wait_for(target, || client.ok(method, target, &[], body))
    }

    /// The body of a `GET`, whatever its status. `Null` if the node does not answer with JSON.
    pub fn json(self, target: &str) -> Value {
        self.client().json(target)
    }

    pub fn status(self) -> Value {
        self.json("/cluster/status")
    }

    pub fn health(self) -> String {
        self.json("/health").to_string()
    }

    /// The value of a metric, by its name and labels without the prefix.
    pub fn metric(self, name: &str) -> Option<f64> {
        let (prefix, text) = (format!("emberkeep_{name} "), self.request("GET", "/metrics", b"").text());
        text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
    }

    pub fn is_ready(self) -> bool {
        self.client().ok("GET", "/readyz", &[], b"").is_ok()
    }

    #[track_caller]
    pub fn wait_ready(self) {
        self.insist("GET", "/readyz", b"");
    }

    /// Waits until the node's `/cluster/status` meets a condition, and returns it.
    #[track_caller]
    pub fn wait_status(self, what: &str, holds: impl FnMut(&Value) -> bool) -> Value {
        self.wait_json(TIMEOUT, "/cluster/status", what, holds)
    }

    /// Waits until the JSON at `target` meets a condition, and returns it.
    #[track_caller]
    pub fn wait_json(
        self,
        timeout: Duration,
        target: &str,
        what: &str,
        mut holds: impl FnMut(&Value) -> bool,
    ) -> Value {
        let mut client = self.client();
        wait_up_to(timeout, &format!("{what} at {}", self.url()), || {
            let found = client.json(target);
            if !found.is_null() && holds(&found) { Ok(found) } else { Err(found) }
        })
    }

    /// Writes once, and requires an acknowledgement.
    #[track_caller]
    pub fn put(self, key: &str, value: &[u8]) -> Reply {
        self.client().ok("PUT", &key_target(key), &[], value).expect(key)
    }

    /// Whether a write is acknowledged. Retries a 503, which promises that nothing was written.
    #[track_caller]
    pub fn try_put(self, key: &str, value: &[u8]) -> bool {
        wait_for("the node to take writes", || match self.ask("PUT", &key_target(key), &[], value) {
            Ok(reply) if reply.status == 503 => Err(reply.text()),
            reply => Ok(reply.is_ok_and(|reply| reply.status < 300)),
        })
    }

    /// The version of each key, as the primaries list them.
    #[track_caller]
    pub fn versions(self) -> BTreeMap<String, u64> {
        let (mut client, mut found, mut cursor) = (self.client(), BTreeMap::new(), Some(String::new()));
        while let Some(from) = cursor {
            let target = format!("/v1/keys?limit=1000{from}");
            let page = wait_for("a page", || client.ok("GET", &target, &[QUORUM], b"")).json();
            for entry in page["keys"].as_array().unwrap() {
                let [key, version] = ["key", "version"].map(|field| entry[field].as_str().unwrap());
                found.insert(key.to_owned(), version.parse().unwrap());
            }
            cursor = page["cursor"].as_str().map(|cursor| format!("&cursor={cursor}"));
        }
        found
    }

    /// The value that this node itself has. `None` if it lacks the key or refuses the read.
    #[track_caller]
    pub fn get(self, key: &str) -> Option<Vec<u8>> {
        let reply = self.ask("GET", &key_target(key), &[ONE], b"").expect(key);
        (reply.status == 200).then_some(reply.body)
    }
}

impl Http {
    pub fn with_key(self, key: Option<&str>) -> Http {
        Http { key: key.map(String::from), ..self }
    }

    /// Gives up after a silence of this length.
    pub fn with_timeout(self, timeout: Duration) -> Http {
        Http { timeout, connection: None, ..self }
    }

    pub fn ask(&mut self, method: &str, target: &str, headers: &[Header], body: &[u8]) -> io::Result<Reply> {
        let open = || self.at.open(self.at.http, self.timeout);
        let mut connection = self.connection.take().map_or_else(open, Ok)?;
        let key = self.key.as_deref().map(|key| ("x-api-key", key));
        let reply = connection.request(method, target, &[key.as_slice(), headers].concat(), body)?;
        self.connection = (reply.header("connection") != Some("close")).then_some(connection);
        Ok(reply)
    }

    /// As [`ask`](Self::ask), but any status other than 2xx is an error.
    pub fn ok(
        &mut self,
        method: &str,
        target: &str,
        headers: &[Header],
        body: &[u8],
    ) -> Result<Reply, String> {
        self.ask(method, target, headers, body).map_err(|e| e.to_string())?.ok()
    }

    /// See [`Endpoint::json`].
    pub fn json(&mut self, target: &str) -> Value {
        let reply = self.ask("GET", target, &[], b"").ok();
        reply.and_then(|reply| serde_json::from_slice(&reply.body).ok()).unwrap_or_default()
    }
}

pub fn key_target(key: &str) -> String {
    format!("/v1/keys/{}", key.replace(' ', "%20"))
}

/// Reads an HTTP reply.
pub trait ReplyExt: Sized {
    fn text(&self) -> String;
    fn json(&self) -> Value;
    /// Turns any status but 2xx into an error.
    fn ok(self) -> Result<Self, String>;
}

impl ReplyExt for Reply {
    fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    #[track_caller]
    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {} {}", self.status, self.text()))
    }

    fn ok(self) -> Result<Reply, String> {
        if self.status < 300 { Ok(self) } else { Err(format!("{} {}", self.status, self.text())) }
    }
}
