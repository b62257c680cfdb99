//! The n-th call of one kind in one thread fails while the server serves.
//!
//! The first six n are all tried and later ones are sampled, until a run has no n-th call. `EMBERKEEP_FULL_SIZE=1` tries every n.
//! Each run begins with an empty directory: seeds, then the fault, a load, SIGTERM, and a start without the tracer that must find
//! everything.

use super::{
    tracer::{Attached, Fault, SMALL, injected},
    workload::Workload,
};
use crate::support::{Node, size::sized};

/// Enough writes for three rotations.
const ROUNDS: usize = 18;

/// When the fault is injected.
#[derive(Clone, Copy, PartialEq)]
enum When {
    /// Before the load.
    Load,
    /// Before the load, which then waits until the thread has met the fault or has done all its work.
    LoadThenWait(&'static str),
    /// Only during the stop.
    Stop,
}

/// A kind of run.
#[derive(Clone, Copy)]
struct Kind {
    mode: &'static str,
    /// The thread whose calls are counted; `None` for all threads, each by itself.
    thread: Option<&'static str>,
    when: When,
    flags: &'static [&'static str],
}

const COMMITTER: Kind = Kind { mode: "always", thread: Some("committer"), when: When::Load, flags: &[] };

impl Kind {
    /// Runs with growing n until there is no n-th call. There must be more than `least`: a call that is never made would test
    /// nothing.
    fn sweep(self, call: &'static str, errors: &[&'static str], least: usize) {
        let (mut server, mut n) = (Node::new(&[]), 1);
        loop {
            let faults = errors.iter().map(|error| Fault { call, error, n, and_later: false });
            let met = faults.map(|fault| self.run(&mut server, fault)).filter(|met| *met).count();
            if met == 0 {
                break;
            }
            // The first ones one by one, later ones in growing steps.
            n += sized(1 + n / 6, 1);
        }
        assert!(n > least, "{call} was called fewer times than it must be: n={n}");
    }

    /// Runs once. Returns whether the fault was met.
    fn run(self, server: &mut Node, fault: Fault) -> bool {
        println!("{fault:?}");
        let flags = [&["--fsync", self.mode, "--halt-grace", "none"], &SMALL[..], self.flags].concat();
        server.set_flags(&flags).serve();
        let mut load = Workload::new(self.mode == "always");
        load.connect(server);
        load.seed();
        let attach = || Attached::to(server, self.thread, fault);
        let mut tracer = (self.when != When::Stop).then(attach);
        load.run(ROUNDS);
        if let When::LoadThenWait(done) = self.when {
            load.wait_for_stats(|stats| {
                !injected(server).is_empty() || stats[done].as_u64().is_none_or(|n| n > 0)
            });
        }
        load.check_seeds();
        if self.when == When::Stop {
            tracer = Some(attach());
        }
        load.hang_up();
        server.signal("TERM");
        let run = server.end();
        drop(tracer);
        let met = !injected(server).is_empty();
        let said = &run.out;
        let is_retried = (fault.call, fault.error, fault.and_later) == ("rename", "ENOSPC", false);
        assert!(!said.contains("panicked"), "{said}");
        match run.code {
            Some(0) => {
                assert!(!load.halted, "a stopped log must show in the exit code: {said}");
                // A failure of the log itself is final. Only a rename that lacks room is tried once more.
                let final_for_the_log = met && self.thread == COMMITTER.thread && !is_retried;
                assert!(!final_for_the_log, "it continued after a failure of the log: {said}");
            }
            Some(7) => {
                assert!(met && !is_retried, "{said}");
                run.is(7, &[place_of_error(fault.error), "check the disk", "start again"]);
            }
            code => panic!("an exit code that is not documented: {code:?}\n{said}"),
        }
        load.check_restart(server);
        server.lose_disk();
        server.site.remove("trace");
        met
    }
}

fn place_of_error(error: &str) -> &'static str {
    match error {
        "EIO" => "Input/output error",
        "ENOSPC" => "No space left on device",
        _ => unreachable!("no other error is used"),
    }
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn sampled_syncs_of_the_log_may_fail() {
    COMMITTER.sweep("fdatasync", &["EIO"], 20);
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn sampled_writes_of_the_log_may_fail() {
    COMMITTER.sweep("pwritev", &["EIO", "ENOSPC"], 20);
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn sampled_steps_of_a_rotation_may_fail() {
    for call in ["ftruncate", "rename", "openat", "fsync"] {
        COMMITTER.sweep(call, &["EIO"], 2);
    }
    COMMITTER.sweep("rename", &["ENOSPC"], 2);
    let lasting = Fault { call: "rename", error: "ENOSPC", n: 1, and_later: true };
    assert!(COMMITTER.run(&mut Node::new(&[]), lasting));
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn a_disk_that_stays_broken_takes_nothing_more_and_loses_nothing() {
    for call in ["fdatasync", "pwritev"] {
        for n in [1, 7] {
            let fault = Fault { call, error: "EIO", n, and_later: true };
            assert!(Kind { thread: None, ..COMMITTER }.run(&mut Node::new(&[]), fault));
        }
    }
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn sampled_steps_of_preparing_a_log_file_may_fail() {
    let kind = Kind { thread: Some("preparer"), ..COMMITTER };
    kind.sweep("fallocate", &["ENOSPC", "EIO"], 1);
    for call in ["openat", "pwrite64", "fdatasync"] {
        kind.sweep(call, &["EIO"], 1);
    }
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn sampled_steps_of_a_snapshot_may_fail() {
    let kind = Kind {
        thread: Some("checkpointer"),
        when: When::LoadThenWait("checkpoints"),
        flags: &["--checkpoint-size", "64KiB"],
        ..COMMITTER
    };
    kind.sweep("mkdir", &["ENOSPC"], 1);
    kind.sweep("pwrite64", &["ENOSPC"], 3);
    for call in ["openat", "fdatasync", "fsync", "rename", "unlink"] {
        kind.sweep(call, &["EIO"], 1);
    }
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn sampled_steps_of_a_stop_may_fail() {
    let kind = Kind { thread: None, when: When::Stop, ..COMMITTER };
    for call in ["ftruncate", "fdatasync", "openat", "pwrite64"] {
        kind.sweep(call, &["EIO"], 1);
    }
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn a_write_of_the_log_may_fail_in_the_modes_that_do_not_wait_for_a_sync() {
    for mode in ["interval", "never"] {
        let kind = Kind { mode, ..COMMITTER };
        kind.sweep("pwritev", &["EIO"], 10);
        kind.sweep("ftruncate", &["EIO"], 2);
    }
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn a_server_whose_disk_has_failed_ends_by_itself_and_says_what_is_known() {
    let table = [
        ("always", "every acknowledged write is on the disk"),
        ("interval", "acknowledged since the last sync may be lost"),
    ];
    for (mode, known) in table {
        let flags = [&["--fsync", mode, "--halt-grace", "0"], &SMALL[..]].concat();
        let mut server = Node::start(&flags);
        let mut load = Workload::new(mode == "always");
        load.connect(&server);
        load.seed();
        let fault = Fault { call: "pwritev", error: "EIO", n: 1, and_later: false };
        let _tracer = Attached::to(&server, Some("committer"), fault);
        load.put("k");
        assert!(load.halted);
        let words = [
            "cannot write the log file=00000000000000000001.wal",
            "Input/output error",
            known,
            "may have happened or not",
            "start again",
        ];
        // It ends without a signal.
        server.end().is(7, &words);
        load.check_restart(&mut server);
    }
}
