//! Tunnels: connections between nodes that each carry the bytes of one Redis client.
//!
//! A tunnel is `GET /v1/tunnel`, upgraded. The query names the client, so the proof of the peer key covers its address.
//!
//! Not here: when a tunnel opens and closes (`resp::conn::primary_port`).

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use emberkeep_client::internal::{Address, Client, PeerKey, close_when_unacknowledged};
use http_body_util::{BodyExt, Limited};
use hyper::{Request, Response, StatusCode, body::Incoming, header, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use rustix::net::sockopt;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::client::TlsStream;

use super::stream::Stream;

pub(crate) const PROTOCOL: &str = "emberkeep-tunnel/1";
/// The last byte of a tunnel whose client has closed. It tells that from the stop or the death of the relaying node, and cannot
/// complete a request.
pub(crate) const GOODBYE: u8 = b' ';
/// The header with which a primary asks for [`GOODBYE`]. Earlier releases would take the byte for a request.
pub(crate) const GOODBYE_HEADER: &str = "emberkeep-goodbye";
/// The tunnels that a node opens at a time. Each needs one more connection meanwhile, for the challenge.
pub(crate) const OPENING_MAX: usize = 32;
const REFUSAL_LEN_MAX: usize = 4 << 10;

/// Where a tunnel comes from.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    pub client: SocketAddr,
    /// The id of the member that relays the client. `None` for a plain replica.
    pub member: Option<u64>,
}

/// Hands a tunnel that the HTTP port has accepted to the Redis port.
pub(crate) type Acceptor = Box<dyn Fn(Stream, Origin) + Send + Sync>;

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

/// An open tunnel, at the node that relays its client.
pub(crate) struct Tunnel {
    pub stream: Box<dyn Duplex>,
    /// Bytes for the client that have arrived together with the upgrade.
    pub received: Bytes,
    pub wants_goodbye: bool,
}

/// Why no tunnel was opened.
#[derive(Debug)]
pub(crate) enum NotOpened {
    /// The node does not answer, or is not the primary at the moment.
    Unavailable(String),
    /// The settings or the data of the two nodes do not fit.
    Refused(String),
}

impl Tunnel {
    /// Opens a tunnel to the primary of this data set. The caller sets the deadline.
    pub(crate) async fn open(
        primary: &Address,
        key: Option<PeerKey>,
        data_set: &str,
        Origin { client, member }: Origin,
    ) -> Result<Tunnel, NotOpened> {
        let mut target = format!("/v1/tunnel?of={data_set}&ip={}&port={}", client.ip(), client.port());
        target.extend(member.map(|id| format!("&member={id}")));
        let request =
            Request::get(target).header(header::UPGRADE, PROTOCOL).header(header::CONNECTION, "upgrade");
        let peer = Client::new(primary.clone(), key);
        let response = match peer.send_as_peer(request.body(()).expect("the target is valid")).await {
            Ok(response) if response.status() == StatusCode::SWITCHING_PROTOCOLS => response,
            Ok(response) => return Err(refusal(response).await),
            Err(error) if error.is_rejection() => return Err(NotOpened::Refused(error.to_string())),
            Err(error) => return Err(NotOpened::Unavailable(error.to_string())),
        };
        let wants_goodbye = response.headers().contains_key(GOODBYE_HEADER);
        let upgraded =
            hyper::upgrade::on(response).await.map_err(|e| NotOpened::Unavailable(e.to_string()))?;
        Ok(Tunnel::of(upgraded, wants_goodbye))
    }

    fn of(upgraded: Upgraded, wants_goodbye: bool) -> Tunnel {
        match upgraded.downcast::<TokioIo<TcpStream>>() {
            Ok(plain) => {
                prepare(plain.io.inner());
                Tunnel { stream: Box::new(plain.io.into_inner()), received: plain.read_buf, wants_goodbye }
            }
            Err(other) => {
                let tls =
                    other.downcast::<TokioIo<TlsStream<TcpStream>>>().expect("a client uses TCP or TLS");
                prepare(tls.io.inner().get_ref().0);
                Tunnel { stream: Box::new(tls.io.into_inner()), received: tls.read_buf, wants_goodbye }
            }
        }
    }
}

fn prepare(socket: &TcpStream) {
    allow_backpressure(socket);
    // After an ordinary close the system retransmits an abandoned write, which could overwrite later ones when a partition heals.
    if let Err(error) = sockopt::set_socket_linger(socket, Some(Duration::ZERO)) {
        tracing::debug!("cannot set SO_LINGER: {error}");
    }
}

/// Removes the TCP timeout of HTTP connections. It would also end a tunnel whose other end only reads nothing for a while, as
/// during `CLIENT PAUSE`.
pub(crate) fn allow_backpressure(socket: &TcpStream) {
    if let Err(error) = close_when_unacknowledged(socket, Duration::ZERO) {
        tracing::debug!("cannot reset TCP_USER_TIMEOUT: {error}");
    }
}

async fn refusal(response: Response<Incoming>) -> NotOpened {
    let status = response.status();
    let body = Limited::new(response.into_body(), REFUSAL_LEN_MAX).collect().await.unwrap_or_default();
    let problem: serde_json::Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
    let why =
        problem["detail"].as_str().map_or_else(|| format!("it answers with status {status}"), str::to_owned);
    let may_pass = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
    if may_pass { NotOpened::Unavailable(why) } else { NotOpened::Refused(why) }
}
