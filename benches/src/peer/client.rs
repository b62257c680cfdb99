//! One connection to a server, blocking, with pipelines.

use std::time::Duration;

use emberkeep_client::internal::{
    Connection,
    http1::write_request,
    resp::{Value, write_command},
};

use super::Kind;

/// Long enough for a snapshot of a large cache, which is one reply.
const SILENCE_MAX: Duration = Duration::from_secs(3600);

/// Requests in flight in one pipeline. With values of some kilobytes their replies fit the socket buffers of both sides, so
/// that neither side blocks the other.
const PIPELINE: usize = 64;

/// A connection. Keys are plain ASCII without `/`, `?`, `%` and space.
#[derive(Debug)]
pub struct Client {
    kind: Kind,
    connection: Connection,
    buffer: Vec<u8>,
}

impl Client {
    /// Connects to a server on this machine.
    ///
    /// # Panics
    /// If no server listens.
    pub fn connect(kind: Kind, port: u16) -> Client {
        Client::try_connect(kind, port).expect("it listens")
    }

    /// Connects to a server on this machine, if one listens.
    pub fn try_connect(kind: Kind, port: u16) -> Option<Client> {
        let connection = Connection::open(("127.0.0.1", port), SILENCE_MAX).ok()?;
        Some(Client { kind, connection, buffer: Vec::new() })
    }

    /// Returns a second handle of the same connection, so that one thread sends while another waits for replies. Only one of
    /// the two may read.
    ///
    /// # Panics
    /// If the system has no more descriptors.
    pub fn twin(&self) -> Client {
        let stream = self.connection.stream().try_clone().expect("a descriptor");
        Client { kind: self.kind, connection: Connection::new(stream), buffer: Vec::new() }
    }

    /// Stores values, all acknowledged when it returns.
    ///
    /// # Panics
    /// If one is refused.
    pub fn set_all<'a>(&mut self, pairs: impl IntoIterator<Item = (&'a [u8], &'a [u8])>) {
        let mut pairs = pairs.into_iter().peekable();
        while pairs.peek().is_some() {
            let mut sent = 0;
            for (key, value) in pairs.by_ref().take(PIPELINE) {
                self.stage_set(key, value);
                sent += 1;
            }
            self.send();
            (0..sent).for_each(|_| assert!(self.reply().is_some(), "a SET is acknowledged"));
        }
    }

    /// Reads keys. Returns for each whether it exists.
    pub fn get_all<'a>(&mut self, keys: impl IntoIterator<Item = &'a [u8]>) -> Vec<bool> {
        let mut keys = keys.into_iter().peekable();
        let mut found = Vec::new();
        while keys.peek().is_some() {
            let mut sent = 0;
            for key in keys.by_ref().take(PIPELINE) {
                self.stage_get(key);
                sent += 1;
            }
            self.send();
            found.extend((0..sent).map(|_| self.reply().is_some()));
        }
        found
    }

    /// Writes a SET into the buffer; [`send`](Self::send) sends what is there.
    pub fn stage_set(&mut self, key: &[u8], value: &[u8]) {
        match self.kind {
            Kind::Redis => write_command(&mut self.buffer, &[b"SET", key, value]),
            Kind::Emberkeep => self.stage_request("PUT", &target(key), value),
        }
    }

    /// Writes a GET into the buffer.
    pub fn stage_get(&mut self, key: &[u8]) {
        match self.kind {
            Kind::Redis => write_command(&mut self.buffer, &[b"GET", key]),
            Kind::Emberkeep => self.stage_request("GET", &target(key), b""),
        }
    }

    fn stage_request(&mut self, method: &str, target: &str, body: &[u8]) {
        write_request(&mut self.buffer, method, target, &[("host", "localhost")], body);
    }

    /// Sends the buffer.
    ///
    /// # Panics
    /// If the connection is gone.
    pub fn send(&mut self) {
        self.connection.send(&self.buffer).expect("the server reads");
        self.buffer.clear();
    }

    /// Returns the body of the next reply, or `None` if the key does not exist or the server is still loading.
    ///
    /// # Panics
    /// If the connection is gone.
    pub fn reply(&mut self) -> Option<Vec<u8>> {
        match self.kind {
            Kind::Redis => match self.connection.value().expect("the server answers") {
                Value::Simple(text) => Some(text.into_bytes()),
                Value::Int(number) => Some(number.to_string().into_bytes()),
                Value::Bulk(bytes) => Some(bytes),
                _ => None,
            },
            Kind::Emberkeep => {
                let reply = self.connection.reply(false).expect("the server answers");
                (200..300).contains(&reply.status).then_some(reply.body)
            }
        }
    }

    /// Whether the key has this value. False while the server is loading.
    pub fn has(&mut self, key: &[u8], value: &[u8]) -> bool {
        self.stage_get(key);
        self.send();
        self.reply().is_some_and(|got| got == value)
    }

    /// Sends any Redis command and returns its reply.
    ///
    /// # Panics
    /// If this is no connection to redis.
    pub fn command(&mut self, words: &[&str]) -> Option<Vec<u8>> {
        assert_ne!(self.kind, Kind::Emberkeep, "over HTTP there are no commands");
        write_command(&mut self.buffer, words);
        self.send();
        self.reply()
    }

    /// Sends any HTTP request without a body, such as `GET /stats`, and returns its reply.
    ///
    /// # Panics
    /// If this is a connection to redis.
    pub fn request(&mut self, line: &str) -> Option<Vec<u8>> {
        assert_eq!(self.kind, Kind::Emberkeep, "redis does not speak HTTP");
        let (method, target) = line.split_once(' ').expect("a method and a target");
        self.stage_request(method, target, b"");
        self.send();
        self.reply()
    }
}

fn target(key: &[u8]) -> String {
    format!("/v1/keys/{}", str::from_utf8(key).expect("keys are plain ASCII"))
}
