//! Clients that write in the background, and record each answer. Each key is written once, so no later write can hide a loss.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use super::{
    Book, Load,
    book::noise,
    endpoint::{Header, Http, key_target},
};

/// Keeps the number of keys small enough to read all of them from every node.
pub const PAUSE: Duration = Duration::from_millis(20);

pub struct Writer {
    /// Records the latency of each acknowledged write.
    pub load: Load<Duration>,
    book: Arc<Mutex<Book>>,
}

/// The value that a writer gives this key.
pub fn value_of(key: &[u8], len: usize) -> Vec<u8> {
    noise(crc32fast::hash(key).into(), len)
}

impl Writer {
    /// Starts a thread for each client. The keys begin with `prefix`, and the values do not compress.
    pub fn start(
        prefix: &str,
        clients: impl IntoIterator<Item = Http>,
        headers: &'static [Header],
        value_len: usize,
    ) -> Writer {
        let mut writer = Writer { load: Load::new(PAUSE), book: Arc::default() };
        for mut client in clients {
            let (book, prefix) = (writer.book.clone(), prefix.to_owned());
            writer.load.spawn(move |thread, attempt| {
                let key = format!("{prefix}-{thread}-{attempt}");
                let (value, begun) = (value_of(key.as_bytes(), value_len), Instant::now());
                let (reply, took) = (client.ask("PUT", &key_target(&key), headers, &value), begun.elapsed());
                book.lock().unwrap().record(&key, Some(&value), &reply).then_some(took)
            });
        }
        writer
    }

    /// The answers so far. While the caller holds them, each client stops after its current write.
    pub fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock().unwrap()
    }

    /// Stops the clients, and returns all answers. At least one must be an acknowledgement.
    #[track_caller]
    pub fn finish(mut self) -> Book {
        self.load.finish();
        let book = std::mem::take(&mut *self.book());
        assert!(!book.acknowledged.is_empty(), "no write was acknowledged");
        book
    }
}
