//! What replicas cost: how fast the log is transferred, how much memory a replica that stops reading costs its primary, and
//! what clients notice while a new replica copies everything.
//!
//! ```text
//! cargo build --release && cargo run --release -p emberkeep-benches --bin replication -- [--markdown] [--mib 1024]
//! ```
//!
//! The speed of a replica is compared with two limits of the same run: a receiver that discards the log, and the disk under
//! synced writes of the same size.

#![expect(clippy::disallowed_methods, reason = "it measures real servers and a real disk")]

use std::{
    fs::File,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use emberkeep_benches::{
    draw, key,
    peer::{Kind, Server, emberkeep},
    report::{self, Flags, circumstances},
};
use emberkeep_storage::internal::Position;

const VALUE_LEN: usize = 64 << 10;
/// Bytes of each synced write: a replica appends as many at once.
const SYNC_LEN: usize = 8 << 20;
/// Latencies without and during a copy are measured in turns. The medians count.
const ROUNDS: usize = 5;
const NETWORK_BYTES_PER_MS: usize = 125_000;

fn main() {
    let mut flags = Flags::parse("replication.rs");
    let mib = flags.take("mib", 1024u64);
    let markdown = flags.markdown();
    let dir = tempfile::tempdir().expect("a directory");
    let mut lines = vec![["what", "result", "beside"].map(str::to_owned).to_vec()];
    let mut line =
        |what: &str, result: String, beside: String| lines.push(vec![what.to_owned(), result, beside]);

    let disk = disk(dir.path(), mib);
    let primary = start(&dir.path().join("a"), &["--replica-log", "8GiB", "--max-memory", "none"]);
    fill(&primary, mib);
    let discarded = discard(&primary, mib);
    let (replica, shipped) = ship(&primary, &dir.path().join("b"), mib);
    let best = discarded.min(disk);
    line(
        "log to a replica, MiB/s",
        format!("{shipped:.0}"),
        format!("discarded {discarded:.0}, disk {disk:.0}: {:.2}", shipped / best),
    );
    replica.kill();

    let before = primary.rss(false);
    let stuck = connect(&primary);
    fill(&primary, mib / 4);
    let grown = primary.rss(false).saturating_sub(before) as f64 / f64::from(1 << 20);
    drop(stuck);
    let before = primary.rss(false);
    fill(&primary, mib / 4);
    let usual = primary.rss(false).saturating_sub(before) as f64 / f64::from(1 << 20);
    line(
        "memory of a replica that stops reading, MiB",
        format!("{:.1}", grown - usual),
        format!("grown by {grown:.1}, without it by {usual:.1}"),
    );

    for (read, what) in
        [("1", "p99 of GET while the log is copied, us"), ("0", "p99 of PUT while the log is copied, us")]
    {
        // The first one also waits until the snapshots after filling are done.
        p99(&primary, read);
        let mut rounds: Vec<[f64; 2]> = Vec::new();
        for _ in 0..ROUNDS {
            let alone = p99(&primary, read);
            let is_over = AtomicBool::new(false);
            let during = thread::scope(|scope| {
                scope.spawn(|| copy_slowly(&primary, &is_over));
                let during = p99(&primary, read);
                is_over.store(true, Ordering::Relaxed);
                during
            });
            rounds.push([during, alone]);
        }
        let median = |of: &dyn Fn(&[f64; 2]) -> f64| {
            let mut all: Vec<f64> = rounds.iter().map(of).collect();
            all.sort_by(f64::total_cmp);
            all[all.len() / 2]
        };
        let ratio = median(&|[during, alone]| during / alone);
        let (during, alone) = (median(&|round| round[0]), median(&|round| round[1]));
        line(what, format!("{during:.0}"), format!("alone {alone:.0}: {ratio:.2}"));
    }
    println!("{}", report::table(&circumstances("replication", "always"), &lines, markdown));
}

fn start(dir: &Path, flags: &[&str]) -> Server {
    std::fs::create_dir_all(dir).expect("a directory");
    Server::start(Kind::Emberkeep, dir, flags)
}

/// Synced writes to a file, MiB/s.
fn disk(dir: &Path, mib: u64) -> f64 {
    let mut bytes = vec![0; SYNC_LEN];
    draw(1, &mut bytes);
    let mut file = File::create(dir.join("floor")).expect("a file");
    let begun = Instant::now();
    for _ in 0..(mib << 20) / SYNC_LEN as u64 {
        file.write_all(&bytes).and_then(|()| file.sync_data()).expect("the disk works");
    }
    let took = begun.elapsed();
    std::fs::remove_file(dir.join("floor")).expect("it was there");
    mib as f64 / took.as_secs_f64()
}

/// Values that do not compress.
fn fill(server: &Server, mib: u64) {
    let mut client = server.client();
    let count = (mib << 20) / VALUE_LEN as u64;
    let mut values = vec![vec![0; VALUE_LEN]; 16];
    for first in (0..count).step_by(values.len()) {
        let keys: Vec<_> = (first..).take(values.len()).map(key).collect();
        values.iter_mut().zip(first..).for_each(|(value, number)| draw(number, value));
        client.set_all(keys.iter().map(|key| &key[..]).zip(values.iter().map(|value| &value[..])));
    }
}

/// Requests the whole log, as a replica does.
fn connect(server: &Server) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", server.port())).expect("the server listens");
    let request = format!(
        "GET /v1/log?after={} HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: upgrade\r\n\
         upgrade: emberkeep-log/1\r\nemberkeep-format: {}\r\n\r\n",
        Position::default(),
        // The records are never decoded, so any format will do.
        u16::MAX,
    );
    stream.write_all(request.as_bytes()).expect("the server reads");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("the server answers");
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 101", "the server refuses its log");
    stream
}

/// Reads the log and drops it, MiB/s.
fn discard(server: &Server, mib: u64) -> f64 {
    let mut records = connect(server);
    let mut buffer = vec![0; 1 << 20];
    let (begun, mut left) = (Instant::now(), mib << 20);
    while left > 0 {
        let read = records.read(&mut buffer).expect("the log comes");
        left = left.saturating_sub(read as u64);
    }
    mib as f64 / begun.elapsed().as_secs_f64()
}

/// Reads the whole log again and again, at the speed of a network of 1 Gbit/s. It does not write: the disk of a replica is not
/// on this machine.
fn copy_slowly(server: &Server, is_over: &AtomicBool) {
    let mut buffer = vec![0; NETWORK_BYTES_PER_MS * 10];
    while !is_over.load(Ordering::Relaxed) {
        let mut records = connect(server);
        let (begun, mut taken) = (Instant::now(), 0);
        while !is_over.load(Ordering::Relaxed) && begun.elapsed() < Duration::from_secs(5) {
            taken += records.read(&mut buffer).expect("the log comes");
            let due = Duration::from_millis((taken / NETWORK_BYTES_PER_MS) as u64);
            thread::sleep(due.saturating_sub(begun.elapsed()));
        }
    }
}

/// Starts a replica and waits until it has everything, MiB/s.
fn ship(primary: &Server, dir: &Path, mib: u64) -> (Server, f64) {
    let flag = format!("--replica-of=http://127.0.0.1:{}", primary.port());
    let begun = Instant::now();
    let replica = start(dir, &[&flag, "--max-memory", "none"]);
    loop {
        let output = Command::new(emberkeep())
            .args(["replication", &format!("http://127.0.0.1:{}", primary.port()), "--json"])
            .output()
            .expect("the program runs");
        let state: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let lags = state["replicas"].as_array().expect("a list");
        if lags.iter().any(|replica| replica["lag"]["frames"] == 0) {
            return (replica, mib as f64 / begun.elapsed().as_secs_f64());
        }
        thread::sleep(Duration::from_millis(10));
    }
}

/// Returns the p99 of GET (`read` 1) or PUT (0) in microseconds, at a rate far below the server's limit.
fn p99(server: &Server, read: &str) -> f64 {
    let url = format!("http://127.0.0.1:{}", server.port());
    let arguments = [
        "bench", "--url", &url, "-c", "16", "--rate", "2000", "-d", "4s", "--keys", "1000", "--json",
        "--read", read,
    ];
    let output = Command::new(emberkeep()).args(arguments).output().expect("the program runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let result: serde_json::Value = serde_json::from_str(&text).unwrap_or_else(|e| panic!("{e}: {text}"));
    find(&result, "p99").unwrap_or_else(|| panic!("no p99 in {result}"))
}

fn find(value: &serde_json::Value, name: &str) -> Option<f64> {
    match value {
        serde_json::Value::Object(map) => {
            map.iter().find_map(|(key, value)| if key == name { value.as_f64() } else { find(value, name) })
        }
        serde_json::Value::Array(all) => all.iter().find_map(|value| find(value, name)),
        _ => None,
    }
}
