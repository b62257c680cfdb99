//! Runs the tasks of a member in one thread at a time, and lets that thread do short blocking work.
//!
//! Handing a sync to another thread and back costs two context switches, and a write waits for both. So the running thread does
//! such work [`inline`], after the tasks that are ready. If the work takes longer than [`TAKE_OVER_AFTER`], a standby thread takes
//! over the tasks, and the two change roles. So a disk that hangs delays a heartbeat by no more than that, once.
//!
//! Tasks never run in parallel. With two workers each of the ten wake-ups of a write would be a system call. They could also
//! expose a race in this openraft release: the stream of a deposed leader can carry a later commit position.

use std::{
    cell::OnceCell,
    future::poll_fn,
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
    thread,
    time::Duration,
};

use tokio::{
    runtime::{Builder, Handle, Runtime},
    time::Instant,
};

/// Under load the standby wakes up this often.
const TAKE_OVER_AFTER: Duration = Duration::from_millis(10);
const THREAD_NAME: &str = "raft";

/// May block. Returns the step that reports its result.
type Work = Box<dyn FnOnce() -> Finish + Send>;
type Finish = Box<dyn FnOnce()>;

thread_local!(static CURRENT: OnceCell<Arc<Shared>> = const { OnceCell::new() });

/// The runtime of a member and its two threads. Dropping it ends all tasks, without waiting.
pub struct Executor {
    handle: Handle,
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    /// Wakes the standby.
    changed: Condvar,
}

struct State {
    /// The runtime, while no thread runs it.
    unattended: Option<Runtime>,
    /// From then on the standby takes it.
    take_over_at: Instant,
    standby: Standby,
    offered: Option<Work>,
    /// Wakes the running thread.
    runner: Option<Waker>,
    must_stop: bool,
    has_stopped: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Standby {
    /// The other thread is still in the work that took too long.
    Absent,
    /// It wakes up by `take_over_at`.
    Watching,
    /// It must be notified.
    Asleep,
}

impl Executor {
    /// Starts the threads.
    ///
    /// # Errors
    /// If the system refuses them.
    pub fn start() -> io::Result<Executor> {
        let runtime = Builder::new_current_thread().thread_name(THREAD_NAME).enable_all().build()?;
        let handle = runtime.handle().clone();
        let state = State {
            unattended: Some(runtime),
            take_over_at: Instant::now(),
            standby: Standby::Absent,
            offered: None,
            runner: None,
            must_stop: false,
            has_stopped: false,
        };
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new() });
        let executor = Executor { handle, shared };
        for _ in 0..2 {
            let shared = executor.shared.clone();
            thread::Builder::new().name(THREAD_NAME.into()).spawn(move || {
                CURRENT.with(|current| current.set(shared.clone()).ok());
                while let Some(runtime) = shared.stand_by() {
                    shared.run(runtime);
                }
            })?;
        }
        Ok(executor)
    }

    /// Spawns tasks.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.must_stop = true;
        wake_runner(state);
    }
}

/// Has this thread run `work` after the tasks that are ready (at most one of tokio's event intervals), and then `finish`, which must
/// not block. Neither runs if the executor stops first.
///
/// Returns false, and runs nothing, if other work is offered, no standby is there, or this is not the thread of an executor.
pub(super) fn inline<T: 'static>(
    work: impl FnOnce() -> T + Send + 'static,
    finish: impl FnOnce(T) + Send + 'static,
) -> bool {
    CURRENT.with(|current| {
        let Some(mut state) = current.get().map(|shared| shared.lock()) else { return false };
        if state.standby == Standby::Absent || state.offered.is_some() {
            return false;
        }
        state.offered = Some(Box::new(move || {
            let result = work();
            Box::new(move || finish(result))
        }));
        wake_runner(state);
        true
    })
}

fn wake_runner(mut state: MutexGuard<'_, State>) {
    let runner = state.runner.take();
    drop(state);
    runner.into_iter().for_each(Waker::wake);
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the tasks and the offered work, until the executor stops or the standby has taken over.
    fn run(&self, mut runtime: Runtime) {
        let mut finish: Option<Finish> = None;
        while let Some(work) = runtime.block_on(poll_fn(|cx| {
            // Within the runtime it wakes a task without a system call.
            finish.take().into_iter().for_each(|finish| finish());
            self.poll_work(cx)
        })) {
            self.leave(runtime);
            let done = work();
            let Some(kept) = self.lock().unattended.take() else { return done() };
            (runtime, finish) = (kept, Some(done));
        }
        runtime.shutdown_background();
        self.lock().has_stopped = true;
        self.changed.notify_all();
    }

    /// `None`: the executor stops.
    fn poll_work(&self, cx: &Context<'_>) -> Poll<Option<Work>> {
        let mut state = self.lock();
        if state.must_stop {
            return Poll::Ready(None);
        }
        let Some(work) = state.offered.take() else {
            state.runner = Some(cx.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(Some(work))
    }

    /// Puts the runtime where the standby finds it.
    fn leave(&self, runtime: Runtime) {
        let mut state = self.lock();
        (state.unattended, state.take_over_at) = (Some(runtime), Instant::now() + TAKE_OVER_AFTER);
        if state.standby == Standby::Asleep {
            state.standby = Standby::Watching;
            drop(state);
            self.changed.notify_one();
        }
    }

    /// Waits until the runtime has been unattended for too long. `None`: the executor has stopped.
    fn stand_by(&self) -> Option<Runtime> {
        let mut state = self.lock();
        while !state.has_stopped {
            let left = state.take_over_at.saturating_duration_since(Instant::now());
            if !left.is_zero() {
                state.standby = Standby::Watching;
                state = self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
            } else if let Some(runtime) = state.unattended.take() {
                state.standby = Standby::Absent;
                return Some(runtime);
            } else {
                state.standby = Standby::Asleep;
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
        }
        None
    }
}

#[cfg(test)]
impl Executor {
    /// Waits until [`inline`] accepts work.
    pub(super) fn wait_for_standby(&self) {
        let begun = Instant::now();
        while self.shared.lock().standby == Standby::Absent {
            assert!(begun.elapsed() < Duration::from_secs(60), "no standby");
            thread::yield_now();
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

    use super::*;

    pub const TIMEOUT: Duration = Duration::from_secs(60);

    pub fn in_task<T: Send + 'static>(executor: &Executor, task: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, result) = channel();
        executor.handle().spawn(async move { sender.send(task()) });
        result.recv_timeout(TIMEOUT).expect("tasks run")
    }

    /// Begins inline work that blocks until the sender is dropped. The receiver learns that it has finished.
    fn hang(executor: &Executor) -> (Sender<()>, Receiver<()>) {
        let ((release, released), (begin, begun), (finish, finished)) = (channel(), channel(), channel());
        let work = move || {
            begin.send(()).unwrap();
            released.recv().ok();
        };
        executor.wait_for_standby();
        assert!(in_task(executor, move || inline(work, move |()| finish.send(()).unwrap())));
        begun.recv_timeout(TIMEOUT).unwrap();
        (release, finished)
    }

    #[test]
    fn work_runs_in_the_thread_of_its_task_after_the_tasks_that_are_ready() {
        let (executor, (sender, events)) = (Executor::start().unwrap(), channel());
        let note = move |what| sender.send((what, thread::current().id())).unwrap();
        executor.wait_for_standby();
        assert!(!inline(|| (), |()| ()), "this thread has no standby");
        let (is_second_taken, thread) = in_task(&executor, move || {
            let (work, finish) = (note.clone(), note.clone());
            assert!(inline(move || work("work"), move |()| finish("finish")));
            tokio::spawn(async move { note("task") });
            (inline(|| (), |()| ()), thread::current().id())
        });
        assert!(!is_second_taken);
        let events = [(); 3].map(|()| events.recv_timeout(TIMEOUT).unwrap());
        assert_eq!(events, ["task", "work", "finish"].map(|what| (what, thread)));
    }

    #[test]
    fn tasks_go_on_while_work_hangs_and_no_further_work_is_taken() {
        let executor = Executor::start().unwrap();
        // Each thread takes over once.
        for _ in 0..2 {
            let (release, finished) = hang(&executor);
            assert!(!in_task(&executor, || inline(|| (), |()| ())));
            assert!(finished.try_recv().is_err());
            drop(release);
            finished.recv_timeout(TIMEOUT).unwrap();
        }
    }

    #[test]
    fn tasks_go_on_after_work_has_panicked() {
        let executor = Executor::start().unwrap();
        let (alive, unwound) = channel::<()>();
        let work = move || {
            let _alive = alive;
            panic!("planted")
        };
        executor.wait_for_standby();
        assert!(in_task(&executor, || inline::<()>(work, |()| ())));
        assert_eq!(unwound.recv_timeout(TIMEOUT), Err(RecvTimeoutError::Disconnected));
        assert!(!in_task(&executor, || inline(|| (), |()| ())));
    }

    #[test]
    fn a_drop_ends_the_tasks_even_while_work_hangs_and_then_both_threads() {
        let (executor, (alive, dropped)) = (Executor::start().unwrap(), channel::<()>());
        executor.handle().spawn(async move {
            let _alive = alive;
            std::future::pending::<()>().await;
        });
        let (shared, (release, finished)) = (Arc::downgrade(&executor.shared), hang(&executor));
        drop(executor);
        assert_eq!(dropped.recv_timeout(TIMEOUT), Err(RecvTimeoutError::Disconnected));
        drop(release);
        finished.recv_timeout(TIMEOUT).unwrap();
        let begun = Instant::now();
        while shared.strong_count() > 0 {
            assert!(begun.elapsed() < TIMEOUT, "a thread is left");
            thread::yield_now();
        }
    }
}
