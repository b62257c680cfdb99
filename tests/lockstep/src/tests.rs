#![expect(clippy::disallowed_methods, reason = "these clocks are under test")]

use std::{
    collections::{BTreeSet, HashSet},
    sync::{Mutex, mpsc},
    time::{Duration, Instant, SystemTime},
};

use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Each seed has one outcome, and each of four seeds another.
fn assert_seeded(simulation: &Simulation) {
    let outcomes = || [1, 2, 3, 4].map(|seed| simulation.run(seed));
    assert_eq!(outcomes(), outcomes());
    assert_eq!(BTreeSet::from(outcomes().map(|outcome| outcome.result.unwrap())).len(), 4);
}

#[test]
fn the_seed_decides_the_order_of_threads() {
    assert_seeded(&Simulation::of(|_| {
        let order = Mutex::new(Vec::new());
        let work = |name: char| {
            (0..50).map(|_| (name, Instant::now())).for_each(|event| order.lock().unwrap().push(event))
        };
        thread::scope(|scope| "abc".chars().for_each(|name| drop(scope.spawn(move || work(name)))));
        Ok(format!("{order:?}"))
    }));
}

#[test]
fn the_seed_decides_the_order_of_a_hash_map() {
    assert_seeded(&Simulation::of(|_| Ok(format!("{:?}", (0..20).collect::<HashSet<_>>()))));
}

#[test]
fn sleeps_and_timeouts_pass_in_virtual_time() {
    let simulation = Simulation::of(|_| {
        let ((sender, receiver), begun, wall) = (mpsc::channel(), Instant::now(), SystemTime::now());
        let sleeper = thread::spawn(move || {
            thread::sleep(2 * DAY);
            sender.send(()).unwrap();
            thread::sleep(DAY);
        });
        let days = |span: Duration| span.as_secs() / DAY.as_secs();
        let waits =
            [DAY, 9 * DAY].map(|within| (receiver.recv_timeout(within).is_ok(), days(begun.elapsed())));
        sleeper.join().unwrap();
        Ok(format!("{waits:?} {}", days(wall.elapsed().unwrap())))
    });
    assert_eq!(simulation.run(1).result.unwrap(), "[(false, 1), (true, 2)] 3");
}

#[test]
fn an_error_a_panic_in_any_thread_a_deadlock_and_an_exit_fail_the_run() {
    let simulation = Simulation::of(|seed| {
        match seed {
            0 => return Err("refused".to_owned()),
            1 => drop(thread::spawn(|| panic!("planted")).join()),
            2 => thread::park(),
            _ => process::exit(0),
        }
        Ok(String::new())
    });
    for (seed, cause) in (0..).zip(["refused", "planted", "deadlock", "no outcome"]) {
        let error = simulation.run(seed).result.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}
