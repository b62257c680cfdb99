//! A Redis port in this process, over an engine in memory.

use std::{
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use emberkeep::internal::{
    net::budget::Budget,
    node::{Node, Opening},
    resp,
    settings::Config,
};
use emberkeep_client::internal::Connection;
use emberkeep_storage::{Components, Fsync, Settings, internal::sim::disk::SimDisk};

/// The timeout for a reply.
const PATIENCE: Duration = Duration::from_secs(20);

/// Starts a server on a free loopback port, and returns its address.
pub fn serve() -> SocketAddr {
    listen(settings(Fsync::Off), components())
}

fn settings(fsync: Fsync) -> Settings {
    Settings { fsync, max_bytes: Some(64 << 20), ..Settings::new("/memory") }
}

fn components() -> Components {
    let disk = SimDisk::new();
    disk.stop_recording();
    Components { vfs: Arc::new(disk), ..Components::os().expect("a seed") }
}

fn listen(settings: Settings, components: Components) -> SocketAddr {
    let node = Arc::new(
        Node::open(settings, components, Opening::Primary, Default::default()).expect("the directory opens"),
    );
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    // The server runs until the process ends.
    let requests = Arc::new(Budget::new(512 << 20));
    std::mem::forget(
        resp::serve(listener.into(), node, requests, Config::default(), Default::default())
            .expect("threads can be started"),
    );
    address
}

/// Opens a connection whose reads fail if the server hangs.
pub fn connect(address: SocketAddr) -> Connection {
    Connection::open(address, PATIENCE).expect("it takes connections")
}
