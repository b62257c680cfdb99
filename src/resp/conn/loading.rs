//! The Redis port while the server loads its data: replies `-LOADING`, as redis-server does.
//!
//! `HELLO` and `INFO` work, so that a client can connect and query the state. A long request ends its connection. All
//! connections end when the data is loaded.

use std::{
    cell::Cell,
    io,
    net::{SocketAddr, TcpListener},
    rc::Rc,
    sync::Arc,
};

use tokio::{io::AsyncReadExt, time::timeout};

use super::{connection::refuse_broken, serve::WANTS_TLS};
use crate::{
    config::RespSettings,
    name,
    name::REDIS_VERSION,
    net::{
        discard::finish,
        listeners::Listeners,
        port::{Limits, Port, Protocol, Stop},
        stream::{Stream, send_all},
        tls::Tls,
    },
    node::Role,
    resp::{
        command::admin::client::{proto_of, write_hello},
        renames::Renames,
        wire::{
            reply::{Proto, Reply},
            request::{Args, Parser, is},
        },
    },
};

/// The longest request.
const REQUEST_LEN_MAX: usize = 64 << 10;
/// Connections at a time. Further ones wait in the accept queue of the system.
const CONNECTIONS_MAX: usize = 1000;
const LOADING: &str = "LOADING Emberkeep is loading the dataset in memory";

/// Answers that the data is being loaded, until [`Port::stop`].
///
/// # Errors
/// If the system refuses a thread.
pub fn serve_loading(
    listener: TcpListener,
    settings: RespSettings,
    tls: Option<Arc<Tls>>,
) -> io::Result<Port> {
    serve_loading_on(listener.into(), (settings, Renames::default()), tls)
}

pub(crate) fn serve_loading_on(
    listener: Listeners,
    (settings, renames): (RespSettings, Renames),
    tls: Option<Arc<Tls>>,
) -> io::Result<Port> {
    let connections_max = settings.connections_max.min(CONNECTIONS_MAX);
    let limits = Limits { threads: 1, connections_max, drain_deadline: settings.drain_deadline };
    Port::serve_on("loading", listener, &Arc::new(Loading { settings, renames, tls }), limits)
}

struct Loading {
    renames: Renames,
    settings: RespSettings,
    tls: Option<Arc<Tls>>,
}

impl Protocol for Loading {
    /// The number of the last connection.
    type Thread = (Arc<Loading>, Cell<u64>);

    const WANTS_TLS: &'static [u8] = WANTS_TLS;

    fn tls(&self) -> Option<&Tls> {
        self.tls.as_deref()
    }

    fn begin_thread(self: Arc<Self>) -> Self::Thread {
        (self, Cell::new(0))
    }

    async fn serve(thread: Rc<Self::Thread>, stream: Stream, _: SocketAddr, mut stop: Stop) {
        let (loading, last) = &*thread;
        last.set(last.get() + 1);
        let (settings, renames) = (loading.settings.clone(), loading.renames.clone());
        let mut connection = Connection { stream, proto: Proto::Two, id: last.get(), settings, renames };
        tokio::select! {
            () = stop.begun() => {}
            ended = connection.serve() => {
                if let Err(error) = ended {
                    tracing::debug!("connection ended while loading: {error}");
                }
            }
        }
    }
}

struct Connection {
    stream: Stream,
    proto: Proto,
    id: u64,
    renames: Renames,
    settings: RespSettings,
}

impl Connection {
    /// Serves until the client closes the connection or takes too long.
    async fn serve(&mut self) -> io::Result<()> {
        let mut pending = Vec::new();
        loop {
            let mut bytes = [0; 4096];
            match timeout(self.settings.request_deadline, self.stream.read(&mut bytes)).await?? {
                0 => return Ok(()),
                len => pending.extend_from_slice(&bytes[..len]),
            }
            let mut out = Vec::new();
            let goes_on = self.answer(&mut pending, &mut out);
            send_all(&mut self.stream, &out, self.settings.stall_deadline).await?;
            if !goes_on {
                finish(&mut self.stream, self.settings.stall_deadline).await;
                return Ok(());
            }
        }
    }

    /// Answers every complete request. Returns false if the connection must end.
    fn answer(&mut self, pending: &mut Vec<u8>, out: &mut Vec<u8>) -> bool {
        let mut parser = Parser::new(usize::MAX >> 1);
        let mut at = 0;
        let goes_on = loop {
            match parser.next(&pending[at..]) {
                Ok(Some(len)) => {
                    let args = parser.args(&pending[at..]);
                    if args.len() > 0 && !self.reply(args, &mut Reply::new(out, self.proto)) {
                        break false;
                    }
                    at += len;
                }
                Ok(None) if pending.len() - at <= REQUEST_LEN_MAX => break true,
                Ok(None) => {
                    Reply::new(out, self.proto).error(LOADING);
                    break false;
                }
                Err(broken) => {
                    refuse_broken(&broken, out);
                    break false;
                }
            }
        };
        pending.drain(..at);
        goes_on
    }

    /// Answers one request. Returns false if it was the last one.
    fn reply(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> bool {
        match self.renames.resolve(&args[0]).unwrap_or_default() {
            w if is(w, "HELLO") => match proto_of(args, self.proto) {
                Ok(proto) => {
                    self.proto = proto;
                    write_hello(proto, self.id, ("standalone", Role::Primary), None, reply);
                }
                Err(fail) => reply.error(&fail.to_string()),
            },
            w if is(w, "INFO") => reply.verbatim(&self.info()),
            w if is(w, "QUIT") => {
                reply.ok();
                return false;
            }
            _ => reply.error(LOADING),
        }
        true
    }

    fn info(&self) -> String {
        let port = self.stream.socket().local_addr().map_or(0, |address| address.port());
        format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nserver_name:{}\r\nemberkeep_version:{}\r\n\
             redis_mode:standalone\r\nprocess_id:{}\r\ntcp_port:{port}\r\n\r\n\
             # Persistence\r\nloading:1\r\nasync_loading:0\r\n\r\n# Replication\r\nrole:master\r\n",
            name::PRODUCT,
            name::VERSION,
            std::process::id(),
        )
    }
}
