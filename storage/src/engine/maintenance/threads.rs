//! The threads of an engine: started by name, ended in order.

use std::{
    sync::{Arc, OnceLock},
    task::{Wake, Waker},
    time::Duration,
};

use crate::{
    error::{Error, Result},
    sync::{AtomicBool, Condvar, Mutex, Ordering, thread},
    wal::Wal,
};

/// The number of cores that this process may use. Cached, because asking reads several cgroup files, and
/// simulations start millions of engines.
pub(crate) fn cores() -> usize {
    static CORES: OnceLock<usize> = OnceLock::new();
    *CORES.get_or_init(|| std::thread::available_parallelism().map_or(1, usize::from))
}

/// The running threads.
#[derive(Debug, Default)]
pub(crate) struct Threads {
    has_started: Arc<AtomicBool>,
    stopping: Arc<Stopping>,
    committer: Handles,
    others: Handles,
}

/// Which threads end first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The last to end: the others may wait for a sync.
    Committer,
    Other,
}

type Handles = Mutex<Vec<thread::JoinHandle<()>>>;

/// Lets a thread sleep until its next round, or until the end.
#[derive(Debug, Default)]
pub(crate) struct Stopping {
    stop: Mutex<bool>,
    wake: Condvar,
}

impl Stopping {
    /// Sleeps for `span`. Returns false if the engine is stopping.
    pub(crate) fn sleep(&self, span: Duration) -> bool {
        self.sleep_while(span, || true)
    }

    /// As [`sleep`](Self::sleep), and ends when `holds` is false. The thread that changes that calls [`Threads::wake`].
    pub(crate) fn sleep_while(&self, span: Duration, holds: impl Fn() -> bool) -> bool {
        let stop = self.stop.lock().expect("no panic while sleeping");
        let sleep = self.wake.wait_timeout_while(stop, span, |stop| !*stop && holds());
        !*sleep.expect("no panic while sleeping").0
    }
}

impl Wake for Stopping {
    fn wake(self: Arc<Self>) {
        // Takes the lock, so that no thread is between its check and its sleep.
        drop(self.stop.lock().expect("no panic while sleeping"));
        self.wake.notify_all();
    }
}

impl Threads {
    /// Returns true once, to the caller that must start the threads. If that fails the log must stop, because there is no
    /// second attempt.
    pub(crate) fn begin(&self) -> bool {
        !self.has_started.load(Ordering::Relaxed) && !self.has_started.swap(true, Ordering::SeqCst)
    }

    /// Returns a function that tells another thread whether [`begin`](Self::begin) was called.
    pub(crate) fn has_begun(&self) -> impl Fn() -> bool + use<> {
        let has_started = self.has_started.clone();
        move || has_started.load(Ordering::Relaxed)
    }

    /// Runs `run` in a thread. A panic in it stops the log, because others may wait for this thread.
    pub(crate) fn spawn(
        &self,
        kind: Kind,
        name: &str,
        wal: Arc<Wal>,
        run: impl FnOnce(&Stopping) + Send + 'static,
    ) -> Result<()> {
        let stopping = self.stopping.clone();
        let handle = thread::Builder::new()
            .name(name.into())
            .spawn(move || wal.run_thread(|| run(&stopping)))
            .map_err(|e| Error::io(format!("cannot start a thread name={name}"), e))?;
        let handles = if kind == Kind::Committer { &self.committer } else { &self.others };
        handles.lock().expect("no panic with handles").push(handle);
        Ok(())
    }

    /// Makes sleeping threads check their conditions again.
    pub(crate) fn wake(&self) {
        self.stopping.wake_by_ref();
    }

    /// Does the same when it is woken.
    pub(crate) fn waker(&self) -> Waker {
        self.stopping.clone().into()
    }

    /// Stops the threads. The content of the staging buffer is written first.
    pub(crate) fn stop(&self, wal: &Wal) {
        *self.stopping.stop.lock().expect("no panic while sleeping") = true;
        self.stopping.wake.notify_all();
        wal.stay_awake();
        join(&self.others);
        wal.stop();
        join(&self.committer);
    }
}

fn join(handles: &Handles) {
    for handle in std::mem::take(&mut *handles.lock().expect("no panic with handles")) {
        handle.join().expect("a thread of the engine catches its panics");
    }
}
