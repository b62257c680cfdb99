//! Notices a serving thread that answers none of its clients.
//!
//! The watchdog counts missed checks instead of time, so a pause of the whole process does not look like a stuck thread.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::time::sleep;

use super::HealthMonitor;
use crate::sync::Mutex;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A thread may be busy for this long, or for as long as a script may run.
const BUSY_MIN: Duration = Duration::from_secs(5);
/// A busy thread may miss this many more checks, because it may have been just about to answer.
const MARGIN: u64 = 3;

#[derive(Debug, Default)]
pub(in crate::node) struct Watchdog {
    /// The name of each serving thread, and the checks that it has missed.
    threads: Mutex<Vec<(String, Weak<AtomicU32>)>>,
    /// How long a script may run, in seconds.
    script_time: AtomicU64,
}

impl HealthMonitor {
    /// Signals that the current thread is alive, for as long as this future is polled.
    pub(crate) async fn feed_watchdog(&self) {
        let (name, missed) =
            (std::thread::current().name().unwrap_or_default().to_owned(), Arc::new(AtomicU32::new(0)));
        self.watchdog.threads.lock().push((name, Arc::downgrade(&missed)));
        loop {
            sleep(CHECK_EVERY).await;
            missed.store(0, Ordering::Relaxed);
        }
    }

    /// Checks the serving threads, from another thread. Never returns.
    pub(crate) async fn run_watchdog(self: Arc<Self>, script_time: Duration) {
        self.allow_busy_threads(script_time);
        loop {
            sleep(CHECK_EVERY).await;
            self.watchdog.threads.lock().retain(|(_, missed)| {
                missed.upgrade().map(|missed| missed.fetch_add(1, Ordering::Relaxed)).is_some()
            });
        }
    }

    /// Sets how long a thread may run a script without counting as stuck.
    pub(crate) fn allow_busy_threads(&self, script_time: Duration) {
        self.watchdog.script_time.store(script_time.as_secs(), Ordering::Relaxed);
    }

    /// Says which thread is stuck, if one is.
    pub(crate) fn stuck_thread(&self) -> Option<String> {
        let busy_max = self.watchdog.script_time.load(Ordering::Relaxed).max(BUSY_MIN.as_secs());
        let is_stuck = |missed: Arc<AtomicU32>| {
            u64::from(missed.load(Ordering::Relaxed)) >= busy_max.saturating_add(MARGIN)
        };
        let threads = self.watchdog.threads.lock();
        let (name, _) = threads.iter().find(|(_, missed)| missed.upgrade().is_some_and(is_stuck))?;
        Some(format!("the thread {name} has served no client for over {busy_max} s"))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_thread_is_stuck_only_after_the_time_that_a_script_may_take() {
        let monitor = HealthMonitor::simulated();
        tokio::spawn(monitor.clone().run_watchdog(Duration::from_secs(60)));
        let mut thread = monitor.feed_watchdog().boxed();
        (&mut thread).now_or_never();
        sleep(Duration::from_secs(61)).await;
        assert_eq!(monitor.stuck_thread(), None);
        sleep(Duration::from_secs(3)).await;
        assert!(monitor.stuck_thread().is_some());
    }
}
