//! One wait for the log for all connections of a thread.
//!
//! A connection joins when its replies must wait for the log. Once all ready connections have run their requests, the
//! thread's commit loop waits once for all of them. If blocking cannot delay another connection, this thread
//! commits inline, which saves two context switches. Otherwise the committer does it, and this thread
//! continues to serve. So does a thread whose ready connections take longer than a sync: it requests the commit of the first
//! ones, and serves the others meanwhile.
//!
//! Short replies that need no commit also wait for the other ready connections, so that they leave together.
//!
//! Not here: the group commit of the log itself (`wal::committer`).

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    future::poll_fn,
    rc::Rc,
    task::{Poll, Waker},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    error::Result,
    node::{AckBarrier, Lsn, MaySync, Node},
};

/// A thread whose connections have read nothing for this long serves writers only.
const NO_READS_FOR: Duration = Duration::from_secs(1);

/// Turns of the event loop for which a commit is put off while connections keep joining.
const GATHER_TURNS_MAX: usize = 8;

/// At most this many connections hold back replies, each of at most this length. No budget counts that memory.
const HELD_MAX: usize = 64;
pub(crate) const HELD_LEN_MAX: usize = 16 << 10;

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
pub(crate) struct GroupCommit {
    /// The thread never waits for the disk itself.
    leaves_all: bool,
    /// Connections of the thread, waiting or not.
    connections: Cell<usize>,
    waiting: RefCell<Waiting>,
    /// The connections in [`gather_replies`](Self::gather_replies).
    held: Cell<usize>,
    /// There were reads since the last commit.
    has_read: Cell<bool>,
    last_read: Cell<Option<Instant>>,
}

/// A connection of the thread, counted until this is dropped.
#[derive(Debug)]
pub(crate) struct Connected(Rc<GroupCommit>);

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.connections.update(|connections| connections - 1);
    }
}

#[derive(Debug, Default)]
struct Waiting {
    /// The waiters, oldest first.
    waiters: VecDeque<Waiter>,
    /// The number of oldest waiters whose commit is already requested.
    requested: usize,
    /// A commit became due while connections were still joining.
    is_busy: bool,
    commit_loop: Option<Waker>,
}

#[derive(Debug)]
struct Waiter {
    since: Duration,
    barrier: AckBarrier,
    waker: Waker,
}

impl Waiting {
    /// The barrier of the waiters without a commit. The caller requests one.
    fn take_unrequested(&mut self) -> AckBarrier {
        let mut barrier = AckBarrier::default();
        self.waiters.range(self.requested..).for_each(|waiter| barrier.and(waiter.barrier));
        self.requested = self.waiters.len();
        barrier
    }
}

impl GroupCommit {
    /// Leaves all commits to the committer, for a thread that must answer while the disk hangs.
    pub(crate) fn never_inline() -> GroupCommit {
        GroupCommit { leaves_all: true, ..GroupCommit::default() }
    }

    /// Counts one more connection of the thread.
    pub(crate) fn connect(self: &Rc<Self>) -> Connected {
        self.connections.update(|connections| connections + 1);
        Connected(self.clone())
    }

    /// Waits until the barrier of a connection is reached.
    ///
    /// # Errors
    /// `OutcomeUnknown`: the log has stopped.
    pub(crate) async fn wait_for(&self, node: &Node, barrier: AckBarrier) -> Result<()> {
        if barrier.has_read() {
            self.has_read.set(true);
        }
        while !node.log().is_reached(barrier) {
            self.join(node, barrier).await;
        }
        node.log().wait_for(barrier).await
    }

    /// Holds `len` bytes of replies until the other ready connections have run, unless they wait for a commit anyway. Replies that
    /// leave together wake a client less often, and a wakeup takes much of the time of a small read.
    pub(crate) async fn gather_replies(&self, node: &Node, barrier: AckBarrier, len: usize) {
        let has_room = self.held.get() < HELD_MAX && (1..=HELD_LEN_MAX).contains(&len);
        if self.connections.get() > 1 && has_room && node.log().is_reached(barrier) {
            // An inline sync must not delay a held read.
            self.has_read.update(|has_read| has_read || barrier.has_read());
            self.held.update(|held| held + 1);
            // Unlike `yield_now`, this does not poll the sockets.
            until_woken(Waker::wake_by_ref).await;
            self.held.update(|held| held - 1);
        }
    }

    /// Waits until the commit loop has waited for this barrier.
    async fn join(&self, node: &Node, barrier: AckBarrier) {
        until_woken(|waker| self.add(node, barrier, waker)).await;
    }

    fn add(&self, node: &Node, barrier: AckBarrier, waker: &Waker) {
        let mut waiting = self.waiting.borrow_mut();
        let now = node.storage.monotonic();
        waiting.waiters.push_back(Waiter { since: now, barrier, waker: waker.clone() });
        if node.engine.is_commit_due(now.saturating_sub(waiting.waiters[waiting.requested].since)) {
            node.log.begin_commit(waiting.take_unrequested());
            waiting.is_busy = true;
        }
        if let Some(commit_loop) = waiting.commit_loop.take() {
            commit_loop.wake();
        }
    }

    /// As [`wait_for`](Self::wait_for), for a future that must be `Send`. Its thread must run [`Self::run_on_this_thread`].
    pub(crate) async fn wait_on_this_thread(node: &Node, barrier: AckBarrier) -> Result<()> {
        while !node.log().is_reached(barrier) {
            until_woken(|waker| OF_THREAD.with(|own| own.add(node, barrier, waker))).await;
        }
        node.log().wait_for(barrier).await
    }

    /// The commit loop for `wait_on_this_thread`. Never syncs inline, because a disk that hangs must not delay `/health`.
    pub(crate) async fn run_on_this_thread(node: &Node) {
        OF_THREAD.with(Rc::clone).run(node).await;
    }

    /// The commit loop of the thread. It ends with the thread.
    pub(crate) async fn run(&self, node: &Node) {
        loop {
            let oldest = self.next().await;
            self.commit(node);
            // Each connection gets an error when it checks its own barrier.
            node.log().wait_for(oldest).await.ok();
            self.release(node);
        }
    }

    /// Commits for the connections that have joined, or requests the commit. More connections gather while an earlier commit is
    /// running, unless the thread is busy.
    fn commit(&self, node: &Node) {
        let mut waiting = self.waiting.borrow_mut();
        let is_busy = std::mem::take(&mut waiting.is_busy);
        if is_busy || waiting.requested == 0 {
            let barrier = waiting.take_unrequested();
            if !is_busy && !self.leaves_all {
                node.log().wait_inline(barrier, self.may_sync()).ok();
            }
            node.log.begin_commit(barrier);
        }
    }

    /// Wakes the oldest connections whose replies may leave.
    fn release(&self, node: &Node) {
        let (mut waiting, mut released, mut since) = (self.waiting.borrow_mut(), 0, None);
        while let Some(waiter) = waiting.waiters.pop_front_if(|waiter| node.log().is_reached(waiter.barrier))
        {
            since.get_or_insert(waiter.since);
            released += 1;
            waiter.waker.wake();
        }
        waiting.requested = waiting.requested.saturating_sub(released as usize);
        if let Some(since) = since {
            // Reads the clock once for all of them.
            node.traffic()
                .acknowledgements
                .add_many(node.storage().uptime_since(since).as_nanos() as u64, released);
        }
    }

    /// Lets the answered connections join those that wait, with their next writes. Otherwise two halves of the
    /// clients would take turns for ever, and pay for two commits. Only nearby clients return in time.
    async fn gather(&self) {
        let mut joined = 0;
        for _ in 0..GATHER_TURNS_MAX {
            let before = std::mem::replace(&mut joined, self.waiting.borrow().waiters.len());
            if before == joined || self.waiting.borrow().requested > 0 {
                return;
            }
            // Returns after the sockets were polled, and waits for nothing.
            tokio::task::yield_now().await;
        }
    }

    /// The barrier of the oldest connection that waits, once there is one and the others have gathered.
    async fn next(&self) -> AckBarrier {
        let has_waited = !self.waiting.borrow().waiters.is_empty();
        let (oldest, count) = poll_fn(|cx| {
            let mut waiting = self.waiting.borrow_mut();
            let Some(oldest) = waiting.waiters.front() else {
                waiting.commit_loop = Some(cx.waker().clone());
                return Poll::Pending;
            };
            Poll::Ready((oldest.barrier, waiting.waiters.len()))
        })
        .await;
        // A lone client waits for no other, and a write without a sync is not worth a wait.
        if has_waited || count > 1 && oldest.last_on_disk() > Lsn::ZERO {
            self.gather().await;
        }
        oldest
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
    use std::{rc::Rc, sync::Arc};

    use emberkeep_storage::internal::sim::{clock::SimClock, disk::SimDisk};
    use futures_util::FutureExt as _;
    use tokio::task::{LocalSet, spawn_local, yield_now};

    use super::*;
    use crate::node::{Key, transaction::Write};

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
            let mut barrier = AckBarrier::default();
            self.node.put_now(Key::from(key), Write::new(b"v"), None, &mut barrier).unwrap();
            barrier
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
                // More turns than joining, committing and waking take.
                for _ in 0..20 {
                    yield_now().await;
                }
                // The unanswered connections end with this runtime.
                self.group_commit.waiting.take();
                answered.get()
            })
        }

        /// A read that waits for nothing.
        fn read(&self) {
            let mut barrier = AckBarrier::default();
            self.node.look_up(Key::from("absent"), true, &mut barrier);
            assert_eq!(self.answered(vec![barrier]), 1);
        }
    }

    #[test]
    fn one_inline_sync_answers_all_connections_if_all_write() {
        let thread = Thread::new(3);
        let syncs = thread.node.storage().stats().syncs;
        let waiting = ["a", "b", "c"].map(|key| thread.write(key));
        assert_eq!(thread.answered(waiting.into()), 3);
        assert_eq!(thread.node.storage().stats().syncs, syncs + 1);
    }

    #[tokio::test]
    async fn a_commit_gathers_answered_connections_only_while_another_one_waits() {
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
        let gathered = group_commit.next().map(|_| group_commit.waiting.borrow().waiters.len());
        assert_eq!(tokio::join!(biased; gathered, answered).0, 3);
    }

    /// On a long link, a reply waited for the commit of all writes that had arrived in the round trip after it.
    #[test]
    fn a_reply_waits_for_no_later_write() {
        let thread = Thread::new(2);
        let (group_commit, node) = (GroupCommit::never_inline(), &thread.node);
        group_commit.add(node, thread.write("early"), Waker::noop());
        node.engine().step().unwrap();
        let late = thread.write("late");
        group_commit.add(node, late, Waker::noop());
        let mut running = std::pin::pin!(group_commit.run(node));
        (0..=GATHER_TURNS_MAX).for_each(|_| assert!((&mut running).now_or_never().is_none()));
        let left: Vec<_> =
            group_commit.waiting.borrow().waiters.iter().map(|waiter| waiter.barrier).collect();
        assert_eq!(left, [late]);
    }

    #[test]
    fn a_busy_thread_leaves_the_sync_to_the_committer() {
        let clock = Arc::new(SimClock::new());
        let thread =
            Thread { node: Rc::new(Node::simulated_with(&SimDisk::new(), clock.clone())), ..Thread::new(3) };
        let (group_commit, node) = (&thread.group_commit, &thread.node);
        let syncs = node.storage().stats().syncs;
        let requested_after = |key| {
            group_commit.add(node, thread.write(key), Waker::noop());
            group_commit.waiting.borrow().requested
        };
        assert_eq!(requested_after("a"), 0);
        clock.advance(Duration::from_millis(1));
        assert_eq!(["b", "c"].map(requested_after), [2, 2]);
        group_commit.commit(node);
        assert_eq!((group_commit.waiting.borrow().requested, node.storage().stats().syncs), (3, syncs));
    }

    #[test]
    fn a_recent_read_on_another_connection_leaves_the_sync_to_the_committer() {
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

    #[tokio::test]
    async fn only_a_bounded_number_of_short_replies_wait_for_other_connections() {
        for (connections, len, held) in [(100, 5, HELD_MAX), (100, HELD_LEN_MAX + 1, 0), (1, 5, 0)] {
            let Thread { node, group_commit } = Thread::new(connections);
            let gather = |_| Box::pin(group_commit.gather_replies(&node, AckBarrier::default(), len));
            for _ in 0..2 {
                let mut replies = Vec::from_iter((0..connections).map(gather));
                replies.retain_mut(|reply| reply.now_or_never().is_none());
                assert_eq!(replies.len(), held);
                assert!(replies.into_iter().all(|reply| reply.now_or_never().is_some()));
            }
        }
    }
}
