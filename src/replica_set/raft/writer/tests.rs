use std::time::Duration;

use emberkeep_storage::internal::unconfirmed;
use openraft::{EntryPayload, type_config::TypeConfigExt as _};

use super::*;
use crate::replica_set::raft::{Group, types::LogId};

const TIMEOUT: Duration = Duration::from_secs(60);

type Answer = oneshot::Receiver<io::Result<()>>;

/// Announces each call, and then waits for the test to say how it ends.
struct Stepped {
    calls: Sender<String>,
    outcomes: Receiver<Result<()>>,
}

impl Stepped {
    fn call(&self, what: &str) -> Result<()> {
        self.calls.send(what.to_owned()).unwrap();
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
    commands: Sender<Command>,
    calls: Receiver<String>,
    outcomes: Sender<Result<()>>,
}

impl Member {
    fn start() -> Member {
        let ((announce, calls), (outcomes, steps)) = (mpsc::channel(), mpsc::channel());
        let (commands, _) = start(Stepped { calls: announce, outcomes: steps }, State::default()).unwrap();
        Member { commands, calls, outcomes }
    }

    fn push(&self, (command, answer): (Command, Answer)) -> Answer {
        self.commands.send(command).unwrap();
        answer
    }

    fn next_call(&self) -> String {
        self.calls.recv_timeout(TIMEOUT).unwrap()
    }

    /// Ends the running call, and returns the answer to its command.
    fn end_call(&self, outcome: Result<()>, mut answer: Answer) -> io::Result<()> {
        assert!(answer.try_recv().is_err(), "answered before it is durable");
        self.outcomes.send(outcome).unwrap();
        answer.blocking_recv().unwrap()
    }
}

fn append(index: u64) -> (Command, Answer) {
    append_of(index, 100)
}

fn append_of(index: u64, bytes: usize) -> (Command, Answer) {
    let payload = EntryPayload::Normal(Group { last: index, frames: vec![0; bytes].into() });
    let entry = Entry { log_id: LogId::new(1.into(), index), payload };
    let (done, answer) = Types::oneshot();
    (Command::Append(vec![entry], IOFlushed::signal(done)), answer)
}

fn with_answer(command: impl FnOnce(Done) -> Command) -> (Command, Answer) {
    let (done, answer) = oneshot::channel();
    (command(done), answer)
}

#[test]
fn a_panic_in_an_append_closes_the_ledger() {
    let member = Member::start();
    member.push(append(1));
    assert_eq!(member.next_call(), "[1]");
    // The ledger panics without an outcome.
    drop(member.outcomes);
    assert_eq!(member.calls.recv_timeout(TIMEOUT), Err(mpsc::RecvTimeoutError::Disconnected));
}

#[test]
fn a_failed_append_is_reported() {
    let member = Member::start();
    let answer = member.push(append(1));
    assert_eq!(member.next_call(), "[1]");
    let error = member.end_call(Err(unconfirmed()), answer).unwrap_err();
    assert_eq!(error.to_string(), unconfirmed().to_string());
}

#[test]
fn commands_wait_in_order_behind_an_append_that_hangs() {
    let member = Member::start();
    let hanging = member.push(append(1));
    assert_eq!(member.next_call(), "[1]");
    let [_, batch] = [2, 3].map(|index| member.push(append(index)));
    let vote = member.push(with_answer(|done| Command::Vote(Vote::new(2, 1), done)));
    let last = member.push(append(4));
    member.end_call(Ok(()), hanging).unwrap();
    for (call, answer) in [("[2, 3]", batch), ("vote", vote), ("[4]", last)] {
        assert_eq!(member.next_call(), call);
        member.end_call(Ok(()), answer).unwrap();
    }
}

/// On a full disk a record must fit into a segment, or into the file that was reserved for one long entry.
#[test]
fn a_backlog_makes_no_record_long_and_a_long_entry_has_its_own() {
    let member = Member::start();
    let hanging = member.push(append(1));
    assert_eq!(member.next_call(), "[1]");
    let megabytes = [5, 5, 5, 20, 1, 1];
    let mut answers =
        Vec::from_iter((2..).zip(megabytes).map(|(at, len)| member.push(append_of(at, len << 20))));
    member.end_call(Ok(()), hanging).unwrap();
    for record in ["[2, 3]", "[4]", "[5]"] {
        assert_eq!(member.next_call(), record);
        member.outcomes.send(Ok(())).unwrap();
    }
    assert_eq!(member.next_call(), "[6, 7]");
    member.end_call(Ok(()), answers.pop().unwrap()).unwrap();
}
