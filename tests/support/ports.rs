//! Ports that stay with a test while its nodes stop and start, so that a node never meets the server of another test.

use std::{
    cell::RefCell,
    net::{SocketAddr, TcpListener},
};

use tokio::net::TcpSocket;

use crate::support::wait::wait_for;

/// A port of the loopback address.
pub struct Port {
    pub address: SocketAddr,
    /// Bound, but not listening. Linux then assigns the port to no other socket, yet lets a server listen on it. Other systems
    /// would refuse that server.
    _reservation: Option<TcpSocket>,
}

impl Port {
    /// Reserves this port, or any for 0. Fails the test if another program listens there.
    pub fn reserve(port: u16) -> Port {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket
            .bind(([127, 0, 0, 1], port).into())
            .unwrap_or_else(|e| panic!("the test needs port {port}: {e}"));
        Port {
            address: socket.local_addr().unwrap(),
            _reservation: cfg!(target_os = "linux").then_some(socket),
        }
    }
}

/// Reserves ports until the test's thread ends, for nodes that must know each other's ports before they start.
pub fn free_ports(count: usize) -> Vec<u16> {
    thread_local!(static RESERVED: RefCell<Vec<Port>> = const { RefCell::new(Vec::new()) });
    let ports: Vec<Port> = (0..count).map(|_| Port::reserve(0)).collect();
    let numbers = ports.iter().map(|port| port.address.port()).collect();
    RESERVED.with_borrow_mut(|reserved| reserved.extend(ports));
    numbers
}

/// As [`free_ports`], for one loopback address.
pub fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], free_ports(1)[0]).into()
}

/// The first of `count` consecutive free ports. Other tests skip them while the listener lives.
pub fn consecutive_ports(count: u16) -> (u16, TcpListener) {
    const BLOCK: u16 = 100;
    let listen = |port| TcpListener::bind(("127.0.0.1", port)).ok();
    let claim = |block| {
        listen(block)
            .filter(|_| (1..=count).all(|at| listen(block + at).is_some()))
            .map(|claim| (block + 1, claim))
    };
    (12_000..20_000).step_by(BLOCK.into()).find_map(claim).expect("some ports are free")
}

/// Waits until no other test on this machine holds this port. Unlike a lock file it works across checkouts and users.
pub fn lock(port: u16) -> TcpListener {
    wait_for(&format!("port {port}"), || TcpListener::bind(("127.0.0.1", port)))
}
