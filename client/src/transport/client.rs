//! Requests over HTTP/1.1 to one node.
//!
//! Idle connections are kept for a while and reused. If the server has closed one before it accepted a request, the request is
//! sent over another connection. Nothing else is retried here.

use std::{
    io,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full, combinators::UnsyncBoxBody};
use hyper::{
    Request, Response, StatusCode,
    body::Incoming,
    client::conn::{
        TrySendError,
        http1::{self, SendRequest},
    },
    header::{AUTHORIZATION, HOST, HeaderValue, UPGRADE, WWW_AUTHENTICATE},
};
use hyper_util::rt::TokioIo;
use rustix::net::sockopt;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::AbortHandle,
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::TlsConnector;

use super::{
    peer::{self, Claim, PROOF_HEADER, PeerKey, SCHEME, Side},
    tls,
};
use crate::{
    address::Address,
    error::{Error, Result},
};

/// The body of a request.
pub(crate) type Body = UnsyncBoxBody<Bytes, Box<dyn std::error::Error + Send + Sync>>;

/// How long a node may take to accept a connection, and again for the TLS handshake.
const CONNECT_DEADLINE: Duration = Duration::from_secs(3);
/// After this time without a TCP acknowledgement the connection is closed. A busy node still acknowledges.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// On a silent connection, the system sends keep-alive probes after this time, and then every second.
const ASK_AFTER: Duration = Duration::from_secs(5);
/// Maximum number of idle connections.
pub(crate) const IDLE_MAX: usize = 64;
/// How long a connection stays idle. The server closes it after 10 s, and a request sent at that moment has an unknown outcome.
const IDLE_FOR: Duration = Duration::from_secs(5);

/// An empty body.
pub fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// A body of these bytes.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Makes the system close a connection if sent data is not acknowledged within `limit`.
///
/// The default of the system is about 15 minutes. Until then the request can still arrive, long after its sender has given up.
///
/// # Errors
/// The errors of the system.
pub fn close_when_unacknowledged(stream: &TcpStream, limit: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(stream, u32::try_from(limit.as_millis()).unwrap_or(u32::MAX))?;
    #[cfg(not(target_os = "linux"))]
    let _ = (stream, limit);
    Ok(())
}

/// Turns on TCP keep-alive, so that the system notices a dead machine even if there is nothing to send.
///
/// # Errors
/// The errors of the system.
pub fn probe_when_silent(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, ASK_AFTER)?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(1))?;
    Ok(())
}

/// The output of a future, if it comes before the deadline.
async fn before<T>(deadline: Option<Instant>, future: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, future).await.ok(),
        None => Some(future.await),
    }
}

/// An HTTP connection, and the task that owns its socket.
#[derive(Debug)]
struct Connection {
    sender: SendRequest<Body>,
    task: AbortHandle,
}

impl Connection {
    /// Closes the socket if the future is dropped before the reply begins. By itself hyper would first send the rest of its buffer.
    #[expect(clippy::result_large_err, reason = "hyper's error returns the request, for a retry")]
    async fn send(
        &mut self,
        request: Request<Body>,
    ) -> std::result::Result<Response<Incoming>, TrySendError<Request<Body>>> {
        let abandoned = AbortOnDrop(&self.task);
        let reply = self.sender.try_send_request(request).await;
        std::mem::forget(abandoned);
        reply
    }
}

struct AbortOnDrop<'a>(&'a AbortHandle);

impl Drop for AbortOnDrop<'_> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Starts HTTP on a connection.
async fn speak(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> hyper::Result<Connection> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The request that waits for a reply gets its errors.
    Ok(Connection { sender, task: tokio::spawn(connection.with_upgrades()).abort_handle() })
}

/// Drops the connections that are closed, idle for too long, or too many.
fn close_unneeded(idle: &mut Vec<(Instant, Connection)>, now: Instant) {
    let ready = idle.iter().filter(|(_, connection)| connection.sender.is_ready()).count();
    let mut excess = ready.saturating_sub(IDLE_MAX);
    idle.retain(|(since, connection)| {
        if !connection.sender.is_ready() {
            // It still receives a reply, perhaps an endless stream. Such connections are not limited here.
            return !connection.sender.is_closed();
        }
        let is_excess = excess > 0;
        excess -= usize::from(is_excess);
        !is_excess && now - *since < IDLE_FOR
    });
}

/// Connections to one node, for servers and tools. **Applications want [`Cache`](crate::Cache)**, which finds the right node and
/// retries.
#[derive(Debug)]
pub struct Client {
    address: Address,
    /// The `Host` header, or why the address makes none.
    host: std::result::Result<HeaderValue, String>,
    peer_key: Option<PeerKey>,
    api_key: Option<HeaderValue>,
    connect_deadline: Duration,
    /// Connections after their last request, with the time at which its reply began. Some still receive that reply.
    idle: Mutex<Vec<(Instant, Connection)>>,
}

impl Client {
    /// Connects at the first request. `peer_key` is for [`send_as_peer`](Self::send_as_peer).
    pub fn new(address: Address, peer_key: Option<PeerKey>) -> Client {
        Client {
            host: HeaderValue::try_from(address.authority()).map_err(|e| e.to_string()),
            address,
            peer_key,
            api_key: None,
            connect_deadline: CONNECT_DEADLINE,
            idle: Mutex::default(),
        }
    }

    /// Sends this API key with each request that has no `Authorization` header. A key that is not valid in a header is not sent.
    #[must_use]
    pub fn with_api_key(mut self, key: Option<String>) -> Client {
        self.api_key = key.and_then(|key| HeaderValue::try_from(format!("Bearer {key}").into_bytes()).ok());
        self
    }

    /// How long the node may take to accept a connection. Default 3 s.
    #[must_use]
    pub fn with_connect_deadline(self, connect_deadline: Duration) -> Client {
        Client { connect_deadline, ..self }
    }

    /// The node.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Sends a request and returns with the head of the reply, whatever its status. The target is a path; the `Host` header is
    /// added. There is no deadline, but the request fails if the machine of the node does not respond for 10 s.
    ///
    /// # Errors
    /// If there is no reply.
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>> {
        self.send_before(None, request).await
    }

    /// As [`send`](Self::send), with a deadline for the head of the reply.
    ///
    /// # Errors
    /// As [`send`](Self::send), and when the deadline has passed.
    pub async fn send_before(
        &self,
        deadline: Option<Instant>,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>> {
        let late = || Error::sent(format!("{} has not answered in time", self.address));
        let host = self.host.clone().map_err(Error::not_sent)?;
        request.headers_mut().insert(HOST, host);
        if let Some(key) = &self.api_key {
            request.headers_mut().entry(AUTHORIZATION).or_insert_with(|| key.clone());
        }
        while let Some(mut connection) = self.take_idle() {
            match before(deadline, connection.send(request)).await.ok_or_else(late)? {
                Ok(response) => return Ok(self.keep(connection, response)),
                Err(mut refused) => match refused.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err(self.lost(&refused.into_error())),
                },
            }
        }
        // Boxed: otherwise the future of every request has the size of a TLS handshake.
        let connected =
            before(deadline, Box::pin(self.connect(request.headers().contains_key(UPGRADE)))).await;
        let mut connection = connected
            .unwrap_or_else(|| Err(Error::not_sent(format!("cannot connect to {} in time", self.address))))?;
        match before(deadline, connection.send(request)).await.ok_or_else(late)? {
            Ok(response) => Ok(self.keep(connection, response)),
            Err(error) => Err(self.lost(&error.into_error())),
        }
    }

    /// Connects, unless a connection is idle. For a caller that cannot repeat its request, and would try another node.
    ///
    /// # Errors
    /// If the node does not accept a connection.
    pub async fn connect_ahead(&self) -> Result<()> {
        let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle().iter().any(|(since, connection)| connection.sender.is_ready() && since.elapsed() < IDLE_FOR)
        {
            return Ok(());
        }
        let mut connection = Box::pin(self.connect(false)).await?;
        connection
            .sender
            .ready()
            .await
            .map_err(|e| Error::not_sent(format!("cannot connect to {}: {e}", self.address)))?;
        idle().push((Instant::now(), connection));
        Ok(())
    }

    /// Sends a request without a body to another node of the same data set. If this client has a peer key, both sides prove it.
    ///
    /// # Errors
    /// As [`send`](Self::send), and if the node does not prove that it has the same key.
    pub async fn send_as_peer(&self, request: Request<()>) -> Result<Response<Incoming>> {
        let with = |authorization: Option<String>| {
            let mut copy = request.clone().map(|()| empty());
            if let Some(text) = authorization {
                let value = HeaderValue::try_from(text).expect("hexadecimal digits are a valid header");
                copy.headers_mut().insert(AUTHORIZATION, value);
            }
            copy
        };
        let mut response = self.send(with(None)).await?;
        let Some(key) = &self.peer_key else { return Ok(response) };
        if response.status().is_success() || response.status() == StatusCode::SWITCHING_PROTOCOLS {
            // Otherwise any server could pretend to be a node.
            let what = "does not ask for the peer key, so it may not have it: start it with the same --peer-key-file";
            return Err(Error::sent(format!("{} {what}", self.address)).rejection_if(true));
        }
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }
        let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
        for key in key.alternatives() {
            let challenge = response.headers().get(WWW_AUTHENTICATE).and_then(|value| value.to_str().ok());
            let Some(nonce) = challenge.and_then(|text| text.strip_prefix(SCHEME)) else { break };
            let (nonce, own_nonce) = (nonce.trim().to_owned(), peer::nonce());
            let claim =
                Claim { method: request.method().as_str(), target, nonce: &nonce, own_nonce: &own_nonce };
            let proof = key.prove(Side::Client, claim);
            response = self.send(with(Some(format!("{SCHEME} {nonce},{own_nonce},{proof}")))).await?;
            if response.status() == StatusCode::UNAUTHORIZED {
                continue;
            }
            let proof = response.headers().get(PROOF_HEADER).and_then(|value| value.to_str().ok());
            if proof.is_some_and(|proof| key.verify(Side::Server, claim, proof)) {
                break;
            }
            return Err(
                Error::sent(format!("{} does not have the same peer key", self.address)).rejection_if(true)
            );
        }
        Ok(response)
    }

    /// `is_for_upgrade`: it becomes a link between nodes, whose last messages should still arrive after it is closed.
    async fn connect(&self, is_for_upgrade: bool) -> Result<Connection> {
        let failed = |why: &dyn std::fmt::Display| {
            Error::not_sent(format!("cannot connect to {}: {why}", self.address))
        };
        let stream = TcpStream::connect((self.address.host(), self.address.port()));
        let stream = timeout(self.connect_deadline, stream).await.map_err(|_| failed(&"no answer"))?;
        let stream = stream.map_err(|e| failed(&e))?;
        stream.set_nodelay(true).map_err(|e| failed(&e))?;
        probe_when_silent(&stream).map_err(|e| failed(&e))?;
        close_when_unacknowledged(&stream, SILENCE_MAX).map_err(|e| failed(&e))?;
        if !is_for_upgrade {
            // After an ordinary close the system retransmits an abandoned write for seconds, so it could overwrite later ones.
            sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).map_err(|e| failed(&e))?;
        }
        if !self.address.is_encrypted() {
            return speak(stream).await.map_err(|e| failed(&e));
        }
        let name = tls::name_of(self.address.host()).map_err(|e| failed(&e))?;
        let connector = TlsConnector::from(tls::config().map_err(|e| failed(&e))?);
        let stream = timeout(CONNECT_DEADLINE, connector.connect(name, stream)).await;
        let stream = stream.map_err(|_| failed(&"no answer"))?.map_err(|e| {
            // rustls reports its errors with this kind.
            let is_rejection = e.kind() == io::ErrorKind::InvalidData;
            failed(&tls::explained(e)).rejection_if(is_rejection)
        })?;
        speak(stream).await.map_err(|e| failed(&e))
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        // The oldest one is the first.
        if idle.len() > IDLE_MAX || idle.first().is_some_and(|(since, _)| now - *since >= IDLE_FOR) {
            close_unneeded(&mut idle, now);
        }
        // The most recent one, so that surplus connections expire.
        let at = idle.iter().rposition(|(_, connection)| connection.sender.is_ready())?;
        Some(idle.remove(at).1)
    }

    fn keep(&self, connection: Connection, response: Response<Incoming>) -> Response<Incoming> {
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            idle.push((Instant::now(), connection));
        }
        response
    }

    fn lost(&self, error: &hyper::Error) -> Error {
        if let Some(why) = tls::explain(error) {
            return Error::sent(format!("cannot connect to {}: {why}", self.address)).rejection_if(true);
        }
        if error.is_parse() {
            let what = "does not answer in HTTP: is this its port for Redis clients?";
            return Error::sent(format!("{} {what} ({error})", self.address));
        }
        Error::sent(format!("the connection to {} was lost: {error}", self.address))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_connection_of_an_abandoned_request_is_reset() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(Address::new("127.0.0.1", listener.local_addr().unwrap().port()), None);
        let arrived = async {
            let (stream, _) = listener.accept().await.unwrap();
            stream.peek(&mut [0]).await.unwrap();
            stream
        };
        let stream = tokio::select! {
            stream = arrived => stream,
            reply = client.send(Request::put("/").body(full(vec![0; 16 << 20])).unwrap()) => panic!("{reply:?}"),
        };
        let reset = async {
            while stream.take_error().unwrap().is_none() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(SILENCE_MAX, reset).await.expect("a reset");
    }
}
