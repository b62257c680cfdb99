//! The threads that read values. They are never joined, so a disk that hangs does not keep the engine from closing.

use std::{
    collections::VecDeque,
    future::poll_fn,
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard, Weak},
    task::{Poll, Waker},
    thread,
    time::Duration,
};

use super::{extent::Location, file::ValueFile, lock};
use crate::{
    error::{Error, ErrorKind, Result},
    histogram::{Distribution, Histogram},
};

/// The depth of the queue that the disk sees.
pub(crate) const THREADS: usize = 16;
/// How long a request should wait for a read of the tier.
pub const COLD_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A blocked thread notices within this time that the tier is closed.
const POLL_EVERY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Readers {
    pool: Arc<Pool>,
    has_threads: bool,
}

#[derive(Debug)]
struct Pool {
    file: Arc<ValueFile>,
    queue: Mutex<Queue>,
    has_work: Condvar,
    times: Histogram,
}

#[derive(Debug, Default)]
struct Queue {
    /// Each batch with its next location. They take turns, so a long one delays no short one.
    batches: VecDeque<(Weak<Batch>, usize)>,
    idle_threads: usize,
    /// An idle thread was woken, and has not run yet.
    is_waking: bool,
    is_stopped: bool,
}

#[derive(Debug)]
struct Batch {
    locations: Vec<Location>,
    begun: Duration,
    state: Mutex<Results>,
    is_done: Condvar,
}

#[derive(Debug, Default)]
struct Results {
    values: Vec<Vec<u8>>,
    missing: usize,
    error: Option<Error>,
    waker: Option<Waker>,
}

/// Running reads. Dropping it cancels those that have not begun.
#[derive(Debug)]
pub(crate) struct Reads<'a> {
    pool: &'a Pool,
    batch: Arc<Batch>,
}

impl Readers {
    pub(super) fn start(file: Arc<ValueFile>, has_threads: bool) -> io::Result<Readers> {
        let pool = Pool {
            file,
            queue: Mutex::default(),
            has_work: Condvar::new(),
            times: Histogram::of_times(Duration::from_micros(25)),
        };
        let readers = Readers { pool: Arc::new(pool), has_threads };
        for _ in 0..if has_threads { THREADS } else { 0 } {
            let pool = readers.pool.clone();
            let run = move || {
                avoid_preemption();
                while let Some((batch, number)) = pool.next() {
                    pool.read(&batch, number)
                }
            };
            thread::Builder::new().name("tier-reader".into()).spawn(run).inspect_err(|_| readers.stop())?;
        }
        Ok(readers)
    }

    pub(super) fn stop(&self) {
        lock(&self.pool.queue).is_stopped = true;
        self.pool.has_work.notify_all();
    }

    /// How long each read took in nanoseconds, including its wait for a thread.
    pub(crate) fn times(&self) -> Distribution {
        self.pool.times.read()
    }

    /// Refuses reads while all threads hang, so that the queue stays bounded.
    pub(crate) fn check_available(&self) -> Result<()> {
        if self.pool.file.hung_calls() < THREADS { Ok(()) } else { Err(self.pool.file.timeout()) }
    }

    /// Begins to read at least one value.
    pub(crate) fn read(&self, locations: Vec<Location>) -> Reads<'_> {
        let (pool, count) = (&*self.pool, locations.len());
        let state =
            Mutex::new(Results { values: vec![Vec::new(); count], missing: count, ..Results::default() });
        let batch =
            Arc::new(Batch { locations, begun: pool.file.clock.monotonic(), state, is_done: Condvar::new() });
        if self.has_threads {
            let mut queue = lock(&pool.queue);
            queue.batches.push_back((Arc::downgrade(&batch), 0));
            pool.wake_one(queue);
        } else {
            (0..count).for_each(|number| pool.read(&batch, number));
        }
        Reads { pool, batch }
    }
}

/// Keeps this thread from preempting a serving thread each time that it wakes, which takes a seventh of the CPU time of a cold read.
#[cfg_attr(
    all(target_os = "linux", target_env = "gnu"),
    expect(unsafe_code, reason = "the call has no safe wrapper")
)]
fn avoid_preemption() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: the call reads the parameter, and keeps no pointer. It may be refused, which changes nothing.
        unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &libc::sched_param { sched_priority: 0 }) };
    }
}

impl Pool {
    /// Each thread wakes the next one while reads are left. So a serving thread makes one system call for many reads.
    fn wake_one(&self, mut queue: MutexGuard<'_, Queue>) {
        if !queue.batches.is_empty()
            && queue.idle_threads > 0
            && !std::mem::replace(&mut queue.is_waking, true)
        {
            drop(queue);
            self.has_work.notify_one();
        }
    }

    /// Blocks until there is a read to do; `None` once the readers are stopped and all reads are done.
    fn next(&self) -> Option<(Arc<Batch>, usize)> {
        let mut queue = lock(&self.queue);
        loop {
            while let Some((queued, number)) = queue.batches.pop_front() {
                let Some(batch) = queued.upgrade() else { continue };
                if number + 1 < batch.locations.len() {
                    queue.batches.push_back((queued, number + 1));
                }
                self.wake_one(queue);
                return Some((batch, number));
            }
            if queue.is_stopped {
                return None;
            }
            queue.idle_threads += 1;
            queue = self.has_work.wait(queue).expect("nothing panics under this lock");
            (queue.idle_threads, queue.is_waking) = (queue.idle_threads - 1, false);
        }
    }

    fn read(&self, batch: &Batch, number: usize) {
        let value = self.file.read(&batch.locations[number]);
        self.times.add_time(self.file.clock.monotonic().saturating_sub(batch.begun));
        let mut state = lock(&batch.state);
        match value {
            Ok(value) => state.values[number] = value,
            Err(error) => state.error = Some(error),
        }
        state.missing -= 1;
        if state.missing == 0 {
            let waker = state.waker.take();
            drop(state);
            waker.map_or_else(|| batch.is_done.notify_one(), Waker::wake);
        }
    }

    fn check_running(&self) -> Result<()> {
        if lock(&self.queue).is_stopped {
            Err(Error::new(ErrorKind::Closed, "the engine is closed"))
        } else {
            Ok(())
        }
    }
}

impl Results {
    fn take(&mut self) -> Result<Vec<Vec<u8>>> {
        self.error.take().map_or_else(|| Ok(std::mem::take(&mut self.values)), Err)
    }
}

impl Reads<'_> {
    /// The values, in the order of their locations.
    ///
    /// # Errors
    /// `Io`, and the log has halted; `Closed`.
    pub(crate) async fn values(self) -> Result<Vec<Vec<u8>>> {
        self.pool.check_running()?;
        poll_fn(|cx| {
            let mut state = lock(&self.batch.state);
            if state.missing == 0 {
                return Poll::Ready(state.take());
            }
            state.waker = Some(cx.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Blocks this thread for the [`values`](Self::values). After `timeout` the error is `TierUnavailable`.
    pub(crate) fn wait(self, mut timeout: Duration) -> Result<Vec<Vec<u8>>> {
        while !timeout.is_zero() {
            self.pool.check_running()?;
            let waited =
                self.batch
                    .is_done
                    .wait_timeout_while(lock(&self.batch.state), POLL_EVERY, |state| state.missing > 0);
            let (mut state, _) = waited.expect("nothing panics under this lock");
            if state.missing == 0 {
                return state.take();
            }
            timeout = timeout.saturating_sub(POLL_EVERY);
        }
        Err(self.pool.file.timeout())
    }
}
