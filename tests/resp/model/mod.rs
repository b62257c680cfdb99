//! Random commands from several connections against a plain model, with kills, snapshots and a clock that jumps.
//!
//! The engine runs on the simulated disk and the simulated clock, the port over real TCP. Each command waits for the reply to
//! the one before, and goes over a random connection, so that the model knows each reply. A kill leaves only what the disk has;
//! in the mode `always` that is every acknowledged write. Between commands the clock jumps by seconds to hours, so that a run
//! of minutes covers days of deadlines.
//!
//! `EMBERKEEP_SEED` repeats a run, which prints it. `EMBERKEEP_MODEL_SECONDS` is the duration of the long run.

mod plain;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use emberkeep_storage::{
    Background, Clock, Components, Settings, UnixMillis,
    internal::sim::{clock::SimClock, disk::SimDisk},
};

use self::plain::{Data, FORMS, Model, array, maybe, ranked};
use super::{
    fixture::Local,
    generate::{Generator, Words},
};
use crate::support::{
    budget,
    size::{number, seed},
    wait::eventually,
    wire::{Client, Value, ValueExt, shown, words},
};

const CONNECTIONS: usize = 4;

/// The error says where the server differs from the model.
type Verdict = Result<(), String>;

struct World {
    generator: Generator,
    clock: SimClock,
    disk: SimDisk,
    starts: u64,
    clients: Vec<Client>,
    server: Option<Local>,
    model: Model,
    /// Time that has passed on the simulated clock.
    passed: Duration,
}

impl World {
    fn new(seed: u64) -> World {
        let mut world = World {
            generator: Generator::new(FORMS, seed),
            clock: SimClock::new(),
            disk: SimDisk::new(),
            starts: 0,
            server: None,
            clients: Vec::new(),
            model: Model::default(),
            passed: Duration::ZERO,
        };
        world.start();
        world.pass(Duration::ZERO);
        world
    }

    fn start(&mut self) {
        self.starts += 1;
        // Only the current content is used, never what a power cut would leave.
        self.disk.stop_recording();
        let components = Components {
            vfs: Arc::new(self.disk.clone()),
            clock: Arc::new(self.clock.clone()),
            seed: [self.starts as u8; 32],
            background: Background::Threads,
            policy: None,
        };
        let mut settings = Settings::new("/data");
        settings.segment_bytes = 256 << 10;
        settings.checkpoint_bytes = 1 << 20;
        let server = self.server.insert(Local::on(settings, components));
        self.clients = (0..CONNECTIONS).map(|_| server.connect()).collect();
    }

    /// Kills the server, and starts it over what the operating system has kept.
    fn kill(&mut self) {
        self.restart_on(self.disk.after_kill());
    }

    fn restart_on(&mut self, disk: SimDisk) {
        self.clients.clear();
        self.server = None;
        self.disk = disk;
        self.start();
    }

    fn below(&mut self, end: usize) -> u64 {
        self.generator.below(end) as u64
    }

    fn pass(&mut self, span: Duration) {
        self.clock.advance(span);
        self.passed += span;
        let UnixMillis(now) = self.clock.wall();
        self.model.advance(now);
    }

    fn run(&mut self, client: usize, args: &Words) -> Verdict {
        let reply = self.clients[client].run(args);
        same(&shown(args), &reply, &self.model.apply(args, &reply))
    }

    /// Runs one command over one of the connections, or several in a transaction.
    fn step(&mut self) -> Verdict {
        let client = self.generator.below(CONNECTIONS);
        if self.below(6) > 0 {
            let args = self.generator.command("any");
            return self.run(client, &args);
        }
        let commands: Vec<Words> = (0..=self.below(5)).map(|_| self.generator.command("any")).collect();
        self.clients[client].say("MULTI");
        for args in &commands {
            assert_eq!(self.clients[client].run(args).to_string(), "+QUEUED");
        }
        if self.below(4) == 0 {
            assert_eq!(self.clients[client].say("DISCARD").to_string(), "+OK");
            return Ok(());
        }
        let replies = self.clients[client].say("EXEC");
        assert_eq!(replies.items().len(), commands.len());
        commands.iter().zip(replies.items()).try_for_each(|(args, reply)| {
            same(&format!("in a transaction, {}", shown(args)), reply, &self.model.apply(args, reply))
        })
    }

    fn round(&mut self) -> Verdict {
        for _ in 0..40 {
            self.step()?;
            if self.below(8) == 0 {
                let span = Duration::from_millis(self.below(90_000));
                self.pass(span);
            }
            match self.below(200) {
                // The snapshot overlaps with the next commands, or with the kill. It is refused while another one runs.
                0 | 1 => drop(self.clients[0].say("BGSAVE")),
                2 => self.save(),
                _ => {}
            }
        }
        if self.below(3) == 0 {
            let span = Duration::from_secs(self.below(5400));
            self.pass(span);
        }
        if self.below(4) == 0 {
            self.kill();
        }
        self.check()
    }

    fn save(&mut self) {
        eventually(|| self.clients[0].say("SAVE").to_string() == "+OK");
    }

    /// Compares all entries with the model.
    fn check(&mut self) -> Verdict {
        let client = &mut self.clients[0];
        let instant = |deadline: Option<u64>| Value::Int(deadline.map_or(-1, |deadline| deadline as i64));
        let mut expect = |line: String, expected: Value| {
            let mut reply = client.say(&line);
            if let (Value::Array(items), Some("KEYS" | "SMEMBERS" | "HKEYS")) =
                (&mut reply, line.split(' ').next())
            {
                items.sort_by_cached_key(ValueExt::text);
            }
            same(&line, &reply, &expected)
        };
        for (key, held) in &self.model.keys {
            match &held.data {
                Data::Text(text) => expect(format!("GET {key}"), maybe(Some(text.clone())))?,
                Data::List(list) => expect(format!("LRANGE {key} 0 -1"), array(list.clone()))?,
                Data::Set(set) => expect(format!("SMEMBERS {key}"), array(set.clone()))?,
                Data::Sorted(scores) => {
                    expect(format!("ZRANGE {key} 0 -1 WITHSCORES"), array(ranked(scores).concat()))?;
                }
                Data::Hash(hash) => {
                    let fields: Vec<String> = hash.keys().cloned().collect();
                    let (count, names) = (fields.len(), fields.join(" "));
                    expect(format!("HKEYS {key}"), array(fields))?;
                    expect(
                        format!("HMGET {key} {names}"),
                        array(hash.values().map(|(value, _)| value.clone())),
                    )?;
                    let deadlines = hash.values().map(|(_, deadline)| instant(*deadline)).collect();
                    expect(format!("HPEXPIRETIME {key} FIELDS {count} {names}"), Value::Array(deadlines))?;
                }
            }
            expect(format!("PEXPIRETIME {key}"), instant(held.deadline))?;
        }
        expect("KEYS *".to_owned(), array(self.model.keys.keys().cloned()))
    }
}

fn same(what: &str, reply: &Value, expected: &Value) -> Verdict {
    if reply == expected { Ok(()) } else { Err(format!("{what}\n  model {expected}\n  ours  {reply}")) }
}

/// Runs until `done` returns true. `done` gets the number of rounds and the time that has passed.
fn run(seed: u64, done: impl Fn(u64, Duration) -> bool) {
    let mut world = World::new(seed);
    let mut rounds = 0;
    while !done(rounds, world.passed) {
        world.round().unwrap_or_else(|difference| panic!("round {rounds}: {difference}"));
        rounds += 1;
    }
    println!("{rounds} rounds, {} starts, {} s of the clock", world.starts, world.passed.as_secs());
}

#[test]
fn every_reply_is_that_of_the_model_through_kills_and_a_day_of_the_clock() {
    budget::reserve(4);
    run(seed(), |rounds, passed| rounds >= 100 && passed >= Duration::from_secs(24 * 3600));
}

#[test]
#[ignore = "takes minutes: .ci/run model, or by hand with EMBERKEEP_MODEL_SECONDS and EMBERKEEP_SEED"]
#[expect(clippy::disallowed_methods, reason = "it goes on as long as it was given time")]
fn every_reply_matches_the_model_in_a_long_run() {
    let seconds = number("EMBERKEEP_MODEL_SECONDS").unwrap_or(60);
    let until = Instant::now() + Duration::from_secs(seconds);
    run(seed(), |_, _| Instant::now() > until);
}

#[test]
fn an_edit_that_is_lost_or_applied_twice_is_noticed() {
    let command = |line: &str| words(line).into_iter().map(String::into_bytes).collect::<Words>();
    for (first, edit) in [
        ("RPUSH k a b c", "RPUSH k d"),
        ("RPUSH k a b c", "LPOP k 1"),
        ("RPUSH k a b c", "LMOVE k other LEFT RIGHT"),
        ("HSET k n 1", "HINCRBY k n 1"),
        ("SADD k a b c", "SPOP k"),
        ("ZADD k 1 a", "ZINCRBY k 1 a"),
    ] {
        for fault in ["none", "lost", "twice"] {
            let mut world = World::new(1);
            world.run(0, &command(first)).unwrap();
            world.save();
            let without_edit = world.disk.after_kill();
            world.run(0, &command(edit)).unwrap();
            if fault == "twice" {
                world.clients[0].say(edit);
            }
            if fault == "lost" {
                world.restart_on(without_edit)
            } else {
                world.kill()
            }
            let verdict = world.check();
            assert_eq!(verdict.is_ok(), fault == "none", "{edit}, fault={fault}: {verdict:?}");
        }
    }
}
