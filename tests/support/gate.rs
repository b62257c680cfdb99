//! Loses chosen requests, by a proxy in front of a node.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use super::{Endpoint, Node, wait::eventually};

#[derive(Clone, Default)]
pub struct Gate(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    closed_for: Option<String>,
    was_reached: bool,
}

impl Gate {
    /// Returns the URL of a new proxy for this node.
    pub fn before(&self, node: &Node) -> String {
        let (listener, gate, target) = (TcpListener::bind("127.0.0.1:0").unwrap(), self.clone(), node.http);
        let url = Endpoint { http: listener.local_addr().unwrap(), ..node.at }.url();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(node) = TcpStream::connect(target) else { continue };
                for (from, to) in [(client.try_clone().unwrap(), node.try_clone().unwrap()), (node, client)] {
                    let gate = gate.clone();
                    thread::spawn(move || (gate.relay(&from, &to), to.shutdown(Shutdown::Both)));
                }
            }
        });
        url
    }

    /// From now on, requests that begin with this text are lost.
    pub fn close_for(&self, request: &str) {
        *self.0.lock().unwrap() = State { closed_for: Some(request.to_owned()), was_reached: false };
    }

    pub fn wait_until_reached(&self) {
        eventually(|| self.0.lock().unwrap().was_reached);
    }

    pub fn open(&self) {
        self.0.lock().unwrap().closed_for = None;
    }

    fn relay(&self, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        to.set_nodelay(true)?;
        let mut buffer = vec![0; 64 << 10];
        while let len @ 1.. = from.read(&mut buffer)? {
            if self.admits(&buffer[..len]) {
                to.write_all(&buffer[..len])?;
            }
        }
        Ok(())
    }

    fn admits(&self, bytes: &[u8]) -> bool {
        let mut state = self.0.lock().unwrap();
        let is_lost = state.closed_for.as_ref().is_some_and(|request| bytes.starts_with(request.as_bytes()));
        state.was_reached |= is_lost;
        !is_lost
    }
}
