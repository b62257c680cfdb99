//! Partitions on the loopback interface, without root: nodes reach each other through relays, and clients reach them directly.
//!
//! A cut holds bytes back, and delivers them when it ends, as TCP does. A relay asks Linux which node has opened a connection.

#![cfg(target_os = "linux")]

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Condvar, Mutex, OnceLock},
    thread,
};

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink::SOCK_DIAG, socket_with};

use super::{Endpoint, Node};

/// The connections of a node that stall.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Cut {
    /// The connections that other nodes open. A follower gets no log, but still reaches its primary.
    Incoming,
    /// The connections that the node opens. A plain replica gets no log.
    Outgoing,
    Both,
}

/// One relay for each node. At most one node is cut off at a time.
#[derive(Default)]
pub struct Relays {
    /// The address of each relay, by that of its node.
    addresses: BTreeMap<SocketAddr, SocketAddr>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// The current cut, with the address and the process id of its node.
    cut: Mutex<Option<(Cut, SocketAddr, u32)>>,
    changed: Condvar,
    closed: OnceLock<()>,
}

impl Relays {
    /// Puts the planned nodes of one set, or a single node, behind relays.
    pub fn add(&mut self, set: &mut [Node]) {
        for node in set.iter_mut() {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            self.addresses.insert(node.http, listener.local_addr().unwrap());
            node.site.flags.push(format!("--advertise={}", self.url(node)));
            let (shared, target) = (self.shared.clone(), node.http);
            thread::spawn(move || {
                for client in listener.incoming().flatten().take_while(|_| shared.closed.get().is_none()) {
                    let shared = shared.clone();
                    thread::spawn(move || shared.relay(&client, target).ok());
                }
            });
        }
        if set.len() > 1 {
            let peers = Vec::from_iter(set.iter().map(|node| self.url(node)));
            set.iter_mut().for_each(|node| node.peers = peers.clone());
        }
    }

    /// The URL at which other nodes reach this one.
    pub fn url(&self, node: &Node) -> String {
        Endpoint { http: self.addresses[&node.http], ..node.at }.url()
    }

    /// Cuts a node off. One that does not run is spawned, and is cut off from its first byte.
    pub fn cut(&self, node: &mut Node, cut: Cut) {
        let mut current = self.shared.cut.lock().unwrap();
        if !node.is_running() {
            node.spawn();
        }
        *current = Some((cut, node.http, node.process().id()));
    }

    /// Ends the cut.
    pub fn reconnect(&self) {
        *self.shared.cut.lock().unwrap() = None;
        self.shared.changed.notify_all();
    }
}

impl Drop for Relays {
    fn drop(&mut self) {
        self.shared.closed.get_or_init(|| ());
        self.reconnect();
        // A connection wakes the thread that accepts.
        self.addresses.values().for_each(|relay| drop(TcpStream::connect(relay)));
    }
}

impl Shared {
    fn relay(&self, client: &TcpStream, target: SocketAddr) -> io::Result<()> {
        let node = TcpStream::connect(target)?;
        let inode = peer_inode(client).inspect_err(|e| println!("a relay drops a connection: {e}"))?;
        let openers = Mutex::new(BTreeMap::new());
        let is_from = |id| *openers.lock().unwrap().entry(id).or_insert_with(|| has_socket(id, inode));
        let stalls = |(cut, address, id)| {
            cut != Cut::Outgoing && address == target || cut != Cut::Incoming && is_from(id)
        };
        let copy = |mut from: &TcpStream, mut to: &TcpStream| {
            to.set_nodelay(true)?;
            let mut buffer = [0; 16 << 10];
            loop {
                let len = from.read(&mut buffer).unwrap_or(0);
                let seen = *self.cut.lock().unwrap();
                if seen.is_some_and(stalls) {
                    drop(self.changed.wait_while(self.cut.lock().unwrap(), |cut| cut.is_some()));
                }
                if len == 0 || to.write_all(&buffer[..len]).is_err() {
                    return to.shutdown(Shutdown::Both);
                }
            }
        };
        thread::scope(|scope| {
            scope.spawn(|| copy(&node, client));
            copy(client, &node)
        })
    }
}

/// The inode of the socket at the other end, by `sock_diag(7)`. Reading `/proc/net/tcp` is too slow beside other tests.
fn peer_inode(stream: &TcpStream) -> io::Result<u32> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPV4_TCP: [u8; 4] = [2, 6, 0, 0];
    const LOOPBACK: [u8; 16] = (0x7f00_0001_u128 << 96).to_be_bytes();
    const INODE_AT: usize = 84;
    let ports = [stream.peer_addr()?, stream.local_addr()?].map(|end| end.port().to_be_bytes()).concat();
    // `nlmsghdr`, and `inet_diag_req_v2` for any state, interface and cookie.
    let head = [
        &72_u32.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
    ];
    let body = [&IPV4_TCP[..], &[0xff; 4], &ports, &LOOPBACK, &LOOPBACK, &[0; 4], &[0xff; 8]];
    let kernel =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(SOCK_DIAG))?;
    let (mut kernel, mut reply) = (fs::File::from(kernel), [0; INODE_AT + 4]);
    kernel.write_all(&[head.concat(), body.concat()].concat())?;
    if kernel.read(&mut reply)? < reply.len() || reply[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return Err(io::Error::other("sock_diag does not know the socket"));
    }
    Ok(u32::from_ne_bytes(*reply.last_chunk().unwrap()))
}

fn has_socket(process: u32, inode: u32) -> bool {
    let (socket, files) = (format!("socket:[{inode}]"), fs::read_dir(format!("/proc/{process}/fd")));
    let mut links = files.into_iter().flatten().flatten().flat_map(|file| fs::read_link(file.path()));
    links.any(|link| link.as_os_str() == &*socket)
}
