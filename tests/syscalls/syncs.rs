//! A sync happens wherever the mode promises it, and not where it would only cost time.
//!
//! A whole run is recorded: set-up, writes over several log files, a snapshot, an export, a stop; then a start after a kill.
//! The rules are in `order`. Each test also checks how often they applied, because a trace without such calls proves nothing.

use super::{
    order::Run,
    trace::{self, Call},
    tracer::{SMALL, spawn_traced, trace_of},
    workload::Workload,
};
use crate::support::Node;

const CALLS: &str = "trace=openat,mkdir,mkdirat,rename,renameat,renameat2,unlink,unlinkat,fdatasync,fsync,\
                     pwrite64,pwritev,pwritev2,ftruncate,fallocate,write,writev,sendto,sendmsg";
const ROUNDS: usize = 24;

/// Records a run of this node: a load, and then `and_then`.
fn record(
    node: &mut Node,
    load: &mut Workload,
    flags: &[&str],
    and_then: impl FnOnce(&mut Workload),
) -> Vec<Call> {
    spawn_traced(node, flags, &["-s", "8192", "-e", CALLS]);
    node.wait_serving();
    load.connect(node);
    load.run(ROUNDS);
    and_then(load);
    load.hang_up();
    node.stop();
    trace::read(&trace_of(node))
}

/// Checks a recorded run by every rule. `always`: an acknowledgement needs a sync before it.
#[track_caller]
fn judged<'c>(calls: &'c [Call], node: &Node, always: bool) -> Run<'c> {
    let mut run = Run::new(calls, &node.data_dir);
    run.check_names();
    run.check_acknowledged(always);
    assert!(run.wrong.is_empty(), "{}", run.wrong.join("\n"));
    run
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn always_syncs_what_it_acknowledges_and_every_name_that_it_relies_on() {
    let (mut node, mut load) = (Node::new(&SMALL), Workload::new(true));
    let calls = record(&mut node, &mut load, &["--checkpoint-size", "64KiB"], |load| {
        assert_eq!(load.request("POST", "/save", "save", b"").unwrap().status, 200);
        load.wait_for_stats(|stats| stats["checkpoints"].as_u64() > Some(0));
        load.run(4);
    });
    let run = judged(&calls, &node, true);
    assert_eq!((run.acknowledged, run.unsynced), (ROUNDS + 4, 0));
    // One client waits for each answer, so no two writes share a sync.
    assert!(run.log_syncs() >= run.acknowledged, "{} syncs", run.log_syncs());
    assert!(
        run.new_segments >= 3 && run.snapshots >= 1 && run.pruned >= 1,
        "{} {} {}",
        run.new_segments,
        run.snapshots,
        run.pruned
    );
    // The data directory itself and four in it; both MANIFESTs and the export beside segments and snapshots.
    assert_eq!(run.directories, 5);
    assert!(run.renamed >= run.new_segments + run.snapshots + 3, "{}", run.renamed);
    load.check_restart(&mut node);
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn a_start_after_a_kill_syncs_what_it_rewrites_before_it_is_ready() {
    let (mut node, mut load) = (Node::new(&SMALL), Workload::new(true));
    node.serve();
    load.connect(&node);
    load.run(ROUNDS);
    node.kill();
    let calls = record(&mut node, &mut load, &[], |_| ());
    let run = judged(&calls, &node, true);
    // The last segment from before, which is rewritten; the first of this run; and those of the load.
    assert!(run.new_segments >= 4, "{}", run.new_segments);
    load.check_restart(&mut node);
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn interval_acknowledges_before_the_sync_and_syncs_by_the_clock() {
    let (mut node, mut load) = (Node::new(&SMALL), Workload::new(false));
    let calls = record(&mut node, &mut load, &["--fsync", "interval", "--fsync-interval", "50ms"], |load| {
        // No client requests it.
        load.wait_for_stats(|stats| {
            stats["unsynced_bytes"] == 0 && stats["durable_seq"] == stats["appended_seq"]
        });
    });
    let run = judged(&calls, &node, false);
    assert_eq!(run.acknowledged, ROUNDS);
    assert!(run.unsynced > 0, "every reply waited for a sync");
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn never_syncs_a_log_file_only_when_it_ends() {
    let (mut node, mut load) = (Node::new(&SMALL), Workload::new(false));
    let calls = record(&mut node, &mut load, &["--fsync", "never"], |_| ());
    let run = judged(&calls, &node, false);
    assert_eq!(run.acknowledged, ROUNDS);
    // The term's first frame and the stored limit are synced, and each file when it is sealed: before it is cut to its length,
    // and after. (The header is synced while the file is still a spare.)
    assert_eq!(run.log_syncs(), 2 + 2 * run.new_segments);
}
