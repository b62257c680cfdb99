//! Threads that repeat a step while a test does something else. The threads end with their owner, also after a failure.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use super::wait::wait_for;

/// Each successful step returns a `T`.
pub struct Load<T> {
    shared: Arc<Shared<T>>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared<T> {
    done: Mutex<Vec<T>>,
    pause: Mutex<Duration>,
    stops: AtomicBool,
}

impl<T: Send + 'static> Load<T> {
    /// Each thread will pause this long after each step.
    pub fn new(pause: Duration) -> Self {
        let shared = Shared { done: Mutex::default(), pause: pause.into(), stops: AtomicBool::new(false) };
        Load { shared: shared.into(), threads: Vec::new() }
    }

    /// Starts a thread that repeats `step` with the numbers of the thread and of the attempt.
    pub fn spawn(&mut self, mut step: impl FnMut(usize, usize) -> Option<T> + Send + 'static) {
        let (shared, thread) = (self.shared.clone(), self.threads.len());
        self.threads.push(thread::spawn(move || {
            for attempt in (0..).take_while(|_| !shared.stops.load(Relaxed)) {
                let done = step(thread, attempt);
                shared.done.lock().unwrap().extend(done);
                let pause = *shared.pause.lock().unwrap();
                thread::sleep(pause);
            }
        }));
    }

    pub fn set_pause(&self, pause: Duration) {
        *self.shared.pause.lock().unwrap() = pause;
    }

    /// Waits for many more successes than can be in flight.
    #[track_caller]
    pub fn wait_for_progress(&self) {
        self.wait_for_more(10 * self.threads.len());
    }

    #[track_caller]
    pub fn wait_for_more(&self, successes: usize) {
        let count = || self.shared.done.lock().unwrap().len();
        let goal = count() + successes;
        wait_for("the load", || {
            assert!(!self.threads.iter().any(JoinHandle::is_finished), "a thread of the load has failed");
            (count() >= goal).then_some(()).ok_or("too few steps succeed")
        });
    }

    /// Stops the threads, and returns the results of their steps.
    pub fn finish(&mut self) -> Vec<T> {
        self.stop();
        self.take()
    }

    /// Returns the results of the steps since the last call.
    pub fn take(&self) -> Vec<T> {
        std::mem::take(&mut self.shared.done.lock().unwrap())
    }
}

impl<T> Load<T> {
    fn stop(&mut self) {
        self.shared.stops.store(true, Relaxed);
        let failed = self.threads.drain(..).filter_map(|thread| thread.join().err()).count();
        assert!(failed == 0 || thread::panicking(), "a thread of the load has failed");
    }
}

impl<T> Drop for Load<T> {
    fn drop(&mut self) {
        self.stop();
    }
}
