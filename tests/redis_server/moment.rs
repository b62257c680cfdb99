//! A dump is of one moment, or it fails. A scan of the live keys once lost and doubled the jobs that moved meanwhile.

use std::{
    fs,
    io::Read as _,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use emberkeep::internal::rdb::{Reader, Value};

use super::{site, start};
use crate::support::{
    Cluster, Node,
    book::noise,
    wait::eventually,
    wire::{Client, ValueExt, request, words},
};

const JOBS: usize = 200;
/// The length of `$EOF:`, the mark and the end of the line.
const HEAD_LEN: usize = 47;

/// Stores each job in a list of its own, and so many other bytes that a dump waits for its reader.
fn fill(node: &Node, megabytes: u64) {
    let mut client = node.connect();
    for number in 0..megabytes * 4 {
        let reply = client.run(&[b"SET", format!("pad{number}").as_bytes(), &noise(number, 256 << 10)]);
        assert_eq!(reply.to_string(), "+OK");
    }
    (0..JOBS).for_each(|job| assert_eq!(client.say(&format!("RPUSH {job}:0 {job}")).int(), 1));
}

/// Moves each job to the list of the next round, by a move, a rename or a script.
fn move_jobs(client: &mut Client, round: usize) {
    // The commands are pipelined, because the server closes a connection whose dump is not read for long.
    for job in 0..JOBS {
        let keys = format!("{job}:{round} {job}:{}", round + 1);
        let line = match job % 3 {
            0 => format!("LMOVE {keys} LEFT LEFT"),
            1 => format!("RENAME {keys}"),
            _ => format!("EVAL redis.call('rpush',KEYS[2],redis.call('lpop',KEYS[1])) 2 {keys}"),
        };
        client.send(request(&words(&line)));
    }
    (0..JOBS).for_each(|job| assert!(!client.next().is_error(), "job {job}"));
}

/// The names of the lists in a file, sorted by their jobs, and the number of its strings.
fn keys_of(file: &[u8]) -> (Vec<(usize, usize)>, usize) {
    let (mut reader, mut lists, mut strings) = (Reader::new(file).unwrap(), Vec::new(), 0);
    while let Some(entry) = reader.next_entry().unwrap() {
        let key = String::from_utf8(entry.key).unwrap();
        match (key.split_once(':'), entry.value) {
            (Some((job, round)), _) => lists.push((job.parse().unwrap(), round.parse().unwrap())),
            (None, Value::Text(text)) if let Some(number) = key.strip_prefix("pad") => {
                assert!(text == noise(number.parse().unwrap(), 256 << 10), "{key}");
                strings += 1;
            }
            _ => {}
        }
    }
    lists.sort_unstable();
    (lists, strings)
}

/// Fetches a file as `redis-cli --rdb` does, and runs `meanwhile` after its first bytes. Returns `None` if the file lacks its end.
fn fetch(node: &Node, meanwhile: impl FnOnce()) -> Option<Vec<u8>> {
    let (mut client, mut head, mut file) = (node.connect(), [0; HEAD_LEN], Vec::new());
    assert_eq!(client.say("REPLCONF capa eof rdb-only 1").to_string(), "+OK");
    client.send(request(&["SYNC"]));
    client.stream().read_exact(&mut head).unwrap();
    meanwhile();
    client.stream().read_to_end(&mut file).unwrap();
    file.ends_with(&head[5..45]).then_some(file)
}

/// Moves all jobs and deletes all strings on the primary, while `source` sends a file.
fn sends_the_moment_of_the_request(primary: &Node, source: &Node) {
    fill(primary, 24);
    eventually(|| source.say(&format!("EXISTS {}:0", JOBS - 1)) == ":1");
    let file = fetch(source, || {
        let mut client = primary.connect();
        move_jobs(&mut client, 0);
        let pads = String::from_iter((0..96).map(|number| format!(" pad{number}")));
        assert_eq!(client.say(&format!("DEL{pads}")).int(), 96);
        eventually(|| source.say("EXISTS pad95") == ":0");
    });
    assert_eq!(keys_of(&file.unwrap()), (Vec::from_iter((0..JOBS).map(|job| (job, 0))), 96));
}

#[test]
fn sync_is_of_one_moment_with_a_log_without_one_and_with_a_tier() {
    for flags in [&[][..], &["--memory-only"], &["--max-resident=2MiB"]] {
        let node = Node::start(flags);
        sends_the_moment_of_the_request(&node, &node);
    }
}

#[test]
fn sync_is_of_one_moment_on_a_follower() {
    let set = Cluster::set(&[]);
    let primary = set.settle();
    sends_the_moment_of_the_request(&set[primary], &set[(primary + 1) % 3]);
}

#[test]
fn sync_fails_after_flushall_and_when_the_old_values_exceed_their_limit() {
    for (megabytes, line, cause) in [(24, "FLUSHALL", "were flushed"), (96, "FLUSHDB", "too much memory")] {
        let node = Node::start(&["--memory-only"]);
        fill(&node, megabytes);
        assert!(fetch(&node, || assert_eq!(node.say(line), "+OK")).is_none(), "{line}");
        node.says(cause);
    }
}

#[test]
fn each_save_has_each_job_once_while_the_jobs_move() {
    let site = site(&[]);
    let (node, is_done) = (start(&site, ""), AtomicBool::new(false));
    fill(&node, 4);
    let mut mover = node.connect();
    let files = std::thread::scope(|scope| {
        scope.spawn(|| {
            (0..1000).take_while(|_| !is_done.load(Relaxed)).for_each(|round| move_jobs(&mut mover, round))
        });
        let files = [(); 10].map(|()| (node.say("SAVE"), fs::read(site.path("dump.rdb")).unwrap()));
        is_done.store(true, Relaxed);
        files
    });
    for (reply, file) in files {
        let jobs = Vec::from_iter(keys_of(&file).0.into_iter().map(|(job, _)| job));
        assert_eq!((reply.as_str(), jobs), ("+OK", Vec::from_iter(0..JOBS)));
    }
}
