//! One blocking connection to either port of a server, for tools, tests and measurements.
//!
//! * [`command`](Connection::command) and [`request`](Connection::request) send and wait for the reply.
//! * [`send`](Connection::send) sends a pipeline, or arbitrary bytes. [`value`](Connection::value) and
//!   [`reply`](Connection::reply) wait for one reply each.
//! * [`receive`](Connection::receive), [`received`](Connection::received) and [`take`](Connection::take) are for a load
//!   generator, which never blocks and decodes the received bytes itself.
//!
//! Not here: retries, and asynchronous requests ([`Client`](super::Client)).

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio_rustls::rustls::{self, ClientConfig, ClientConnection};

use super::{
    http1::{self, Reply},
    resp::{self, Decoder, Value},
    tls,
};
use crate::address::Address;

/// How long a server may take to accept a connection.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// Minimum free space for each read.
const READ_LEN: usize = 32 << 10;

/// A blocking connection, for tools and tests. Applications want [`Cache`](crate::Cache).
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    /// The state of TLS; `None`: the connection is not encrypted.
    tls: Option<Mutex<ClientConnection>>,
    /// `from..to` are the received bytes that were not taken yet.
    input: Vec<u8>,
    from: usize,
    to: usize,
    /// The decoder holds the part of a reply that was taken already.
    decoder: Decoder,
}

impl Connection {
    /// Connects to the first of these addresses that accepts. A read or write that makes no progress for `silence_max`
    /// fails; it must not be zero.
    ///
    /// # Errors
    /// The errors of the system.
    pub fn open(address: impl ToSocketAddrs, silence_max: Duration) -> io::Result<Connection> {
        Connection::open_within(address, CONNECT_DEADLINE, silence_max)
    }

    fn open_within(
        address: impl ToSocketAddrs,
        connect_max: Duration,
        silence_max: Duration,
    ) -> io::Result<Connection> {
        let mut last = io::Error::new(ErrorKind::NotFound, "the name has no address");
        for address in address.to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, connect_max) {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    stream.set_read_timeout(Some(silence_max))?;
                    stream.set_write_timeout(Some(silence_max))?;
                    return Ok(Connection::new(stream));
                }
                Err(e) => last = e,
            }
        }
        Err(last)
    }

    /// Connects to a server, with TLS if its address is `https`.
    ///
    /// # Errors
    /// As [`open`](Self::open), and if the certificate of the server is not trusted.
    pub fn to(address: &Address, silence_max: Duration) -> io::Result<Connection> {
        Connection::to_within(address, CONNECT_DEADLINE, silence_max)
    }

    /// As [`to`](Self::to), but each IP address of the server has `connect_max` to accept, which must not be zero.
    ///
    /// # Errors
    /// As [`to`](Self::to).
    pub fn to_within(
        address: &Address,
        connect_max: Duration,
        silence_max: Duration,
    ) -> io::Result<Connection> {
        let connection = Connection::open_within((address.host(), address.port()), connect_max, silence_max)?;
        if !address.is_encrypted() {
            return Ok(connection);
        }
        connection.encrypted(tls::config().map_err(io::Error::other)?, address.host())
    }

    /// Connects with TLS to a server on this machine. Any certificate is accepted, because no other machine can answer.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn to_own_machine(port: u16, silence_max: Duration) -> io::Result<Connection> {
        let connection = Connection::open(("localhost", port), silence_max)?;
        connection.encrypted(tls::config_for_own_machine(), "localhost")
    }

    fn encrypted(mut self, config: Arc<ClientConfig>, host: &str) -> io::Result<Connection> {
        let name = tls::name_of(host).map_err(io::Error::other)?;
        let mut tls = ClientConnection::new(config, name).map_err(io::Error::other)?;
        while tls.is_handshaking() {
            tls.complete_io(&mut self.stream).map_err(tls::explained)?;
        }
        Ok(Connection { tls: Some(Mutex::new(tls)), ..self })
    }

    /// Uses a connected socket.
    pub fn new(stream: TcpStream) -> Connection {
        Connection {
            stream,
            tls: None,
            input: vec![0; READ_LEN],
            from: 0,
            to: 0,
            decoder: Decoder::default(),
        }
    }

    /// The socket, for its addresses and options.
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Sends these bytes.
    ///
    /// # Errors
    /// The errors of the system. It is then unknown which part was sent.
    pub fn send(&self, bytes: &[u8]) -> io::Result<()> {
        match &self.tls {
            None => (&self.stream).write_all(bytes),
            Some(tls) => {
                let mut tls = tls.lock().unwrap_or_else(PoisonError::into_inner);
                let mut socket = &self.stream;
                let mut encrypted = rustls::Stream::new(&mut *tls, &mut socket);
                encrypted.write_all(bytes).and_then(|()| encrypted.flush())
            }
        }
    }

    /// Sends as many of these bytes as the system accepts now, and returns their number. For a non-blocking socket. With TLS it
    /// may wait until the encrypted bytes are sent.
    ///
    /// # Errors
    /// `WouldBlock` if the system accepts none, else the errors of the system.
    pub fn send_some(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut socket = &self.stream;
        let Some(tls) = &self.tls else { return socket.write(bytes) };
        let mut tls = tls.lock().unwrap_or_else(PoisonError::into_inner);
        let len = tls.writer().write(bytes)?;
        while tls.wants_write() {
            match tls.write_tls(&mut socket) {
                Err(e) if e.kind() == ErrorKind::WouldBlock => std::thread::yield_now(),
                sent => drop(sent?),
            }
        }
        Ok(len)
    }

    /// Sends a Redis command and waits for its reply. An error of the server is a [`Value`] too.
    ///
    /// # Errors
    /// As [`value`](Self::value). It is then unknown whether the command was executed.
    pub fn command<W: AsRef<[u8]>>(&mut self, words: &[W]) -> io::Result<Value> {
        let mut out = Vec::new();
        resp::write_command(&mut out, words);
        self.send(&out)?;
        self.value()
    }

    /// Waits for the next reply of the Redis protocol. After a timeout another call continues.
    ///
    /// # Errors
    /// `InvalidData` if the bytes are not a reply, `UnexpectedEof` if the connection was closed, `WouldBlock` or `TimedOut` after
    /// the silence that [`open`](Self::open) allows, else the errors of the system.
    pub fn value(&mut self) -> io::Result<Value> {
        loop {
            let (taken, value) = self.decoder.decode(&self.input[self.from..self.to])?;
            self.take(taken);
            match value {
                Some(value) => return Ok(value),
                None => self.receive()?,
            }
        }
    }

    /// Sends an HTTP request and waits for its reply, whatever its status. The `target` is a path with its query. The
    /// header `host` is the address of the server, unless `headers` contain another one.
    ///
    /// # Errors
    /// As [`reply`](Self::reply). It is then unknown whether the request was executed.
    pub fn request(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<Reply> {
        let host = self.stream.peer_addr()?.to_string();
        let has_host = headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("host"));
        let own = if has_host { vec![] } else { vec![("host", &*host)] };
        let mut out = Vec::new();
        http1::write_request(&mut out, method, target, &[&own, headers].concat(), body);
        // A server may send its refusal before it has received the whole body.
        let sent = self.send(&out);
        self.reply(method == "HEAD").map_err(|e| sent.err().unwrap_or(e))
    }

    /// Waits for the next HTTP reply. `to_head`: the request was a `HEAD`.
    ///
    /// # Errors
    /// As [`value`](Self::value).
    pub fn reply(&mut self, to_head: bool) -> io::Result<Reply> {
        loop {
            match Reply::decode(self.received(), to_head)? {
                Some((reply, len)) => {
                    self.take(len);
                    return Ok(reply);
                }
                None => self.receive()?,
            }
        }
    }

    /// Reads once from the socket. A blocking socket waits until bytes arrive.
    ///
    /// # Errors
    /// `UnexpectedEof` if the connection was closed, else the errors of the system.
    pub fn receive(&mut self) -> io::Result<()> {
        if self.input.len() - self.to < READ_LEN {
            self.input.copy_within(self.from..self.to, 0);
            (self.from, self.to) = (0, self.to - self.from);
            // The buffer grows for a reply that is longer than all before.
            self.input.resize(self.input.len().max(self.to + READ_LEN.max(self.to)), 0);
        }
        loop {
            let free = &mut self.input[self.to..];
            let read = match &mut self.tls {
                None => self.stream.read(free),
                Some(tls) => {
                    let tls = tls.get_mut().unwrap_or_else(PoisonError::into_inner);
                    rustls::Stream::new(tls, &mut self.stream).read(free).map_err(tls::explained)
                }
            };
            match read {
                Ok(0) => return Err(io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed")),
                Ok(len) => {
                    self.to += len;
                    return Ok(());
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
    }

    /// Received bytes that were not taken yet.
    pub fn received(&self) -> &[u8] {
        &self.input[self.from..self.to]
    }

    /// Removes the first `len` received bytes.
    ///
    /// # Panics
    /// If there are fewer.
    pub fn take(&mut self, len: usize) {
        self.from += len;
        assert!(self.from <= self.to, "only what was received is taken");
        if self.from == self.to {
            (self.from, self.to) = (0, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{net::TcpListener, thread};

    use super::*;

    fn pair() -> (Connection, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let ours = Connection::open(listener.local_addr().unwrap(), Duration::from_secs(60)).unwrap();
        (ours, listener.accept().unwrap().0)
    }

    #[test]
    fn replies_longer_than_the_buffer_are_received_whole() {
        let (mut connection, mut peer) = pair();
        let long: Vec<u8> = (0..5 * READ_LEN + 7).map(|i| i as u8).collect();
        let mut sent = b":1\r\n".to_vec();
        resp::write_command(&mut sent, &[&long]);
        let length = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", long.len());
        sent.extend([length.as_bytes(), &long].concat());
        let sender = thread::spawn(move || peer.write_all(&sent).unwrap());
        assert_eq!(connection.value().unwrap(), Value::Int(1));
        assert!(connection.value().unwrap() == Value::Array(vec![Value::Bulk(long.clone())]));
        assert!(connection.reply(false).unwrap().body == long);
        sender.join().unwrap();
        assert_eq!(connection.value().unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }

    #[test]
    fn a_reply_that_was_too_slow_is_still_received() {
        let (mut connection, mut peer) = pair();
        connection.stream().set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        peer.write_all(b"*2\r\n:1\r\n:").unwrap();
        assert!(matches!(
            connection.value().unwrap_err().kind(),
            ErrorKind::WouldBlock | ErrorKind::TimedOut
        ));
        peer.write_all(b"2\r\n").unwrap();
        connection.stream().set_read_timeout(None).unwrap();
        assert_eq!(connection.value().unwrap().to_string(), "[:1, :2]");
    }

    #[test]
    fn the_host_is_the_address_unless_another_is_named() {
        let (mut connection, mut peer) = pair();
        let address = peer.local_addr().unwrap();
        let server = thread::spawn(move || {
            peer.write_all(&b"HTTP/1.1 204 No Content\r\n\r\n".repeat(2)).unwrap();
            let mut requests = Connection::new(peer);
            while !requests.received().ends_with(b"Host: other\r\n\r\n") {
                requests.receive().unwrap();
            }
            String::from_utf8(requests.received().to_vec()).unwrap()
        });
        connection.request("GET", "/", &[], b"").unwrap();
        connection.request("GET", "/", &[("Host", "other")], b"").unwrap();
        let expected =
            format!("GET / HTTP/1.1\r\nhost: {address}\r\n\r\nGET / HTTP/1.1\r\nHost: other\r\n\r\n");
        assert_eq!(server.join().unwrap(), expected);
    }
}
