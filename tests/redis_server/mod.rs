//! The start as `redis-server` on large and malformed files. `tests/e2e/switch` tests the files that a real Redis writes.

#![expect(clippy::disallowed_methods, reason = "the files of another program")]

mod aof;
mod conf;
mod full;
mod moment;
mod reload;
mod renames;
mod saves;
mod sizes;

use std::fs;

use emberkeep::internal::rdb::Writer;

use crate::support::{Node, Run, Site};

/// A site with these files. The server reads `r.conf`.
fn site(files: &[(&str, &str)]) -> Site {
    let site = Site::new();
    for (name, text) in [("r.conf", "")].iter().chain(files) {
        fs::create_dir_all(site.path(name).parent().unwrap()).unwrap();
        fs::write(site.path(name), text).unwrap();
    }
    site
}

/// An append-only file of commands that `;` separates. `''` is an empty word.
fn commands(lines: &str) -> String {
    let command = |line: &str| {
        let words = Vec::from_iter(line.split_whitespace().map(|word| word.replace("''", "")));
        let bulks = String::from_iter(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
        format!("*{}\r\n{bulks}", words.len())
    };
    lines.split(';').map(command).collect()
}

/// Writes a `dump.rdb` with these keys, values and deadlines.
fn write_dump(
    site: &Site,
    entries: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>, Option<u64>)>,
) {
    let mut file = Writer::new(Vec::new()).unwrap();
    for (key, value, expires) in entries {
        file.entry(key.as_ref().as_bytes(), value.as_ref().as_bytes(), expires).unwrap();
    }
    fs::write(site.path("dump.rdb"), file.finish().unwrap()).unwrap();
}

fn spawn(site: &Site, arguments: &str) -> Node {
    let mut node = site.node("emberkeep", &[]);
    let ports = format!("--bind 127.0.0.1 --port {} --http-port {}", node.resp.port(), node.http.port());
    node.spawn_by(&mut site.tool(&format!("redis-server r.conf {ports} {arguments}")));
    node
}

#[track_caller]
fn start(site: &Site, arguments: &str) -> Node {
    let node = spawn(site, arguments);
    node.says("Ready to accept connections");
    node
}

#[track_caller]
fn refused(site: &Site, arguments: &str) -> Run {
    let mut node = spawn(site, arguments);
    assert!(!node.serves(), "it has started");
    node.end()
}

/// Compares the peak of its memory with that of a server without files.
#[track_caller]
fn assert_peak_grew_less_than(node: &Node, megabytes: u64) {
    let empty = start(&site(&[]), "");
    let [peak, usual] = [node, &empty].map(|node| node.process().memory("VmHWM").unwrap() >> 20);
    assert!(peak < usual + megabytes, "{peak} MiB instead of {usual}");
}
