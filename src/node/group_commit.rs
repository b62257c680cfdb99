//! One wait for the log for all connections of a thread.
//!
//! A connection joins when its replies must wait for the log. Once all ready connections have run their requests, the
//! thread's commit loop waits once for all of them. If blocking cannot delay another connection, this thread
//! commits inline, which saves two context switches. Otherwise the committer does it, and this thread
//! continues to serve.
//!
//! Not here: the group commit of the log itself (`wal::committer`).

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    rc::Rc,
    task::{Poll, Waker},
    time::Duration,
};

use tokio::time::Instant;

use super::{AckBarrier, MaySync, Node, error::Result};

/// A thread whose connections have read nothing for this long serves writers only.
const NO_READS_FOR: Duration = Duration::from_secs(1);

/// Turns of the event loop for which a commit is put off while connections keep joining.
const GATHER_TURNS_MAX: usize = 3;

thread_local!(static OF_THREAD: Rc<GroupCommit> = Rc::new(GroupCommit::never_inline()));

/// Hands the waker of this task to `register`, and waits for the next poll.
fn until_woken(register: impl FnOnce(&Waker)) -> impl Future<Output = ()> {
    let mut register = Some(register);
    poll_fn(move |cx| match register.take() {
        Some(register) => {
            register(cx.waker());
            Poll::Pending
        }
        None => Poll::Ready(()),
    })
}

/// The connections of one thread that wait.
#[derive(Debug, Default)]
pub struct GroupCommit {
    /// The thread never waits for the disk itself.
    leaves_all: bool,
    /// Connections of the thread, waiting or not.
    connections: Cell<usize>,
    waiting: RefCell<Waiting>,
    /// There were reads since the last commit.
    has_read: Cell<bool>,
    last_read: Cell<Option<Instant>>,
}

/// A connection of the thread, counted until this is dropped.
#[derive(Debug)]
pub struct Connected(Rc<GroupCommit>);

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.connections.update(|connections| connections - 1);
    }
}

#[derive(Debug, Default)]
struct Waiting {
    /// When the first of them has joined.
    since: Duration,
    barrier: AckBarrier,
    wakers: Vec<Waker>,
    commit_loop: Option<Waker>,
}

impl GroupCommit {
    /// For a thread that must answer while the disk hangs: it leaves all commits to the committer.
    pub fn never_inline() -> GroupCommit {
        GroupCommit { leaves_all: true, ..GroupCommit::default() }
    }

    /// Counts one more connection of the thread.
    pub fn connect(self: &Rc<Self>) -> Connected {
        self.connections.update(|connections| connections + 1);
        Connected(self.clone())
    }

    /// Waits until the barrier of a connection is reached.
    ///
    /// # Errors
    /// `OutcomeUnknown`: the log has stopped.
    pub async fn wait_for(&self, node: &Node, barrier: AckBarrier) -> Result<()> {
        if barrier.has_read() {
            self.has_read.set(true);
        }
        while !node.is_reached(barrier) {
            self.join(node, barrier).await;
        }
        node.wait_for(barrier).await
    }

    /// Waits until the commit loop has waited for this barrier.
    async fn join(&self, node: &Node, barrier: AckBarrier) {
        until_woken(|waker| self.add(node, barrier, waker)).await;
    }

    fn add(&self, node: &Node, barrier: AckBarrier, waker: &Waker) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.wakers.is_empty() {
            waiting.since = node.monotonic();
        }
        waiting.barrier.and(barrier);
        waiting.wakers.push(waker.clone());
        if let Some(commit_loop) = waiting.commit_loop.take() {
            commit_loop.wake();
        }
    }

    /// As [`wait_for`](Self::wait_for), for a future that must be `Send`. Its thread must run [`Self::run_on_this_thread`].
    pub(crate) async fn wait_on_this_thread(node: &Node, barrier: AckBarrier) -> Result<()> {
        while !node.is_reached(barrier) {
            until_woken(|waker| OF_THREAD.with(|own| own.add(node, barrier, waker))).await;
        }
        node.wait_for(barrier).await
    }

    /// The commit loop for those futures. It never waits for the disk itself: a disk that hangs must not delay `/health`.
    pub(crate) async fn run_on_this_thread(node: &Node) {
        OF_THREAD.with(Rc::clone).run(node).await;
    }

    /// The commit loop of the thread. It ends with the thread.
    pub async fn run(&self, node: &Node) {
        loop {
            let Waiting { since, barrier, wakers, .. } = self.next().await;
            // Each connection gets an error when it checks its own barrier.
            let is_reached =
                !self.leaves_all && node.wait_inline(barrier, self.may_sync()).is_ok_and(|reached| reached);
            if !is_reached {
                node.wait_for(barrier).await.ok();
            }
            // Reads the clock once for all of them.
            node.traffic()
                .acknowledgements
                .add_many(node.uptime_since(since).as_nanos() as u64, wakers.len() as u64);
            wakers.into_iter().for_each(Waker::wake);
        }
    }

    /// If other connections wait already, lets the answered ones join them with their next writes. Otherwise two halves of the
    /// clients would take turns for ever, and pay for two commits. Only near clients are back in time.
    async fn gather(&self) {
        let mut joined = 0;
        for _ in 0..GATHER_TURNS_MAX {
            if std::mem::replace(&mut joined, self.waiting.borrow().wakers.len()) == joined {
                return;
            }
            // Returns after the sockets were polled, and waits for nothing.
            tokio::task::yield_now().await;
        }
    }

    /// All connections that have joined, once there is one.
    async fn next(&self) -> Waiting {
        self.gather().await;
        poll_fn(|cx| {
            let mut waiting = self.waiting.borrow_mut();
            if waiting.wakers.is_empty() {
                waiting.commit_loop = Some(cx.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(std::mem::take(&mut *waiting))
        })
        .await
    }

    /// Whether this thread may wait for the disk. Its writers wait anyway, but reads do not wait for the
    /// writes of other connections.
    fn may_sync(&self) -> MaySync {
        if self.has_read.take() {
            self.last_read.set(Some(Instant::now()));
        }
        let reads = self.last_read.get().is_some_and(|last| last.elapsed() < NO_READS_FOR);
        match (self.connections.get(), reads) {
            (1, _) => MaySync::Yes,
            (_, true) => MaySync::No,
            (_, false) => MaySync::Briefly,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use futures_util::FutureExt as _;
    use tokio::task::{LocalSet, spawn_local, yield_now};

    use super::*;
    use crate::node::{Condition, Key};

    /// Connections of one thread, on a log without a committer.
    struct Thread {
        node: Rc<Node>,
        group_commit: Rc<GroupCommit>,
    }

    impl Thread {
        fn new(connections: usize) -> Thread {
            let group_commit = GroupCommit::default();
            group_commit.connections.set(connections);
            Thread { node: Rc::new(Node::simulated()), group_commit: Rc::new(group_commit) }
        }

        /// Writes a key, and returns the barrier for its reply.
        fn write(&self, key: &str) -> AckBarrier {
            let mut tx = self.node.tx();
            tx.put_only(Key::from(key), b"v", None, Condition::Always).unwrap();
            tx.abandon()
        }

        /// How many connections that wait for these barriers are answered without a committer.
        fn answered(&self, waiting: Vec<AckBarrier>) -> usize {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            LocalSet::new().block_on(&runtime, async {
                let (group_commit, node) = (self.group_commit.clone(), self.node.clone());
                spawn_local(async move { group_commit.run(&node).await });
                let answered = Rc::new(Cell::new(0));
                for barrier in waiting {
                    let (group_commit, node, answered) =
                        (self.group_commit.clone(), self.node.clone(), answered.clone());
                    spawn_local(async move {
                        group_commit.wait_for(&node, barrier).await.unwrap();
                        answered.update(|n| n + 1);
                    });
                }
                // More than joining, committing and waking take.
                for _ in 0..20 {
                    yield_now().await;
                }
                answered.get()
            })
        }

        /// A read that waits for nothing.
        fn read(&self) {
            let mut tx = self.node.tx();
            tx.get_only(Key::from("absent")).unwrap();
            assert_eq!(self.answered(vec![tx.abandon()]), 1);
        }
    }

    #[test]
    fn where_all_write_one_sync_of_the_thread_itself_answers_all() {
        let thread = Thread::new(3);
        let syncs = thread.node.stats().syncs;
        let waiting = ["a", "b", "c"].map(|key| thread.write(key));
        assert_eq!(thread.answered(waiting.into()), 3);
        assert_eq!(thread.node.stats().syncs, syncs + 1);
    }

    #[tokio::test]
    async fn answered_connections_join_those_that_wait_but_nobody_waits_for_them_alone() {
        let thread = Thread::new(3);
        let (group_commit, node) = (&thread.group_commit, &thread.node);
        let join = |key| group_commit.add(node, thread.write(key), Waker::noop());
        assert!(group_commit.gather().now_or_never().is_some());
        join("waiting");
        let answered = async {
            join("first");
            yield_now().await;
            join("second");
        };
        assert_eq!(tokio::join!(biased; group_commit.next(), answered).0.wakers.len(), 3);
    }

    #[test]
    fn beside_a_connection_that_has_read_of_late_the_log_is_left_to_its_own_thread() {
        let thread = Thread::new(2);
        thread.read();
        let waiting = thread.write("a");
        assert_eq!(thread.answered(vec![waiting]), 0);
        // The other connection has closed, or has stopped reading.
        for is_alone in [true, false] {
            thread.group_commit.connections.set(if is_alone { 1 } else { 2 });
            thread.group_commit.last_read.set(if is_alone {
                Some(Instant::now())
            } else {
                Some(Instant::now().checked_sub(NO_READS_FOR).expect("the machine has been up for longer"))
            });
            let waiting = thread.write("b");
            assert_eq!(thread.answered(vec![waiting]), 1, "is_alone={is_alone}");
        }
    }
}
