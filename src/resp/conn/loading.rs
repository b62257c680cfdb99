//! The Redis port while the server loads its data: replies `-LOADING`, as redis-server does.
//!
//! A client can connect and query the state (`handshake`). `AUTH` waits, because the users are part of the data. When the data is
//! loaded, the real port takes the connections over (`early`), and runs the requests that have waited.

use std::{io, net::SocketAddr, rc::Rc, sync::Arc, time::Duration};

use tokio::{
    io::AsyncReadExt,
    sync::{Semaphore, SemaphorePermit},
    task::unconstrained,
    time::timeout,
};

use super::{
    connection::refuse_broken,
    early::{EarlyClient, EarlyState},
    handshake::{Facts, LOADING, Next},
    serve::WANTS_TLS,
};
use crate::{
    net::{
        discard::finish,
        listeners::Listeners,
        port::{Limits, Port, Protocol, Stop},
        stream::{Stream, send_all},
        tls::Tls,
    },
    node::Role,
    resp::{
        command::table::find,
        renames::Renames,
        wire::{reply::Reply, request::Parser},
    },
    settings::RespSettings,
    sync::Mutex,
};

/// A connection with more bytes of unanswered requests is closed. If it only read no further, it would not notice that its client
/// gives up, and the requests would run after the load, beside their retry.
const PENDING_LEN_MAX: usize = 64 << 10;
/// Only [`LONG_MAX`] connections may hold more than this.
const SHORT_LEN_MAX: usize = 4 << 10;
const LONG_MAX: usize = 256;

/// The state that a port shares with the startup.
#[derive(Debug)]
pub(crate) struct LoadState {
    role: Mutex<Role>,
    is_cluster: bool,
    primary_port: Option<u16>,
    clients: Mutex<Vec<EarlyClient>>,
}

impl LoadState {
    pub(crate) fn new(role: Role, is_cluster: bool, primary_port: Option<u16>) -> Arc<LoadState> {
        Arc::new(LoadState { role: Mutex::new(role), is_cluster, primary_port, clients: Mutex::default() })
    }

    pub(crate) fn set_role(&self, role: Role) {
        *self.role.lock() = role;
    }

    /// A follower cannot relay yet. A closed connection makes the client try again, perhaps through another node.
    fn turns_away(&self, port: u16) -> bool {
        self.primary_port == Some(port) && *self.role.lock() == Role::Replica
    }

    /// The connections that were open when the port stopped.
    pub(crate) fn take_clients(&self) -> Vec<EarlyClient> {
        std::mem::take(&mut self.clients.lock())
    }
}

/// Answers that the data is being loaded, until [`Port::stop`], and leaves the connections in `state`. Without a state, the first
/// request is refused and ends its connection, so that a client which knows other nodes asks one of them.
pub(crate) fn serve_loading(
    listener: Listeners,
    (settings, renames): (RespSettings, Renames),
    state: Option<Arc<LoadState>>,
    tls: Option<Arc<Tls>>,
) -> io::Result<Port> {
    let (connections_max, long) = (settings.connections_max, Semaphore::new(LONG_MAX));
    let limits = Limits { threads: 1, connections_max, drain_deadline: settings.drain_deadline };
    Port::serve_on("loading", listener, &Arc::new(Loading { settings, renames, state, long, tls }), limits)
}

struct Loading {
    long: Semaphore,
    renames: Renames,
    settings: RespSettings,
    state: Option<Arc<LoadState>>,
    tls: Option<Arc<Tls>>,
}

impl Protocol for Loading {
    type Thread = Arc<Loading>;

    const WANTS_TLS: &'static [u8] = WANTS_TLS;

    fn tls(&self) -> Option<&Tls> {
        self.tls.as_deref()
    }

    fn begin_thread(self: Arc<Self>) -> Self::Thread {
        self
    }

    async fn serve(loading: Rc<Self::Thread>, stream: Stream, peer: SocketAddr, mut stop: Stop) {
        let port = stream.socket().local_addr().map_or(0, |address| address.port());
        if loading.state.as_ref().is_some_and(|state| state.turns_away(port)) {
            return;
        }
        let client = EarlyClient { stream, peer, state: EarlyState::default() };
        let mut connection = Connection { loading: &loading, client, port, long: None, is_sending: false };
        tokio::select! {
            biased;
            () = stop.begun() => {
                if let Some(state) = loading.state.as_ref().filter(|_| !connection.is_sending) {
                    state.clients.lock().push(connection.client);
                }
            }
            ended = connection.serve() => {
                if let Err(error) = ended {
                    tracing::debug!("connection ended while loading: {error}");
                }
            }
        }
    }
}

struct Connection<'l> {
    loading: &'l Loading,
    client: EarlyClient,
    port: u16,
    long: Option<SemaphorePermit<'l>>,
    /// A reply is incomplete, or was the last one, so the connection cannot be taken over.
    is_sending: bool,
}

impl Connection<'_> {
    /// Serves until the client closes the connection or takes too long.
    async fn serve(&mut self) -> io::Result<()> {
        let RespSettings { request_deadline, stall_deadline, .. } = self.loading.settings;
        loop {
            let mut out = Vec::new();
            let next = match self.answer(&mut out) {
                None | Some(Next::Wait) if !self.may_hold() => self.refuse(&mut out),
                waiting @ (None | Some(Next::Wait)) => {
                    let is_partial = waiting.is_none() && !self.client.state.pending.is_empty();
                    let deadline = if is_partial { request_deadline } else { Duration::MAX };
                    if timeout(deadline, self.receive()).await?? {
                        continue;
                    }
                    return Ok(());
                }
                Some(next) => next,
            };
            self.is_sending = true;
            // Yielding in the middle of a reply would lose the connection at the end of the load.
            unconstrained(send_all(&mut self.client.stream, &out, stall_deadline)).await?;
            if next == Next::Close {
                finish(&mut self.client.stream, stall_deadline).await;
                return Ok(());
            }
            self.is_sending = false;
        }
    }

    fn refuse(&self, out: &mut Vec<u8>) -> Next {
        Reply::new(out, self.client.state.handshake.proto()).error(&LOADING.to_string());
        Next::Close
    }

    /// Returns false if the client has closed the connection.
    async fn receive(&mut self) -> io::Result<bool> {
        let mut bytes = [0; 4096];
        let len = self.client.stream.read(&mut bytes).await?;
        self.client.state.pending.extend_from_slice(&bytes[..len]);
        Ok(len > 0)
    }

    /// Whether the connection may keep its pending bytes.
    fn may_hold(&mut self) -> bool {
        let len = self.client.state.pending.len();
        if len > SHORT_LEN_MAX && self.long.is_none() {
            self.long = self.loading.long.try_acquire().ok();
        }
        len <= if self.long.is_some() { PENDING_LEN_MAX } else { SHORT_LEN_MAX }
    }

    /// Answers the first pending request. `None`: it is incomplete.
    fn answer(&mut self, out: &mut Vec<u8>) -> Option<Next> {
        let EarlyState { pending, handshake } = &mut self.client.state;
        let mut parser = Parser::new(usize::MAX >> 1);
        let (len, state) = match (parser.next(pending), &self.loading.state) {
            (Ok(Some(len)), Some(state)) => (len, state),
            (Ok(Some(_)), None) => return Some(self.refuse(out)),
            (Ok(None), _) => return None,
            (Err(broken), _) => {
                refuse_broken(&broken, out);
                return Some(Next::Close);
            }
        };
        let facts = Facts { role: *state.role.lock(), is_cluster: state.is_cluster, port: self.port };
        let (args, mut reply) = (parser.args(pending), Reply::new(out, handshake.proto()));
        let answered = args.get(0).map_or(Ok(Next::Read), |name| {
            let command = self.loading.renames.resolve(name).and_then(find).ok_or(LOADING)?;
            handshake.answer(facts, command, args, &mut reply)
        });
        let next = answered.unwrap_or_else(|fail| {
            reply.error(&fail.to_string());
            Next::Read
        });
        if next != Next::Wait {
            pending.drain(..len);
        }
        Some(next)
    }
}
