//! Decides which thread runs, and keeps the virtual time.
//!
//! Every thread but one waits at its gate. The running thread opens the next gate when it blocks or ends, and sometimes when it
//! reads the clock or wakes another thread. So races between those points are explored, and races between plain atomics are not.

use std::{
    cell::Cell,
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Reading the clock takes this long, so that no two events have the same time, and a loop that polls the clock ends.
const CLOCK_READ: Duration = Duration::from_micros(1);
/// A thread that could continue is preempted at one in this many opportunities.
const PREEMPT_ONE_IN: usize = 16;

static STATE: Mutex<State> =
    Mutex::new(State { now: Duration::ZERO, random: 0, trace: 0, threads: Vec::new() });

thread_local! {
    /// `None` in a thread that is not scheduled, and within the scheduler, whose own locks are real.
    static OWN: Cell<Option<Scheduled>> = const { Cell::new(None) };
    static LABEL: Cell<Option<usize>> = const { Cell::new(None) };
}

struct State {
    now: Duration,
    random: u64,
    trace: u64,
    /// The threads that have not ended, oldest first.
    threads: Vec<Thread>,
}

struct Thread {
    gate: &'static Gate,
    /// The thread's `pthread_t`. A thread that joins it waits with this key.
    handle: usize,
    wait: Option<Wait>,
}

/// A wait ends when its key is woken, or at its deadline.
#[derive(Clone, Copy)]
pub(crate) struct Wait {
    pub key: Option<usize>,
    pub deadline: Option<Duration>,
}

#[derive(Default)]
struct Gate {
    is_open: Mutex<bool>,
    opened: Condvar,
}

/// A thread under this scheduler.
#[derive(Clone, Copy)]
pub(crate) struct Scheduled(&'static Gate);

/// The virtual time since the run began. Unlike a clock, this does not change the run, so a log may use it.
pub fn elapsed() -> Duration {
    lock(&STATE).now
}

/// Adds bytes to the trace of the run.
pub fn record(bytes: &[u8]) {
    lock(&STATE).record(bytes);
}

/// Runs `work` under a label, such as the number of a simulated node. The threads that it starts inherit the label.
pub fn with_label<T>(label: usize, work: impl FnOnce() -> T) -> T {
    let outer = LABEL.replace(Some(label));
    let result = work();
    LABEL.set(outer);
    result
}

/// The label of this thread.
pub fn label() -> Option<usize> {
    LABEL.get()
}

/// Schedules this thread, and all that it starts.
pub(crate) fn start(seed: u64) {
    lock(&STATE).random = seed;
    let first = Scheduled::new();
    first.register(0);
    OWN.set(Some(first));
}

/// Stops scheduling the other threads. Returns the trace.
pub(crate) fn stop() -> u64 {
    OWN.set(None);
    // A deadlock is reported under the lock.
    STATE.try_lock().map_or(0, |state| state.trace)
}

/// Runs `call` if this thread is scheduled.
pub(crate) fn if_scheduled<T>(call: impl FnOnce(Scheduled) -> T) -> Option<T> {
    let own = OWN.take()?;
    let result = call(own);
    OWN.set(Some(own));
    Some(result)
}

/// Removes this thread, and lets the next one run.
pub(crate) fn exit() {
    let Some(own) = OWN.take() else { return };
    let mut state = lock(&STATE);
    let at = state.position(own);
    let handle = state.threads.remove(at).handle;
    state.wake(handle, usize::MAX);
    let next = state.choose();
    drop(state);
    next.open();
}

impl Scheduled {
    pub(crate) fn new() -> Scheduled {
        Scheduled(Box::leak(Box::default()))
    }

    /// Makes a new thread ready. Its parent calls this.
    pub(crate) fn register(self, handle: usize) {
        lock(&STATE).threads.push(Thread { gate: self.0, handle, wait: None });
    }

    /// Waits for the first turn. The new thread calls this.
    pub(crate) fn enter(self, label: Option<usize>) {
        self.0.pass();
        LABEL.set(label);
        OWN.set(Some(self));
    }

    /// Blocks. Returns false after a timeout.
    pub(crate) fn wait(self, wait: Wait) -> bool {
        let mut state = lock(&STATE);
        state.thread(self).wait = Some(wait);
        self.switch(state);
        lock(&STATE).thread(self).wait.take().is_none()
    }

    /// Blocks until the thread with this handle has ended.
    pub(crate) fn join(self, handle: usize) {
        if lock(&STATE).threads.iter().any(|thread| thread.handle == handle) {
            self.wait(Wait { key: Some(handle), deadline: None });
        }
    }

    /// Ends up to `count_max` waits for this key. Returns their number.
    pub(crate) fn wake(self, key: usize, count_max: usize) -> usize {
        let mut state = lock(&STATE);
        let woken = state.wake(key, count_max);
        self.maybe_preempt(state);
        woken
    }

    pub(crate) fn read_clock(self) -> Duration {
        let mut state = lock(&STATE);
        state.now += CLOCK_READ;
        let now = state.now;
        self.maybe_preempt(state);
        now
    }

    pub(crate) fn random_byte(self) -> u8 {
        lock(&STATE).below(256) as u8
    }

    fn maybe_preempt(self, mut state: MutexGuard<'_, State>) {
        if state.below(PREEMPT_ONE_IN) == 0 {
            self.switch(state);
        }
    }

    fn switch(self, mut state: MutexGuard<'_, State>) {
        let next = state.choose();
        drop(state);
        if !std::ptr::eq(next, self.0) {
            next.open();
            self.0.pass();
        }
    }
}

impl State {
    /// Draws one of the threads that can run. If none can, the time first jumps to the next deadline.
    fn choose(&mut self) -> &'static Gate {
        let ready_at = |thread: &Thread| thread.wait.map_or(Some(Duration::ZERO), |wait| wait.deadline);
        let first = self.threads.iter().filter_map(ready_at).min();
        let first = first.expect("deadlock: every thread waits without a timeout");
        if first > self.now {
            self.now = first;
            crate::intercept::restart_alarm();
        }
        let at = self.draw(|thread, now| ready_at(thread).is_some_and(|at| at <= now)).expect("one is ready");
        self.record((at, self.now));
        self.threads[at].gate
    }

    fn wake(&mut self, key: usize, count_max: usize) -> usize {
        let mut woken = 0;
        while woken < count_max
            && let Some(at) = self.draw(|thread, _| thread.wait.is_some_and(|wait| wait.key == Some(key)))
        {
            self.threads[at].wait = None;
            woken += 1;
        }
        woken
    }

    /// The position of a random thread among those that qualify at the current time.
    fn draw(&mut self, qualifies: impl Fn(&Thread, Duration) -> bool) -> Option<usize> {
        let positions: Vec<_> =
            (0..self.threads.len()).filter(|at| qualifies(&self.threads[*at], self.now)).collect();
        (!positions.is_empty()).then(|| positions[self.below(positions.len())])
    }

    fn below(&mut self, end: usize) -> usize {
        self.random = hash(self.random);
        self.random as usize % end
    }

    fn record(&mut self, event: impl Hash) {
        self.trace = hash((self.trace, event));
    }

    fn position(&self, of: Scheduled) -> usize {
        self.threads.iter().position(|thread| std::ptr::eq(thread.gate, of.0)).expect("it has not ended")
    }

    fn thread(&mut self, of: Scheduled) -> &mut Thread {
        let at = self.position(of);
        &mut self.threads[at]
    }
}

impl Gate {
    fn open(&self) {
        *lock(&self.is_open) = true;
        self.opened.notify_one();
    }

    /// Waits until the gate is open, and closes it.
    fn pass(&self) {
        let opened = self.opened.wait_while(lock(&self.is_open), |is_open| !*is_open);
        *opened.unwrap_or_else(PoisonError::into_inner) = false;
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
