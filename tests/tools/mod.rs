//! The offline tools as a user runs them, over the directory of a real server: exit codes, messages, JSON, and what is left
//! untouched. What they find is tested in `storage/tests/offline`.

#![expect(clippy::disallowed_methods, reason = "these tests look at real files from outside")]

mod migrating;
mod repairing;
mod reporting;

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::support::{Node, damage::files};

/// A node with twenty keys from two runs, after a clean stop.
fn stopped() -> Node {
    let mut node = Node::new(&[]);
    for run in 0..2 {
        node.serve();
        for n in 0..10 {
            let (key, value) = (format!("key-{run}-{n}"), format!("secret-{run}-{n}"));
            assert_eq!(node.put(&key, value.as_bytes()).status, 201);
        }
        node.stop();
    }
    node
}

/// The log files with frames in them, the oldest first.
pub fn segments(node: &Node) -> Vec<PathBuf> {
    files(&node.data_dir, "wal/")
        .into_iter()
        .filter(|path| path.extension().is_some_and(|e| e == "wal"))
        .collect()
}

/// The first segment that contains this text, and the offset.
#[track_caller]
pub fn find(node: &Node, text: &str) -> (PathBuf, u64) {
    let at = |path: PathBuf| {
        let bytes = fs::read(&path).unwrap();
        bytes.windows(text.len()).position(|w| w == text.as_bytes()).map(|at| (path, at as u64))
    };
    segments(node).into_iter().find_map(at).expect("the text is in the log")
}

/// Names and bytes of everything in a directory.
pub fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .flat_map(|entry| {
            let path = entry.unwrap().path();
            if path.is_dir() { contents(&path) } else { vec![(path.clone(), fs::read(&path).unwrap())] }
        })
        .collect();
    files.sort();
    files
}
