//! One memory budget for all clients that do not read their replies, on all ports. Beyond it, the client that holds the most is
//! disconnected.

use std::{collections::HashMap, fmt, net::SocketAddr, sync::Arc};

use crate::sync::Mutex;

/// The default of `--max-unread`.
pub(crate) const UNREAD_MAX: usize = 512 << 20;

/// A connection with unread replies.
pub(crate) trait SlowReader: fmt::Debug + Send + Sync {
    /// The client's address, and the name that it has given itself.
    fn identity(&self) -> (SocketAddr, String);
    /// Whether all others are disconnected first.
    fn is_spared(&self) -> bool {
        false
    }
    fn disconnect(&self);
}

#[derive(Debug, Default)]
pub(crate) struct Unread(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The readers and their unread bytes, by their addresses in memory.
    readers: HashMap<usize, (Arc<dyn SlowReader>, usize)>,
    bytes: usize,
    bytes_max: Option<usize>,
}

impl Unread {
    pub(crate) fn set_max(&self, bytes: usize) {
        self.0.lock().bytes_max = Some(bytes);
    }

    /// The bytes that all clients hold.
    pub(crate) fn bytes(&self) -> usize {
        self.0.lock().bytes
    }

    /// Sets the bytes that a client holds. That may disconnect it, or others.
    pub(crate) fn set(&self, reader: Arc<dyn SlowReader>, bytes: usize) {
        let (state, id) = (&mut *self.0.lock(), Arc::as_ptr(&reader).addr());
        state.bytes -= state.readers.remove(&id).map_or(0, |(_, before)| before);
        if bytes > 0 {
            state.readers.insert(id, (reader, bytes));
            state.bytes += bytes;
        }
        let max = state.bytes_max.unwrap_or(UNREAD_MAX);
        while state.bytes > max {
            let largest = state
                .readers
                .iter()
                .max_by_key(|(_, (reader, bytes))| (!reader.is_spared(), *bytes))
                .map(|(id, _)| *id);
            let (victim, bytes) = largest
                .and_then(|id| state.readers.remove(&id))
                .expect("the sum counts only registered readers");
            state.bytes -= bytes;
            victim.disconnect();
            let (client, client_name) = victim.identity();
            tracing::warn!(%client, client_name, bytes, max, "a client was disconnected: unread replies exceed --max-unread, and it holds the most");
        }
    }
}
