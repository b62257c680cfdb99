//! Notices a serving thread that answers none of its clients.
//!
//! It counts missed checks instead of time, so a pause of the whole process is no stuck thread.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::time::sleep;

use crate::node::Node;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Longer than a script may run by default, even if the thread was just about to answer.
const MISSED_MAX: u32 = 8;

/// The name of each serving thread, and the checks that it has missed.
#[derive(Debug, Default)]
pub(in crate::node) struct Watchdog(Mutex<Vec<(String, Weak<AtomicU32>)>>);

impl Watchdog {
    fn threads(&self) -> MutexGuard<'_, Vec<(String, Weak<AtomicU32>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    /// Shows that the current thread serves, for as long as it is polled.
    pub(crate) async fn feed_watchdog(&self) {
        let (name, missed) =
            (std::thread::current().name().unwrap_or_default().to_owned(), Arc::new(AtomicU32::new(0)));
        self.watchdog.threads().push((name, Arc::downgrade(&missed)));
        loop {
            sleep(CHECK_EVERY).await;
            missed.store(0, Ordering::Relaxed);
        }
    }

    /// Checks the serving threads, from another one. Never returns.
    pub(crate) async fn run_watchdog(self: Arc<Self>) {
        loop {
            sleep(CHECK_EVERY).await;
            self.watchdog.threads().retain(|(_, missed)| {
                missed.upgrade().map(|missed| missed.fetch_add(1, Ordering::Relaxed)).is_some()
            });
        }
    }

    /// Says which thread is stuck, if one is.
    pub(crate) fn stuck_thread(&self) -> Option<String> {
        let is_stuck = |missed: Arc<AtomicU32>| missed.load(Ordering::Relaxed) >= MISSED_MAX;
        let threads = self.watchdog.threads();
        let (name, _) = threads.iter().find(|(_, missed)| missed.upgrade().is_some_and(is_stuck))?;
        Some(format!(
            "the thread {name} has served no client for over {} s",
            (CHECK_EVERY * (MISSED_MAX - 2)).as_secs()
        ))
    }
}
