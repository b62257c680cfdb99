//! Instants that clients send and receive follow the system clock, whatever time the log has recorded.

use std::{sync::Arc, time::Duration};

use emberkeep_storage::{
    Background, Clock, Components, Settings,
    internal::sim::{clock::SimClock, disk::SimDisk},
};

use super::fixture::Local;
use crate::support::wire::{Client, Value};

const YEAR_MS: i64 = 365 * 86_400_000;

/// A client of a server on simulated clocks.
struct Session {
    clock: SimClock,
    client: Client,
    _local: Local,
}

impl Session {
    fn start(disk: &SimDisk, clock: &SimClock) -> Session {
        let components = Components {
            vfs: Arc::new(disk.clone()),
            clock: Arc::new(clock.clone()),
            seed: [1; 32],
            background: Background::Threads,
            policy: None,
        };
        let local = Local::on(Settings::new("/data"), components);
        Session { clock: clock.clone(), client: local.connect(), _local: local }
    }

    fn now(&self) -> u64 {
        self.clock.wall().0
    }

    #[track_caller]
    fn says(&mut self, command: &str, reply: &str) {
        assert_eq!(self.client.say(command).to_string(), reply, "{command}");
    }

    /// Every command that takes or gives an instant agrees with the system clock, and a lifetime is exact.
    #[track_caller]
    fn follows_its_clock(&mut self) {
        let now = self.now();
        let (at, at_secs) = (now + 60_000, now / 1000 + 60);
        self.says("TIME", &format!("[\"{}\", \"{}\"]", now / 1000, now % 1000 * 1000));
        for (command, deadline) in [
            (format!("SET k v PXAT {at}"), at),
            (format!("SET k v EXAT {at_secs}"), at_secs * 1000),
            ("SET k v EX 60".to_owned(), at),
            (format!("SET k v GET PXAT {at}"), at),
            (format!("GETEX k EXAT {at_secs}"), at_secs * 1000),
            (format!("PEXPIREAT k {at}"), at),
            (format!("EXPIREAT k {at_secs}"), at_secs * 1000),
            ("PEXPIRE k 60000".to_owned(), at),
            (format!("MSETEX 1 k v PXAT {at}"), at),
        ] {
            assert!(!self.client.say(&command).is_error(), "{command}");
            self.says("PEXPIRETIME k", &format!(":{deadline}"));
            self.says("EXPIRETIME k", &format!(":{}", deadline / 1000));
            self.says("PTTL k", &format!(":{}", deadline - now));
        }
        let Value::Bulk(dump) = self.client.say("DUMP k") else { panic!("k is there") };
        let at_text = at.to_string();
        let restore: [&[u8]; 6] = [b"RESTORE", b"k", at_text.as_bytes(), &dump, b"REPLACE", b"ABSTTL"];
        let restored = self.client.run(&restore);
        assert_eq!(restored.to_string(), "+OK");
        self.says("PEXPIRETIME k", &format!(":{at}"));
        self.says(&format!("SET past v PXAT {}", now - 1), "+OK");
        self.says("EXISTS past", ":0");
        self.says("SAVE", "+OK");
        self.says("LASTSAVE", &format!(":{}", now / 1000));

        self.clock.advance(Duration::from_millis(59_999));
        self.says("GET k", "\"v\"");
        self.clock.advance(Duration::from_millis(1));
        self.says("GET k", "nil");
    }
}

/// Regression: `SET … EXAT` answered OK, and the key was gone at once.
#[test]
fn after_one_start_with_a_clock_that_was_a_year_ahead_absolute_deadlines_follow_the_clock() {
    let (disk, clock) = (SimDisk::new(), SimClock::new());
    clock.jump_wall(YEAR_MS);
    let mut ahead = Session::start(&disk, &clock);
    ahead.says("SET old v EX 3600", "+OK");
    drop(ahead);
    clock.jump_wall(-YEAR_MS);
    let mut server = Session::start(&disk, &clock);
    // A lifetime that began before is still exact.
    server.says("PTTL old", ":3600000");
    server.says("PEXPIRETIME old", &format!(":{}", clock.wall().0 + 3_600_000));
    server.follows_its_clock();
}

#[test]
fn after_the_clock_was_set_while_the_server_runs_absolute_deadlines_follow_it() {
    let clock = SimClock::new();
    let mut server = Session::start(&SimDisk::new(), &clock);
    server.follows_its_clock();
    for jump in [YEAR_MS, -YEAR_MS, -3_600_000, 1500] {
        server.says("SET old v EX 3600", "+OK");
        clock.jump_wall(jump);
        server.says("PTTL old", ":3600000");
        server.follows_its_clock();
    }
}
