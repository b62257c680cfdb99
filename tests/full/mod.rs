//! The real binary on a real disk that is full: a file system of a few MiB that belongs to the test.
//!
//! The simulated disk only models what the operating system does at its limit: an allocation that fails half way, directories,
//! blocks that are freed late. The promises are the same: writes are refused with a clear message, deletes and reads continue,
//! writes work again as soon as there is space, and every start works, although another program has always taken the free
//! space.
//!
//! `.ci/run full` makes the file systems (tmpfs, ext4) and runs these tests on each; the place is in
//! `EMBERKEEP_SMALL_DISK`. Not here: power cuts (`storage/tests/promises/space.rs`).

#![expect(clippy::disallowed_methods, reason = "these tests look at real files from outside, in real time")]

mod book;
mod disk;
mod load;

use std::{
    net::SocketAddr,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use self::{
    book::Book,
    disk::Disk,
    load::{Worker, delete, put, request},
};
use crate::support::{
    client::{self, Connection},
    process::Process,
};

/// A running server and its address.
struct Server {
    process: Process,
    address: SocketAddr,
}

/// Clients that write at the same time.
const WORKERS: u64 = 4;
/// Nothing here takes longer, unless it never happens.
const PATIENCE: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs a small file system of its own: .ci/run full"]
fn a_full_disk_is_survived_with_always() {
    survives_a_full_disk("always");
}

#[test]
#[ignore = "needs a small file system of its own: .ci/run full"]
fn a_full_disk_is_survived_with_interval() {
    survives_a_full_disk("interval");
}

#[test]
#[ignore = "needs a small file system of its own: .ci/run full"]
fn a_full_disk_is_survived_with_never() {
    survives_a_full_disk("never");
}

/// Regression: a burst was refused nine seconds of ten, and a disk that had been filled stayed full for ever.
#[test]
#[ignore = "needs a small file system of its own: .ci/run full"]
fn a_small_disk_takes_a_burst_and_takes_writes_again_after_deletes() {
    let disk = Disk::taken_and_emptied();
    let server = serve(&disk, "never");
    let (mut worker, mut client) = (Worker::new(1), connect(&server));
    // Writes several times what the disk holds, to keys with some 400 KB of values.
    for n in 0..12_000 {
        let reply = put(&mut client, &mut worker.book, &format!("burst-{}", n % 60));
        assert_ne!(reply.status, 507, "write {n}: {}", String::from_utf8_lossy(&reply.body));
    }
    worker.write_until_refused(&mut client);
    let present = worker.book.present();
    let deleted = &present[..present.len() * 6 / 10];
    for key in deleted {
        assert_eq!(delete(&mut client, &mut worker.book, key), 204, "{key}");
    }
    let waited = writes_come_back(&mut worker.book, &server);
    println!("writes came back {} ms after {} deletes", waited.as_millis(), deleted.len());
    worker.book.holds(&mut client, "after the deletes");
    stop(server);
}

fn survives_a_full_disk(fsync: &str) {
    let disk = Disk::taken_and_emptied();
    let mut workers: Vec<Worker> = (0..WORKERS).map(Worker::new).collect();
    disk.fill(Some(6 << 20));
    let mut server = serve(&disk, fsync);

    let refused = each(&mut workers, &server, Worker::write_until_refused);
    for reply in refused {
        assert_eq!(reply.status, 507);
        assert_eq!(reply.header("content-type"), Some("application/problem+json"));
        let body = String::from_utf8(reply.body).unwrap();
        assert!(body.contains("storage-full") && body.contains("disk is full"), "{body}");
    }
    holds(&workers, &server, "full");
    let refused = each(&mut workers, &server, Worker::delete_some);
    assert_eq!(refused.into_iter().sum::<usize>(), 0, "deletes are refused");
    holds(&workers, &server, "full, some deleted");

    refuses(&disk, &mut workers[0].book, &server);
    disk.give_back();
    let waited = writes_come_back(&mut workers[0].book, &server);
    println!("{fsync}: writes came back {} ms after the space", waited.as_millis());

    disk.fill(None);
    each(&mut workers, &server, Worker::write_until_refused);
    killed_under_load(&mut workers, &mut server);
    for start in 1..=5 {
        disk.fill(None);
        server = serve_while_others_fill(&disk, fsync);
        holds(&workers, &server, &format!("start {start} on a full disk"));
        refuses(&disk, &mut workers[0].book, &server);
        // Some of the deletes find room, the others are refused.
        each(&mut workers, &server, Worker::delete_some);
        if start % 2 == 0 {
            killed_under_load(&mut workers, &mut server);
        } else {
            server.process.kill();
        }
    }

    // A clean stop, and a kill after it.
    for _ in 0..2 {
        disk.fill(None);
        server = serve(&disk, fsync);
        stop(server);
        disk.fill(None);
        server = serve(&disk, fsync);
        holds(&workers, &server, "after a clean stop");
        server.process.kill();
    }

    server = serve(&disk, fsync);
    refuses(&disk, &mut workers[0].book, &server);
    disk.give_back();
    writes_come_back(&mut workers[0].book, &server);
    stop(server);
    server = serve(&disk, fsync);
    assert!(server.process.output().contains("after a clean stop"), "{}", server.process.output());
    holds(&workers, &server, "space is back");
    server.process.kill();
}

/// Starts the server with segments so small that the disk holds many. Returns when it serves.
fn serve(disk: &Disk, fsync: &str) -> Server {
    let flags = ["--segment-size", "1MiB", "--fsync", fsync, "--max-memory", "256MiB"];
    let mut process = Process::serve(&disk.data_dir(), &flags);
    let address = process.address().unwrap();
    Server { process, address }
}

/// Starts the server while another program takes each byte that the start frees at once.
fn serve_while_others_fill(disk: &Disk, fsync: &str) -> Server {
    let serving = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !serving.load(Ordering::SeqCst) {
                disk.fill(None);
            }
        });
        // Also if the start fails: otherwise the other thread would never end.
        let outcome = catch_unwind(AssertUnwindSafe(|| serve(disk, fsync)));
        serving.store(true, Ordering::SeqCst);
        outcome.unwrap_or_else(|failed| resume_unwind(failed))
    })
}

/// Sends SIGTERM and waits for the end, which must be clean.
fn stop(mut server: Server) {
    server.process.signal("TERM");
    let status = server.process.wait();
    assert!(status.success(), "{status}, it said:\n{}", server.process.output());
}

fn connect(server: &Server) -> Connection {
    client::connect(server.address).expect("the server listens")
}

/// Runs `act` for all workers at the same time, each over a connection of its own.
fn each<T: Send>(
    workers: &mut [Worker],
    server: &Server,
    act: impl Fn(&mut Worker, &mut Connection) -> T + Sync,
) -> Vec<T> {
    let (act, address) = (&act, server.address);
    thread::scope(|scope| {
        let running: Vec<_> = workers
            .iter_mut()
            .map(|worker| scope.spawn(move || act(worker, &mut client::connect(address).unwrap())))
            .collect();
        running.into_iter().map(|r| r.join().expect("the failure is told above")).collect()
    })
}

/// SIGKILL while all of them write and delete. Requests without an answer may have taken effect or not.
fn killed_under_load(workers: &mut [Worker], server: &mut Server) {
    let address = server.address;
    thread::scope(|scope| {
        for worker in workers {
            scope.spawn(move || worker.go_on_until_it_breaks(&mut client::connect(address).unwrap()));
        }
        thread::sleep(Duration::from_millis(150));
        server.process.kill();
    });
}

/// Asserts that everything acknowledged is there, and nothing that was deleted.
fn holds(workers: &[Worker], server: &Server, what: &str) {
    let mut client = connect(server);
    for worker in workers {
        worker.book.holds(&mut client, what);
    }
}

/// Takes the free space until a write is refused. An unfinished snapshot may free some again.
fn refuses(disk: &Disk, book: &mut Book, server: &Server) {
    let (mut client, begun) = (connect(server), Instant::now());
    loop {
        disk.fill(None);
        let reply = put(&mut client, book, "probe");
        if reply.status == 507 {
            return;
        }
        assert!(begun.elapsed() < PATIENCE, "writes are never refused");
    }
}

/// Waits until a write is taken, without a restart. Returns how long that took.
fn writes_come_back(book: &mut Book, server: &Server) -> Duration {
    let (mut client, begun) = (connect(server), Instant::now());
    while put(&mut client, book, "probe").status == 507 {
        assert!(begun.elapsed() < PATIENCE, "writes never come back");
        thread::sleep(Duration::from_millis(10));
    }
    let waited = begun.elapsed();
    assert_eq!(request(&mut client, "GET", "probe", &[]).status, 200);
    delete(&mut client, book, "probe");
    waited
}
