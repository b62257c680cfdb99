use emberkeep_storage::unconfirmed;
use openraft::{EntryPayload, type_config::TypeConfigExt as _};

use super::*;
use crate::replica_set::raft::{
    Executor, Group,
    executor::tests::{TIMEOUT, in_task},
    ledger::EntryRef,
    types::LogId,
};

type Answer = oneshot::Receiver<io::Result<()>>;

/// Announces each call and its thread, and then waits for the test to say how it ends.
struct Stepped {
    calls: Sender<String>,
    outcomes: Receiver<Result<()>>,
}

impl Stepped {
    fn call(&self, what: &str) -> Result<()> {
        self.calls.send(format!("{what} in {}", thread::current().name().unwrap())).unwrap();
        self.outcomes.recv_timeout(TIMEOUT).unwrap()
    }
}

impl Ledger for Stepped {
    fn save_state(&mut self, _: &[u8]) -> Result<()> {
        self.call("vote")
    }

    fn append(&mut self, entries: &[EntryRef<'_>]) -> Result<()> {
        self.call(&format!("{:?}", entries.iter().map(|entry| entry.place.index).collect::<Vec<_>>()))
    }

    fn truncate_after(&mut self, _: Option<u64>) -> Result<()> {
        self.call("truncate")
    }

    fn purge(&mut self, _: Place) -> Result<()> {
        self.call("purge")
    }
}

struct Member {
    executor: Executor,
    queue: Queue,
    calls: Receiver<String>,
    outcomes: Sender<Result<()>>,
}

impl Member {
    fn start() -> Member {
        let ((announce, calls), (outcomes, steps)) = (mpsc::channel(), mpsc::channel());
        let queue = Queue::start(Stepped { calls: announce, outcomes: steps }, State::default()).unwrap();
        let executor = Executor::start().unwrap();
        executor.wait_for_standby();
        queue.activity.is_quick.store(true, Ordering::Relaxed);
        Member { executor, queue, calls, outcomes }
    }

    /// Pushes a command in the Raft thread.
    fn push(&self, (command, answer): (Command, Answer)) -> Answer {
        let queue = self.queue.clone();
        assert!(in_task(&self.executor, move || queue.push(command)));
        answer
    }

    fn next_call(&self) -> String {
        self.calls.recv_timeout(TIMEOUT).unwrap()
    }

    /// Ends the running call, and returns the answer to its command.
    fn end_call(&self, outcome: Result<()>, mut answer: Answer) -> io::Result<()> {
        assert!(answer.try_recv().is_err(), "answered before it is durable");
        self.outcomes.send(outcome).unwrap();
        self.executor
            .handle()
            .block_on(async { tokio::time::timeout(TIMEOUT, answer).await })
            .unwrap()
            .unwrap()
    }
}

fn append(index: u64, len: u64) -> (Command, Answer) {
    let payload = EntryPayload::Normal(Group { last: index, frames: vec![0; len as usize].into() });
    let entry = Entry { log_id: LogId::new(1.into(), index), payload };
    let (done, answer) = Types::oneshot();
    (Command::Append(vec![entry], IOFlushed::signal(done)), answer)
}

fn with_answer(command: impl FnOnce(Done) -> Command) -> (Command, Answer) {
    let (done, answer) = oneshot::channel();
    (command(done), answer)
}

#[test]
fn a_short_append_runs_inline_and_a_long_one_does_not() {
    for (len, call) in [(100, "[1] in raft"), (INLINE_BYTES_MAX, "[1] in ledger")] {
        let member = Member::start();
        let answer = member.push(append(1, len));
        assert_eq!(member.next_call(), call);
        member.end_call(Ok(()), answer).unwrap();
    }
}

#[test]
fn after_a_slow_append_the_next_one_is_not_inline() {
    let member = Member::start();
    for (index, call) in [(1, "[1] in raft"), (2, "[2] in ledger")] {
        member.executor.wait_for_standby();
        let answer = member.push(append(index, 100));
        assert_eq!(member.next_call(), call);
        thread::sleep(2 * QUICK_APPEND);
        member.end_call(Ok(()), answer).unwrap();
    }
}

#[test]
fn after_a_quick_append_the_next_one_is_inline() {
    let (member, begun) = (Member::start(), Instant::now());
    member.queue.activity.is_quick.store(false, Ordering::Relaxed);
    // On a busy machine even this ledger may be slow.
    for index in 1.. {
        member.outcomes.send(Ok(())).unwrap();
        member.push(append(index, 100)).blocking_recv().unwrap().unwrap();
        if member.next_call().ends_with("in raft") {
            return assert!(index > 1);
        }
        assert!(begun.elapsed() < TIMEOUT, "no append is inline");
    }
}

#[test]
fn a_panic_in_an_inline_append_closes_the_ledger() {
    let member = Member::start();
    member.push(append(1, 100));
    assert_eq!(member.next_call(), "[1] in raft");
    // The ledger panics without an outcome.
    drop(member.outcomes);
    assert_eq!(member.calls.recv_timeout(TIMEOUT), Err(mpsc::RecvTimeoutError::Disconnected));
}

#[test]
fn a_failed_inline_append_is_reported() {
    let member = Member::start();
    let answer = member.push(append(1, 100));
    assert_eq!(member.next_call(), "[1] in raft");
    let error = member.end_call(Err(unconfirmed()), answer).unwrap_err();
    assert_eq!(error.to_string(), unconfirmed().to_string());
}

#[test]
fn commands_wait_in_order_behind_an_inline_append_that_hangs() {
    let member = Member::start();
    let hanging = member.push(append(1, 100));
    assert_eq!(member.next_call(), "[1] in raft");
    let [_, batch] = [2, 3].map(|index| member.push(append(index, 100)));
    let vote = member.push(with_answer(|done| Command::Vote(Vote::new(2, 1), done)));
    let last = member.push(append(4, 100));
    member.end_call(Ok(()), hanging).unwrap();
    for (call, answer) in [("[2, 3] in ledger", batch), ("vote in ledger", vote), ("[4] in ledger", last)] {
        assert_eq!(member.next_call(), call);
        member.end_call(Ok(()), answer).unwrap();
    }
}

#[test]
fn an_inline_append_does_not_overtake_an_earlier_command() {
    let member = Member::start();
    let ((truncate, truncated), (append, appended)) =
        (with_answer(|done| Command::Truncate(None, done)), append(1, 100));
    // The thread has not woken up yet.
    [truncate, append].into_iter().for_each(|command| member.queue.commands.send(command).unwrap());
    assert!(member.queue.append_here().waiting.is_empty());
    member.queue.wakes.send(()).unwrap();
    for (call, answer) in [("truncate in ledger", truncated), ("[1] in ledger", appended)] {
        assert_eq!(member.next_call(), call);
        member.end_call(Ok(()), answer).unwrap();
    }
}

#[test]
fn an_inline_append_that_finds_the_ledger_taken_wakes_its_thread() {
    let (member, (command, answer)) = (Member::start(), append(1, 100));
    let writer = member.queue.writer.upgrade().unwrap();
    let taken = writer.lock().unwrap();
    member.queue.commands.send(command).unwrap();
    assert!(member.queue.append_here().waiting.is_empty());
    drop(taken);
    assert_eq!(member.next_call(), "[1] in ledger");
    member.end_call(Ok(()), answer).unwrap();
}
