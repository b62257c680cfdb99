//! A connection that began during the load, on its way to the port that serves the data.

use std::net::SocketAddr;

use super::handshake::Handshake;
use crate::{net::stream::Stream, resp::session::Session};

#[derive(Debug)]
pub(crate) struct EarlyClient {
    /// The socket is still registered with the runtime of the stopped port.
    pub stream: Stream,
    pub peer: SocketAddr,
    pub state: EarlyState,
}

/// The handshake and the waiting requests of a client. The default is the state of a new connection.
#[derive(Debug, Default)]
pub(crate) struct EarlyState {
    /// Received bytes that have not run yet.
    pub(super) pending: Vec<u8>,
    pub(super) handshake: Handshake,
}

impl EarlyState {
    /// Continues in a new session. Returns the requests that have yet to run.
    pub(super) fn resume(self, session: &mut Session) -> Vec<u8> {
        self.handshake.apply(session);
        self.pending
    }
}
