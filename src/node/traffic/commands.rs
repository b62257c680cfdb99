//! The counters of the Redis port: its connections, and its commands by name.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use emberkeep_storage::internal::histogram::{Distribution, Histogram};

use super::per_thread::PerThread;

/// Different commands that can share one reading of the clock.
const TALLY_LEN: usize = 8;

/// The counts since startup, or since `CONFIG RESETSTAT`.
#[derive(Debug)]
pub struct Counters {
    /// Connections that were accepted.
    pub connections: AtomicU64,
    /// Connections beyond the limit.
    pub refused: AtomicU64,
    /// Requests, including unknown commands.
    pub commands: AtomicU64,
    /// Replies that were errors.
    pub errors: AtomicU64,
    /// Bytes that clients have sent.
    pub read_bytes: AtomicU64,
    /// Bytes that were sent to clients.
    pub written_bytes: AtomicU64,
    /// Calls of `EVALSHA` with a digest that the server does not know.
    pub unknown_scripts: AtomicU64,
    /// Connections that were closed because they did not take their replies.
    pub slow_readers: AtomicU64,
    /// Connections that are open. A reset does not change this.
    pub connected: AtomicU64,
    /// The counters of each command.
    pub by_command: Commands,
}

impl Counters {
    pub(super) fn new(names: Vec<&'static str>) -> Counters {
        let (connections, refused, commands, errors, read_bytes) = Default::default();
        let (written_bytes, unknown_scripts, slow_readers, connected) = Default::default();
        Counters {
            connections,
            refused,
            commands,
            errors,
            read_bytes,
            written_bytes,
            unknown_scripts,
            slow_readers,
            connected,
            by_command: Commands::new(names),
        }
    }

    /// Resets all counters except the open connections.
    pub fn reset(&self) {
        let counters = [
            &self.connections,
            &self.refused,
            &self.commands,
            &self.errors,
            &self.read_bytes,
            &self.written_bytes,
            &self.unknown_scripts,
            &self.slow_readers,
        ];
        counters.into_iter().for_each(|counter| counter.store(0, Ordering::Relaxed));
        self.by_command.reset();
    }
}

/// Calls of each command.
#[derive(Debug)]
pub struct Commands {
    names: Vec<&'static str>,
    counts: PerThread<Counts>,
}

#[derive(Debug)]
struct Counts {
    times: Histogram,
    /// Calls that are not in `times`.
    untimed: AtomicU64,
    errors: AtomicU64,
    /// How many of the errors were refusals before the command ran.
    rejected: AtomicU64,
}

/// The counts of one command.
#[derive(Clone, Debug)]
pub struct Command {
    /// The name, in lower case.
    pub name: &'static str,
    /// How often the command was called.
    pub calls: u64,
    /// How often the reply was an error, including calls that were refused before the command ran.
    pub errors: u64,
    /// Run times in nanoseconds, without the wait for the log. Blocking commands are not included.
    pub times: Distribution,
}

impl Commands {
    fn new(names: Vec<&'static str>) -> Commands {
        let new_row = || Counts {
            times: Histogram::of_times(Duration::from_micros(5)),
            untimed: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
        };
        Commands { counts: PerThread::new(names.len(), new_row), names }
    }

    /// Counts the commands of a tally, which ran in this time, and empties it. Each gets an equal share.
    pub fn add(&self, tally: &mut Tally, took: Duration) {
        let commands = &tally.commands[..tally.len];
        let total: u64 = commands.iter().map(|(_, calls)| u64::from(*calls)).sum();
        if let Some(share) = (took.as_nanos() as u64).checked_div(total) {
            let counts = self.counts.own();
            commands.iter().for_each(|(command, calls)| {
                counts[usize::from(*command)].times.add_many(share, (*calls).into());
            });
        }
        tally.len = 0;
    }

    /// Counts a blocking command, without its run time.
    pub fn add_untimed(&self, command: usize) {
        self.counts.own()[command].untimed.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an error reply.
    pub fn add_error(&self, command: usize) {
        self.counts.own()[command].errors.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an error reply to a command that has not run.
    pub(crate) fn add_rejection(&self, command: usize) {
        self.add_error(command);
        self.counts.own()[command].rejected.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of calls of this command that were refused before it ran.
    pub(crate) fn rejected(&self, name: &str) -> u64 {
        let copies = self
            .names
            .iter()
            .position(|known| *known == name)
            .into_iter()
            .flat_map(|number| self.counts.row(number));
        copies.map(|counts| counts.rejected.load(Ordering::Relaxed)).sum()
    }

    fn reset(&self) {
        for counts in self.counts.rows() {
            counts.times.reset();
            [&counts.untimed, &counts.errors, &counts.rejected]
                .iter()
                .for_each(|counter| counter.store(0, Ordering::Relaxed));
        }
    }

    /// The commands that were sent.
    pub fn report(&self) -> Vec<Command> {
        let report = |(number, name): (usize, &&'static str)| {
            let mut copies = self.counts.row(number);
            let first = copies.next()?;
            let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
            let (mut times, mut untimed, mut errors) =
                (first.times.read(), load(&first.untimed), load(&first.errors));
            for copy in copies {
                times.and(&copy.times.read());
                untimed += load(&copy.untimed);
                errors += load(&copy.errors);
            }
            Some(Command { name, calls: times.count() + untimed, errors, times })
        };
        let reports = self.names.iter().enumerate().filter_map(report);
        reports.filter(|report| report.calls + report.errors > 0).collect()
    }
}

/// The commands of a connection that ran since the clock was last read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    commands: [(u16, u32); TALLY_LEN],
    len: usize,
}

impl Tally {
    /// Adds a command, by its index in the table. Returns false if the tally is full: then read the clock.
    pub fn add(&mut self, command: usize) -> bool {
        let command = command as u16;
        match self.commands.iter_mut().take(self.len).find(|(known, _)| *known == command) {
            Some((_, calls)) => *calls += 1,
            None => {
                self.commands[self.len] = (command, 1);
                self.len += 1;
            }
        }
        self.len < TALLY_LEN
    }

    /// Whether no command waits to be counted.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_ran_together_share_the_time() {
        let commands = Commands::new(vec!["del", "get", "set"]);
        let mut tally = Tally::default();
        assert!([1, 2, 1, 1].into_iter().all(|command| tally.add(command)));
        commands.add(&mut tally, Duration::from_nanos(400));
        assert!(tally.is_empty());
        commands.add(&mut tally, Duration::from_secs(1));
        commands.add_untimed(2);
        commands.add_error(2);
        let report = commands.report();
        let counted: Vec<_> = report.iter().map(|c| (c.name, c.calls, c.errors, c.times.sum)).collect();
        assert_eq!(counted, [("get", 3, 0, 300), ("set", 2, 1, 100)]);
        commands.reset();
        assert!(commands.report().is_empty());
    }

    #[test]
    fn a_tally_says_when_it_is_full() {
        let mut tally = Tally::default();
        let rooms = [0, 1, 2, 3, 4, 5, 6, 0, 7].map(|command| tally.add(command));
        assert_eq!(rooms, [true, true, true, true, true, true, true, true, false]);
    }
}
