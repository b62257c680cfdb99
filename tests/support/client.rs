//! Connections to a server under test, and how they end.

use std::{
    io::{self, ErrorKind},
    net::SocketAddr,
};

pub use emberkeep_client::internal::{Connection, http1::Reply};

use super::wait::TIMEOUT;

pub fn connect(address: SocketAddr) -> io::Result<Connection> {
    Connection::open(address, TIMEOUT)
}

/// Everything that the server sends until it closes the connection.
pub fn rest(connection: &mut Connection) -> io::Result<Vec<u8>> {
    loop {
        match connection.receive() {
            Ok(()) => {}
            Err(e) if e.kind() == ErrorKind::UnexpectedEof => return Ok(connection.received().to_vec()),
            Err(e) => return Err(e),
        }
    }
}

/// Whether the server closes the connection without sending anything.
pub fn is_closed(connection: &mut Connection) -> bool {
    match rest(connection) {
        Ok(rest) => rest.is_empty(),
        Err(e) => e.kind() == ErrorKind::ConnectionReset,
    }
}
