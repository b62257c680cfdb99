//! An export and a saved file are of one moment. A scan of the live keys once lost and doubled the jobs that moved meanwhile.

use std::{
    fs,
    sync::mpsc::{self, TryRecvError},
    thread,
};

use serde_json::Value;

use crate::support::{Node, ReplyExt, Run, Site, wire::ValueExt};

const JOBS: usize = 200;
const LISTS: usize = 20;

/// Makes files with `copy` while jobs move among lists, and checks that each file has each job once.
fn keeps_each_job(node: &Node, copy: impl Fn() -> Vec<Value>) {
    let mut client = node.connect();
    client.run(&["EVAL", "for i = 1, 3000 do redis.call('set', 'pad' .. i, i) end", "0"]);
    (0..JOBS).for_each(|job| assert!(client.say(&format!("RPUSH list{} {job}", job % LISTS)).int() > 0));
    let files = thread::scope(|scope| {
        // The jobs move until the sender is dropped.
        let (_sender, receiver) = mpsc::channel::<()>();
        scope.spawn(move || {
            for round in (0..).take_while(|_| receiver.try_recv() == Err(TryRecvError::Empty)) {
                let line = format!("LMOVE list{} list{} LEFT RIGHT", round % LISTS, (round + 7) % LISTS);
                assert!(!client.say(&line).is_error());
            }
        });
        [(); 5].map(|()| copy())
    });
    for file in files {
        let elements = file.iter().filter_map(|entry| entry["elements"].as_array()).flatten();
        let mut jobs =
            Vec::from_iter(elements.map(|job| job["value"].as_str().unwrap().parse::<usize>().unwrap()));
        jobs.sort_unstable();
        assert_eq!(jobs, Vec::from_iter(0..JOBS));
    }
}

#[test]
fn an_export_has_each_job_once_while_the_jobs_move() {
    let node = Node::start(&["--memory-only"]);
    keeps_each_job(&node, || {
        let run = node.run("export - --format ndjson");
        run.is(0, &[]).out.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    });
}

#[test]
fn a_saved_file_has_each_job_once_while_the_jobs_move() {
    let node = Node::start(&[]);
    keeps_each_job(&node, || {
        node.request("POST", "/save", b"").ok().unwrap();
        serde_json::from_slice(&fs::read(node.data_dir.join("exports/cache.json")).unwrap()).unwrap()
    });
}

#[test]
fn an_export_without_a_dump_scans_and_exits_with_1() {
    let (site, node) = (Site::new(), Node::start(&["--memory-only"]));
    let mut client = node.connect();
    client.say("SET k v MEDIATYPE image/png");
    assert_eq!(client.say("ACL SETUSER reader on >secret ~* +@all -sync").to_string(), "+OK");
    let line = format!("export all.ndjson --from redis://reader:secret@{}", node.resp);
    site.run(&line).is(1, &["exported 1 keys", "refuses SYNC", "--allow scan"]);
    site.run(&format!("{line} --allow scan")).is(0, &["exported 1 keys", "one by one"]);
    assert!(fs::read_to_string(site.path("all.ndjson")).unwrap().contains("image/png"));
    let mut piped = site.tool(&format!("export - --format ndjson --from {}", node.resp));
    Run::of(piped.env("TMPDIR", site.path("missing"))).is(1, &["\"k\"", "temporary file", "--allow scan"]);
}
