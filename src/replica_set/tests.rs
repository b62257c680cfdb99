//! Links over real sockets, through the HTTP port of a node.

#[cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
mod simulation;

use std::{
    io,
    net::{SocketAddr, TcpListener},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use emberkeep_client::internal::{Address, Connection, PeerKey};
use tokio::{
    io::{AsyncRead, ReadBuf},
    task::JoinSet,
};

use super::transport::{
    link::{
        Link,
        LinkError::{Lost, NotSent, Refused},
        route_to,
    },
    links::{Lane, Network, Sockets},
    message,
    message::{BODY_LEN_MAX, PROTOCOL},
    peer_server::{Answer, Answering, Members, Respond},
};
use crate::{
    http,
    net::{
        budget::Budget,
        port::Port,
        tls::{Files, Tls},
    },
    node::Node,
    settings::HttpSettings,
};

/// Longer than anything here takes on a slow machine.
const PATIENCE: Duration = Duration::from_secs(60);
const ADMIN_KEY: &str = "0123456789abcdef0123456789abcdef";
/// The id of the member.
const ID: u64 = 7;
const ECHO: u8 = 0;
const FAIL: u8 = 1;
/// Never answers.
const NEVER: u8 = 2;
/// Echoes after a while.
const LATER: u8 = 3;

/// Answers as the kind of the request demands, and records the short requests.
#[derive(Default)]
struct Member(Mutex<Vec<Bytes>>);

impl Answer for Member {
    fn id(&self) -> u64 {
        ID
    }
}

impl Respond for Member {
    fn answer(&self, kind: u8, request: Bytes) -> Answering<'_> {
        if request.len() < 100 {
            self.0.lock().unwrap().push(request.clone());
        }
        Box::pin(async move {
            match kind {
                ECHO => {}
                LATER => tokio::time::sleep(Duration::from_millis(200)).await,
                NEVER => std::future::pending().await,
                _ => return Err("it is the wrong kind".to_owned()),
            }
            Ok(request.into())
        })
    }
}

/// A node that may be a member.
struct Server {
    port: Port,
    members: Option<Arc<Members>>,
}

impl Server {
    fn start(member: Option<Arc<Member>>, key: Option<&str>) -> Server {
        Server::on(([127, 0, 0, 1], 0).into(), member, key, None)
    }

    fn on(at: SocketAddr, member: Option<Arc<Member>>, key: Option<&str>, tls: Option<Arc<Tls>>) -> Server {
        let members = member.map(|member| Arc::new(Members::start(member).unwrap()));
        let (node, requests) = (Arc::new(Node::simulated()), Arc::new(Budget::new(1 << 20)));
        // Without a peer key, a node accepts links only if it asks no client for a key.
        node.access().protect(Some(ADMIN_KEY), key.is_none());
        let settings = HttpSettings { threads: 1, ..HttpSettings::default() };
        let listener = TcpListener::bind(at).unwrap();
        let port = http::serve(
            listener.into(),
            node,
            requests,
            settings,
            key.map(peer_key),
            tls,
            http::Others {
                set: members.clone().map(super::OwnSet::answering).unwrap_or_default().into(),
                ..Default::default()
            },
        )
        .unwrap();
        Server { port, members }
    }

    fn address(&self) -> Address {
        Address::new("localhost", self.port.address().port())
    }

    fn link(&self, key: Option<&str>) -> Link {
        Link::new(self.address(), route_to(ID), key.map(peer_key))
    }

    fn connect(&self) -> Connection {
        Connection::open(self.port.address(), PATIENCE).unwrap()
    }

    fn stop(self) {
        drop(self.port.stop());
        drop(self.members);
    }
}

fn peer_key(text: &str) -> PeerKey {
    PeerKey::new(text.as_bytes()).unwrap()
}

fn upgrade(connection: &mut Connection) {
    let head = format!(
        "GET /v1/set/link?to={ID} HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: {PROTOCOL}\r\nemberkeep-format: 4"
    );
    connection.send(format!("{head}\r\n\r\n").as_bytes()).unwrap();
    while !connection.received().ends_with(b"\r\n\r\n") {
        connection.receive().unwrap();
    }
    assert!(connection.received().starts_with(b"HTTP/1.1 101 "), "{}", connection.received().escape_ascii());
    connection.take(connection.received().len());
}

#[tokio::test]
async fn a_member_answers_short_and_long_requests() {
    let server = Server::start(Some(Arc::default()), None);
    let link = server.link(None);
    // Its length divides no buffer, so a part in the wrong place is noticed.
    let pattern: Vec<u8> = (0..251).collect();
    for repeated in [0, 1, 400, 270_000] {
        let request = pattern.repeat(repeated);
        let answer = link.call(ECHO, request.clone(), PATIENCE).await.unwrap();
        assert!(answer == request, "len={}", request.len());
    }
    let refused = link.call(FAIL, vec![], PATIENCE).await;
    assert_eq!(refused, Err(Refused("it is the wrong kind".to_owned())));
    assert!(matches!(link.call(ECHO, vec![0; BODY_LEN_MAX + 1], PATIENCE).await, Err(NotSent(_))));
    server.stop();
}

#[tokio::test]
async fn overlapping_calls_get_their_own_answers_and_are_handled_in_order() {
    let member = Arc::<Member>::default();
    let server = Server::start(Some(member.clone()), None);
    let (link, mut calls) = (server.link(None), JoinSet::new());
    let requests: Vec<_> = (0..1000).map(|n: u32| n.to_le_bytes().to_vec()).collect();
    for request in requests.clone() {
        let link = link.clone();
        calls.spawn(async move { link.call(ECHO, request.clone(), PATIENCE).await.unwrap() == request });
    }
    assert!(calls.join_all().await.into_iter().all(|is_own| is_own));
    assert!(*member.0.lock().unwrap() == requests);
    server.stop();
}

#[tokio::test]
async fn a_caller_that_stops_waiting_does_not_disturb_the_others() {
    let server = Server::start(Some(Arc::default()), None);
    let link = server.link(None);
    let (first, given_up, last) = tokio::join!(
        link.call(LATER, b"1".to_vec(), PATIENCE),
        link.call(LATER, vec![2; 1 << 20], Duration::from_millis(100)),
        link.call(ECHO, b"3".to_vec(), PATIENCE),
    );
    assert_eq!((first, last), (Ok(b"1"[..].into()), Ok(b"3"[..].into())));
    assert!(matches!(given_up, Err(Lost(_) | NotSent(_))), "{given_up:?}");
    server.stop();
}

#[tokio::test]
async fn calls_fail_when_the_member_goes_away_and_work_when_it_is_back() {
    let server = Server::start(Some(Arc::default()), None);
    let (link, at) = (server.link(None), server.port.address());
    link.call(ECHO, vec![], PATIENCE).await.unwrap();
    let calls: Vec<_> = (0..3)
        .map(|_| {
            let link = link.clone();
            tokio::spawn(async move { link.call(NEVER, vec![], PATIENCE).await })
        })
        .collect();
    tokio::time::sleep(Duration::from_millis(100)).await;
    server.stop();
    for call in calls {
        let lost = call.await.unwrap();
        assert!(matches!(lost, Err(Lost(_))), "{lost:?}");
    }
    let unsent = link.call(ECHO, vec![], PATIENCE).await;
    assert!(matches!(&unsent, Err(NotSent(why)) if why.contains("cannot connect")), "{unsent:?}");

    let server = Server::on(at, Some(Arc::default()), None, None);
    assert_eq!(link.call(ECHO, b"again".to_vec(), PATIENCE).await, Ok(b"again"[..].into()));
    server.stop();
}

#[tokio::test]
async fn only_nodes_with_the_peer_key_get_a_link() {
    let right = "0123456789abcdef";
    let server = Server::start(Some(Arc::default()), Some(right));
    assert!(server.link(Some(right)).call(ECHO, vec![], PATIENCE).await.is_ok());
    for key in [None, Some("fedcba9876543210")] {
        let refused = server.link(key).call(ECHO, vec![], PATIENCE).await;
        assert!(matches!(&refused, Err(NotSent(why)) if why.contains("--peer-key-file")), "{refused:?}");
    }
    // The link would outlive an admin key that is revoked.
    let admin = format!("Bearer {ADMIN_KEY}");
    let refused =
        server.connect().request("GET", "/v1/set/link?to=7", &[("authorization", &admin)], b"").unwrap();
    assert!(refused.status == 401 && refused.body.escape_ascii().to_string().contains("is not enough"));
    server.stop();

    // A node that does not ask for the key could be anyone.
    let server = Server::start(Some(Arc::default()), None);
    let refused = server.link(Some(right)).call(ECHO, vec![], PATIENCE).await;
    assert!(
        matches!(&refused, Err(NotSent(why)) if why.contains("does not ask for the peer key")),
        "{refused:?}"
    );
    // A proxy on this machine forwards requests of other machines.
    let proxied = server.connect().request("GET", "/v1/set/link?to=7", &[("via", "1.1 proxy")], b"").unwrap();
    assert_eq!(proxied.status, 401);
    server.stop();
}

#[tokio::test]
async fn a_request_without_upgrade_and_one_to_a_node_that_is_no_member_are_refused() {
    let server = Server::start(Some(Arc::default()), None);
    assert_eq!(server.connect().request("GET", "/v1/set/link?to=7", &[], b"").unwrap().status, 400);
    server.stop();
    let server = Server::start(None, None);
    let refused = server.link(None).call(ECHO, vec![], PATIENCE).await;
    let what = "this node is not a member of a replica set";
    assert!(matches!(&refused, Err(NotSent(why)) if why.contains(what)), "{refused:?}");
    server.stop();
}

/// A node with an emptied disk received the messages to its old id, and counted as that member.
#[tokio::test]
async fn a_link_to_another_member_at_this_address_is_refused() {
    let server = Server::start(Some(Arc::default()), None);
    let refused = Link::new(server.address(), route_to(ID + 1), None).call(ECHO, vec![], PATIENCE).await;
    assert!(matches!(&refused, Err(NotSent(why)) if why.contains("another node")), "{refused:?}");
    server.stop();
}

#[tokio::test]
async fn a_reset_of_a_member_ends_its_calls_on_all_lanes_and_no_others() {
    let (server, sockets) = (Server::start(Some(Arc::default()), None), Sockets::new(None));
    let at = server.address().to_string();
    let call = |lane, kind| tokio::spawn(sockets.call((ID, &at), lane, kind, vec![].into(), PATIENCE));
    let (waiting, answered) =
        ([call(Lane::Signals, NEVER), call(Lane::Entries, NEVER)], call(Lane::Reports, LATER));
    tokio::task::yield_now().await;
    sockets.reset_all(ID + 1);
    answered.await.unwrap().unwrap();
    sockets.reset_all(ID);
    for call in waiting {
        let why = call.await.unwrap().unwrap_err().to_string();
        assert!(why.contains("was stuck"), "{why}");
    }
    server.stop();
}

/// Clients keep the threads of the port busy. With TLS, connections of members stayed with those threads.
#[test]
fn a_connection_needs_no_thread_of_the_port_that_accepted_it() {
    let dir = tempfile::tempdir().unwrap();
    let files = Files { cert: dir.path().join("cert.pem"), key: dir.path().join("key.pem"), client_ca: None };
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    for (path, pem) in [(&files.cert, own.cert.pem()), (&files.key, own.signing_key.serialize_pem())] {
        #[expect(clippy::disallowed_methods, reason = "files of the operator")]
        std::fs::write(path, pem).unwrap();
    }
    for tls in [None, Some(Tls::load(files).unwrap())] {
        let is_encrypted = tls.is_some();
        let Server { port, members } =
            Server::on(([127, 0, 0, 1], 0).into(), Some(Arc::default()), None, tls);
        let mut connection = match is_encrypted {
            true => Connection::to_own_machine(port.address().port(), PATIENCE).unwrap(),
            false => Connection::open(port.address(), PATIENCE).unwrap(),
        };
        upgrade(&mut connection);
        let message = b"\x02\0\0\0\0\x07\0\0\0\0\0\0\0hi";
        for port in [None, Some(port)] {
            port.map(Port::stop);
            connection.send(message).unwrap();
            while connection.received().len() < message.len() {
                connection.receive().unwrap();
            }
            assert_eq!(connection.received(), message, "is_encrypted={is_encrypted}");
            connection.take(message.len());
        }
        drop(members);
    }
}

#[tokio::test]
async fn a_member_closes_a_connection_that_announces_too_much() {
    let server = Server::start(Some(Arc::default()), None);
    let mut connection = server.connect();
    upgrade(&mut connection);
    connection.send(&[0xff; 13]).unwrap();
    assert_eq!(connection.receive().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    assert!(server.link(None).call(ECHO, vec![], PATIENCE).await.is_ok());
    server.stop();
}

/// Sends the head of a body of 1 GiB, and then little of it. Records the largest buffer that it was offered.
#[derive(Default)]
struct Liar {
    sent: usize,
    room_max: usize,
}

impl AsyncRead for Liar {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.sent {
            0 => buf.put_slice(&[0, 0, 0, 0x40, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
            1..100_000 => {
                self.room_max = self.room_max.max(buf.remaining());
                buf.put_slice(&vec![0; buf.remaining().min(1000)]);
            }
            _ => {}
        }
        self.sent += buf.filled().len();
        Poll::Ready(Ok(()))
    }
}

#[tokio::test]
async fn a_length_alone_takes_no_memory() {
    let mut liar = Liar::default();
    assert_eq!(
        message::receive(&mut liar, None, drop).await.unwrap_err().kind(),
        io::ErrorKind::UnexpectedEof
    );
    assert!(liar.sent >= 100_000 && liar.room_max <= 100_000, "{}", liar.room_max);
}
