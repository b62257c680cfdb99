//! The sockets on which one port listens: several addresses, and a Unix socket.

use std::{
    fs::{self, Permissions},
    future::poll_fn,
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    os::{
        fd::OwnedFd,
        unix::{
            fs::{FileTypeExt, PermissionsExt},
            net::{UnixListener, UnixStream},
        },
    },
    path::Path,
    task::{Context, Poll},
    time::Duration,
};

use rustix::{
    io::{FdFlags, fcntl_setfd},
    net::{self, AddressFamily, SocketAddrUnix, SocketType, sockopt},
};

/// A backlog of 128 overflows when a pool of clients connects.
const BACKLOG: i32 = 1024;
/// The address of a client of a Unix socket, and of a port that has only such a socket.
const LOCAL: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

#[derive(Debug, Default)]
pub struct Listeners {
    /// Sockets that use TLS if the port has it.
    pub tcp: Vec<TcpListener>,
    /// Sockets that never use TLS, like the Unix socket.
    pub plain: Vec<TcpListener>,
    pub unix: Option<UnixListener>,
    /// How long connections wait in the listen backlog before accepting starts.
    pub delay: Duration,
}

impl From<TcpListener> for Listeners {
    fn from(listener: TcpListener) -> Listeners {
        Listeners { tcp: vec![listener], ..Listeners::default() }
    }
}

/// A connection. A Unix socket connection is held as a `TcpStream` too: reads and writes are the same calls, and
/// [`Stream`](super::stream::Stream) can get no further variant.
pub(super) struct Accepted {
    pub stream: TcpStream,
    pub client: SocketAddr,
    pub is_plain: bool,
}

impl Listeners {
    /// The first address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.first().map_or(Ok(LOCAL), TcpListener::local_addr)
    }

    pub fn try_clone(&self) -> io::Result<Listeners> {
        let [tcp, plain] = [&self.tcp, &self.plain]
            .map(|all| all.iter().map(TcpListener::try_clone).collect::<io::Result<_>>());
        Ok(Listeners {
            tcp: tcp?,
            plain: plain?,
            unix: self.unix.as_ref().map(UnixListener::try_clone).transpose()?,
            delay: self.delay,
        })
    }

    /// Registers the sockets with the current runtime.
    pub(super) async fn start(self) -> io::Result<Accepting> {
        if !self.delay.is_zero() {
            tokio::time::sleep(self.delay).await;
        }
        let mut all = Vec::new();
        for (listeners, is_plain) in [(self.tcp, false), (self.plain, true)] {
            for listener in listeners {
                listener.set_nonblocking(true)?;
                all.push(Registered::Tcp(tokio::net::TcpListener::from_std(listener)?, is_plain));
            }
        }
        if let Some(listener) = self.unix {
            listener.set_nonblocking(true)?;
            all.push(Registered::Unix(tokio::net::UnixListener::from_std(listener)?));
        }
        Ok(Accepting(all))
    }
}

enum Registered {
    Tcp(tokio::net::TcpListener, bool),
    Unix(tokio::net::UnixListener),
}

impl Registered {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<Accepted>> {
        match self {
            Registered::Tcp(listener, is_plain) => listener.poll_accept(cx)?.map(|(stream, client)| {
                if let Err(error) = stream.set_nodelay(true).and_then(|()| keep_alive(&stream)) {
                    tracing::debug!("cannot set the options of a connection: {error}");
                }
                Ok(Accepted { stream: stream.into_std()?, client, is_plain: *is_plain })
            }),
            Registered::Unix(listener) => listener.poll_accept(cx)?.map(|(stream, _)| {
                Ok(Accepted {
                    stream: OwnedFd::from(stream.into_std()?).into(),
                    client: LOCAL,
                    is_plain: true,
                })
            }),
        }
    }
}

pub(super) struct Accepting(Vec<Registered>);

impl Accepting {
    pub(super) async fn accept(&mut self) -> io::Result<Accepted> {
        // A busy socket must not starve the others.
        self.0.rotate_left(1);
        poll_fn(|cx| {
            self.0
                .iter()
                .map(|listener| listener.poll_accept(cx))
                .find(Poll::is_ready)
                .unwrap_or(Poll::Pending)
        })
        .await
    }
}

/// Lets the system end the connection of a machine that has vanished: after five silent minutes and some probes, as in Redis.
fn keep_alive(socket: &tokio::net::TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, Duration::from_secs(300))?;
    Ok(sockopt::set_tcp_keepintvl(socket, Duration::from_secs(10))?)
}

fn socket(family: AddressFamily) -> io::Result<OwnedFd> {
    let socket = net::socket(family, SocketType::STREAM, None)?;
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    Ok(socket)
}

/// Binds an address, which refuses connections until [`listen`]. With `leaves_ipv4`, `::` binds only IPv6.
pub(crate) fn bind(address: SocketAddr, leaves_ipv4: bool) -> io::Result<TcpListener> {
    let socket = socket(if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 })?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if address.is_ipv6() && leaves_ipv4 {
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    net::bind(&socket, &address)?;
    Ok(socket.into())
}

pub(crate) fn listen(socket: TcpListener) -> io::Result<TcpListener> {
    net::listen(&socket, BACKLOG)?;
    Ok(socket)
}

/// Listens on a Unix socket. Replaces a socket that a dead server left, but never a live one or another kind of file.
#[expect(clippy::disallowed_methods, reason = "a socket, and no data")]
pub(crate) fn listen_unix(path: &Path, mode: Option<u32>) -> io::Result<UnixListener> {
    let is_dead =
        || UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    if path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket()) && is_dead() {
        fs::remove_file(path)?;
    }
    let socket = socket(AddressFamily::UNIX)?;
    net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    // Sets the mode before any client can connect.
    mode.into_iter().try_for_each(|mode| fs::set_permissions(path, Permissions::from_mode(mode)))?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}
