//! One memory budget for all clients that do not read their replies. Beyond it, the one that holds the most is disconnected.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use super::client::Client;

#[derive(Debug)]
pub struct Unread {
    bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    by_client: HashMap<u64, (Arc<Client>, usize)>,
    bytes: usize,
}

impl Unread {
    pub fn new(bytes_max: usize) -> Unread {
        Unread { bytes_max, state: Mutex::default() }
    }

    /// The bytes that all clients hold.
    pub fn bytes(&self) -> usize {
        self.state.lock().expect("nothing panics under this lock").bytes
    }

    /// Sets the bytes that a client holds. That may disconnect it, or others.
    pub fn set(&self, client: &Arc<Client>, bytes: usize) {
        let state = &mut *self.state.lock().expect("nothing panics under this lock");
        state.bytes -= state.by_client.remove(&client.id).map_or(0, |(_, before)| before);
        if bytes > 0 && !client.is_killed() {
            state.by_client.insert(client.id, (client.clone(), bytes));
            state.bytes += bytes;
        }
        while state.bytes > self.bytes_max {
            let largest =
                state.by_client.values().max_by_key(|(client, bytes)| (!client.about().no_evict, *bytes));
            let (victim, bytes) = largest.cloned().expect("somebody holds these bytes");
            state.by_client.remove(&victim.id);
            state.bytes -= bytes;
            victim.kill();
            let client_name = victim.about().name.clone();
            tracing::warn!(
                client = %victim.peer,
                client_name,
                bytes,
                max = self.bytes_max,
                "a client was disconnected: unread replies exceed --max-unread, and it holds the most"
            );
        }
    }
}
