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
    closed_for: String,
    /// How many more of these requests are lost.
    losses_left: usize,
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
        self.lose_next(usize::MAX, request);
    }

    /// The next `count` requests that begin with this text are lost.
    pub fn lose_next(&self, count: usize, request: &str) {
        *self.0.lock().unwrap() =
            State { closed_for: request.to_owned(), losses_left: count, was_reached: false };
    }

    pub fn wait_until_reached(&self) {
        eventually(|| self.0.lock().unwrap().was_reached);
    }

    pub fn open(&self) {
        self.0.lock().unwrap().losses_left = 0;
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
        let is_lost = state.losses_left > 0 && bytes.starts_with(state.closed_for.as_bytes());
        state.losses_left -= usize::from(is_lost);
        state.was_reached |= is_lost;
        !is_lost
    }
}
