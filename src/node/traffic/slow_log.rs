//! The last slow commands, for `SLOWLOG`, and the last slow requests over HTTP.
//!
//! Entries are also written to the log of the server, without their keys and values, and at most one per second.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering},
    time::Duration,
};

use crate::sync::Mutex;

const ARGS_MAX: usize = 32;
const ARG_LEN_MAX: usize = 128;
/// With a threshold of at least this, short commands of a pipeline may be timed together.
const TOGETHER_FROM_MICROS: i64 = 1000;

/// The last slow commands, in memory.
#[derive(Debug)]
pub struct SlowLog {
    entries: Mutex<VecDeque<Slow>>,
    next_id: AtomicU64,
    /// The threshold for slow commands in microseconds. Negative: off.
    pub from_micros: AtomicI64,
    /// The maximum number of entries.
    pub len_max: AtomicUsize,
    /// When the last entry was written to the log of the server, in seconds since 1970.
    logged_at: AtomicU64,
    /// The number of slow commands since then.
    unlogged: AtomicU64,
}

impl Default for SlowLog {
    fn default() -> Self {
        SlowLog {
            entries: Mutex::default(),
            next_id: AtomicU64::new(0),
            from_micros: AtomicI64::new(10_000),
            len_max: AtomicUsize::new(128),
            logged_at: AtomicU64::new(0),
            unlogged: AtomicU64::new(0),
        }
    }
}

/// A slow command.
#[derive(Clone, Debug)]
pub struct Slow {
    /// Counts all slow commands since the start.
    pub id: u64,
    /// Seconds since 1970.
    pub at_secs: u64,
    /// The run time in microseconds.
    pub micros: u64,
    /// Long arguments and long lists of them are shortened.
    pub args: Vec<Vec<u8>>,
    /// The address of the client.
    pub client: String,
    /// The name that the client has given itself; may be empty.
    pub name: String,
}

impl SlowLog {
    /// Whether this run time reaches the threshold.
    pub fn is_slow(&self, took: Duration) -> bool {
        let from = self.from_micros.load(Ordering::Relaxed);
        from >= 0 && took.as_micros() >= from as u128
    }

    /// Whether the threshold is so low that even short commands must be timed one by one.
    pub fn times_each(&self) -> bool {
        (0..TOGETHER_FROM_MICROS).contains(&self.from_micros.load(Ordering::Relaxed))
    }

    /// Adds a command by its words, without secrets.
    pub fn add<'w>(
        &self,
        at_secs: u64,
        took: Duration,
        words: impl ExactSizeIterator<Item = &'w [u8]>,
        client: String,
        name: String,
    ) {
        self.add_measured(at_secs, took.as_micros() as u64, words, client, name);
    }

    /// A log of large commands: its threshold and its entries have bytes in the place of microseconds.
    pub(crate) fn of_large() -> SlowLog {
        SlowLog { from_micros: AtomicI64::new(1 << 20), ..SlowLog::default() }
    }

    #[inline]
    pub(crate) fn is_large(&self, bytes: usize) -> bool {
        bytes as u64 >= self.from_micros.load(Ordering::Relaxed).cast_unsigned()
    }

    pub(crate) fn add_measured<'w>(
        &self,
        at_secs: u64,
        micros: u64,
        words: impl ExactSizeIterator<Item = &'w [u8]>,
        client: String,
        name: String,
    ) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let slow = Slow { id, at_secs, micros, args: cut(words), client, name };
        let mut entries = self.entries.lock();
        entries.push_front(slow);
        entries.truncate(self.len_max.load(Ordering::Relaxed));
    }

    /// Writes a command to the log of the server, unless there was one in this second.
    pub fn log(&self, at_secs: u64, took: Duration, command: &str, client: SocketAddr, client_name: &str) {
        if self.logged_at.swap(at_secs, Ordering::Relaxed) == at_secs {
            self.unlogged.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let (micros, not_logged) = (took.as_micros() as u64, self.unlogged.swap(0, Ordering::Relaxed));
        tracing::info!(command, micros, %client, client_name, not_logged, "slow command");
    }

    /// Returns up to `count` entries, the newest first.
    pub fn newest(&self, count: usize) -> Vec<Slow> {
        self.entries.lock().iter().take(count).cloned().collect()
    }

    /// The number of entries.
    pub fn count(&self) -> usize {
        self.entries.lock().len()
    }

    /// Deletes all entries.
    pub fn reset(&self) {
        self.entries.lock().clear();
    }
}

/// The words of a command. Long words and long lists of words are shortened.
fn cut<'w>(words: impl ExactSizeIterator<Item = &'w [u8]>) -> Vec<Vec<u8>> {
    let len = words.len();
    let shown = if len > ARGS_MAX { ARGS_MAX - 1 } else { len };
    let short = |arg: &[u8]| match arg.len() {
        0..=ARG_LEN_MAX => arg.to_vec(),
        len => {
            let more = format!("... ({} more bytes)", len - ARG_LEN_MAX);
            [&arg[..ARG_LEN_MAX], more.as_bytes()].concat()
        }
    };
    let mut out: Vec<Vec<u8>> = words.take(shown).map(short).collect();
    if shown < len {
        out.push(format!("... ({} more arguments)", len - shown).into_bytes());
    }
    out
}
