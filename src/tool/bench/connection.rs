//! One non-blocking connection: the bytes to send, and the requests that wait for a reply. The client crate buffers
//! the received bytes.

use std::{
    collections::VecDeque,
    io::{self, ErrorKind},
};

use emberkeep_client::internal as client;

/// A request whose reply has not come yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Waiting {
    /// Nanoseconds since the start of the run: when it was due, or was sent.
    pub(super) since: u64,
    pub(super) is_read: bool,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) socket: client::Connection,
    /// Encoded requests. The first `sent` bytes were sent.
    pub(super) output: Vec<u8>,
    sent: usize,
    pub(super) waiting: VecDeque<Waiting>,
}

impl Connection {
    pub(super) fn new(socket: client::Connection) -> io::Result<Connection> {
        socket.stream().set_nonblocking(true)?;
        Ok(Connection { socket, output: Vec::new(), sent: 0, waiting: VecDeque::new() })
    }

    /// Sends as much as the socket accepts. Returns whether that was everything.
    pub(super) fn send(&mut self) -> io::Result<bool> {
        while self.sent < self.output.len() {
            match self.socket.send_some(&self.output[self.sent..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(len) => self.sent += len,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(e) => return Err(e),
            }
        }
        self.output.clear();
        self.sent = 0;
        Ok(true)
    }

    /// Receives what has arrived. `UnexpectedEof` if the peer has closed the connection.
    pub(super) fn receive(&mut self) -> io::Result<()> {
        match self.socket.receive() {
            Err(e) if e.kind() == ErrorKind::WouldBlock => Ok(()),
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Read, net::TcpListener, time::Duration};

    use super::*;

    #[test]
    fn what_the_peer_does_not_read_waits_and_is_sent_in_order() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = client::Connection::open(listener.local_addr().unwrap(), Duration::from_secs(60));
        let (mut connection, mut peer) =
            (Connection::new(socket.unwrap()).unwrap(), listener.accept().unwrap().0);
        let long: Vec<u8> = (0..32 << 20).map(|i: u32| (i % 251) as u8).collect();
        connection.output.extend_from_slice(&long);
        assert!(!connection.send().unwrap(), "the buffers of the system are smaller");
        let expected = long.len();
        let reader = std::thread::spawn(move || {
            let mut got = vec![0; expected];
            peer.read_exact(&mut got).map(|()| got).unwrap()
        });
        while !connection.send().unwrap() {}
        assert!(reader.join().unwrap() == long);
        assert!(connection.output.is_empty());
    }
}
