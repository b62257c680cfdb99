//! The n-th call of one kind fails while the server starts: in an empty directory, and in one that a killed server has left.
//!
//! The start succeeds anyway, or it is refused with exit code 5 and a message that names what failed. It never ends with 6,
//! because a disk that fails for a moment has damaged nothing. The next start finds everything.

use std::{fs, path::Path};

use super::{
    tracer::{Fault, SMALL, injected, spawn_traced},
    workload::Workload,
};
use crate::support::{Node, Run};

/// More than the calls of one kind in a start. Otherwise this test would not end.
const CALLS_MAX: usize = 200;

/// Runs with every n until there is no n-th call.
#[track_caller]
fn each(before: Option<&Before>, call: &'static str, errors: [&'static str; 2], least: usize) {
    let (mut node, mut met) = (Node::new(&SMALL), 0);
    for n in 1..CALLS_MAX {
        // The errors alternate. Which one it was only matters for the message.
        let fault = Fault { call, error: errors[n % 2], n, and_later: false };
        match run(&mut node, before, fault) {
            Met::Ours => met += 1,
            // Loading the program and its libraries comes first.
            Met::Another => {}
            Met::Nothing => break,
        }
    }
    assert!(met >= least, "{call} failed in {met} runs only");
}

/// The call that the fault has hit.
enum Met {
    /// A call on a file of the data directory, by the thread that opens it.
    Ours,
    Another,
    Nothing,
}

/// A directory that a killed server left behind, and what it must hold.
struct Before {
    node: Node,
    load: Workload,
}

impl Before {
    fn new() -> Before {
        let mut node = Node::start(&[&SMALL[..], &["--checkpoint-size", "64KiB"]].concat());
        let mut load = Workload::new(true);
        load.connect(&node);
        load.run(12);
        load.wait_for_stats(|stats| stats["checkpoints"].as_u64() > Some(0));
        load.run(12);
        node.kill();
        Before { node, load }
    }
}

fn run(node: &mut Node, before: Option<&Before>, fault: Fault) -> Met {
    println!("{fault:?}");
    let mut load = match before {
        None => Workload::new(true),
        Some(before) => {
            copy(&before.node.data_dir, &node.data_dir);
            before.load.copied()
        }
    };
    spawn_traced(node, &[], &fault.options());
    let serves = node.serves();
    if serves {
        load.connect(node);
        load.run(2);
        load.hang_up();
        node.signal("TERM");
    }
    let (main, Run { code, out: said, .. }) = (node.process().id(), node.end());
    assert!(!said.contains("panicked"), "{said}");
    let lines = injected(node);
    let ours = |line: &&String| {
        line.starts_with(&main.to_string()) && line.contains(node.data_dir.to_str().expect("plain names"))
    };
    let met = match (lines.iter().find(ours), lines.is_empty()) {
        (Some(_), _) => Met::Ours,
        (None, false) => Met::Another,
        (None, true) => Met::Nothing,
    };
    match (serves, code, &met) {
        (true, Some(0), _) => {}
        (true, Some(7), Met::Ours | Met::Another) => {}
        (false, Some(5), Met::Ours) => assert!(said.contains("os error"), "{said}"),
        // The fault has hit the program loader or the runtime.
        (false, Some(_), Met::Another) => {}
        _ => panic!("exit code {code:?}, {lines:?}\n{said}"),
    }
    load.check_restart(node);
    node.lose_disk();
    node.site.remove("trace");
    met
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let from = entry.unwrap().path();
        let to = to.join(from.file_name().unwrap());
        if from.is_dir() {
            copy(&from, &to);
        } else {
            fs::copy(&from, &to).unwrap();
        }
    }
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn any_step_of_the_first_start_may_fail() {
    for call in ["mkdir", "openat", "pwrite64", "fallocate"] {
        each(None, call, ["EIO", "ENOSPC"], 1);
    }
    for call in ["fdatasync", "fsync", "rename"] {
        each(None, call, ["EIO", "EIO"], 3);
    }
}

#[test]
#[ignore = "needs strace: .ci/run syscalls"]
fn any_step_of_a_start_after_a_kill_may_fail() {
    let before = Before::new();
    for call in ["openat", "pwrite64"] {
        each(Some(&before), call, ["EIO", "ENOSPC"], 3);
    }
    for call in ["fdatasync", "fsync", "rename", "pread64"] {
        each(Some(&before), call, ["EIO", "EIO"], 1);
    }
    // EINVAL: a file system that cannot exchange two names.
    for error in ["EIO", "EINVAL"] {
        each(Some(&before), "renameat2", [error, error], 1);
    }
}
