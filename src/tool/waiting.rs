//! Shows the running operations of a cluster while a tool waits for one.

use std::{
    fmt,
    sync::mpsc::{self, Receiver},
    thread,
    time::Duration,
};

use emberkeep_client::internal::Address;

use super::{node::ask_status, progress::say};
use crate::{node::operations::Operation, settings::units::show_bytes};

/// How often a waiting tool reads and shows the status.
const SHOW_EVERY: Duration = Duration::from_secs(2);

/// Formats an operation as one line of text.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}:", if self.stalled { "STALLED " } else { "" }, self.description)?;
        if self.bytes_done > 0 || self.bytes_left.is_some() {
            write!(f, " {} done,", show_bytes(self.bytes_done))?;
        }
        self.bytes_left.iter().try_for_each(|left| write!(f, " {} left,", show_bytes(*left)))?;
        write!(f, " last progress {} s ago", self.idle_ms / 1000)?;
        // A problem of a few seconds is part of many operations, and its advice would mislead.
        self.problem.iter().filter(|_| self.stalled).try_for_each(|problem| write!(f, " ({problem})"))
    }
}

/// Runs `wait`, and meanwhile prints the operations that `node` knows on stderr.
pub(super) fn with_progress<T>(node: &Address, wait: impl FnOnce() -> T) -> T {
    let (node, (end, ended)) = (node.clone(), mpsc::channel());
    let operations = move || Some(ask_status(&node).unwrap_or_default().operations().to_vec());
    // The thread is not joined, because its request may hang.
    thread::spawn(move || show_until(&ended, operations));
    let outcome = wait();
    end.send(()).ok();
    outcome
}

/// Prints the running `operations` on stderr until the outcome arrives. `None`: `operations` has given up before that.
pub(super) fn show_until<T>(
    outcome: &Receiver<T>,
    mut operations: impl FnMut() -> Option<Vec<Operation>>,
) -> Option<T> {
    loop {
        if let Ok(outcome) = outcome.recv_timeout(SHOW_EVERY) {
            return Some(outcome);
        }
        let running = operations();
        if let Ok(outcome) = outcome.try_recv() {
            return Some(outcome);
        }
        running?.iter().for_each(say);
    }
}
