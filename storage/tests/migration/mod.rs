//! Directories of early version 1 are migrated at startup. `golden/early-v1/README.md` describes the fixtures.

#![expect(clippy::disallowed_methods, reason = "golden files are files of the repository")]

mod content;
mod faults;
mod refusals;

use std::{fs, path::Path};

use emberkeep_storage::{
    Cursor, Engine, Entry, Fsync, Key, Write,
    internal::{
        format::{checksum::crc32, early_v1},
        sim::{choice::Choice, disk::SimDisk},
    },
};

use crate::lab::{DIR, Lab, small};

/// The directories that the server of the first release wrote.
const SERVED: [&str; 5] = ["log-only", "snapshot-only", "clean", "killed", "repaired"];
const MANIFESTS: [&str; 2] = ["/data/MANIFEST-0", "/data/MANIFEST-1"];
const STAGING: &str = "/data/wal/migration";

fn golden(name: &str) -> Vec<u8> {
    fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/early-v1").join(name)).unwrap()
}

fn text(fixture: &str, name: &str) -> String {
    String::from_utf8(golden(&format!("{fixture}/{name}"))).unwrap()
}

/// Writes the files of a fixture over what the disk has.
fn plant(fixture: &str, disk: &SimDisk) {
    for line in text(fixture, "LENGTHS").lines() {
        let (name, len) = line.split_once(' ').unwrap();
        let mut content = golden(&format!("{fixture}/{name}"));
        content.resize(len.parse().unwrap(), 0);
        disk.write_file(Path::new(DIR).join(name), &content);
    }
}

fn lab_on(disk: SimDisk) -> Lab {
    Lab { disk, ..Lab::new(small(Fsync::Always)) }
}

fn early(fixture: &str) -> Lab {
    let disk = SimDisk::new();
    plant(fixture, &disk);
    lab_on(after_power_cut(&disk))
}

/// The disk with only its durable content.
fn after_power_cut(disk: &SimDisk) -> SimDisk {
    disk.image(disk.op_count(), &Choice::None)
}

/// Whether the first release accepts a generation of the MANIFEST.
fn first_release_opens(disk: &SimDisk) -> bool {
    MANIFESTS.iter().any(|path| early_v1::decode_manifest(&disk.read_file(path).unwrap()).is_ok())
}

/// All entries, as in the file `ENTRIES`.
fn entries(engine: &Engine) -> String {
    let mut found = Vec::new();
    for namespace in 0..16 {
        let mut cursor = Some(Cursor::START);
        while let Some(at) = cursor {
            let page = engine.scan(at, Key { namespace, bytes: b"" }, 1000).wait().unwrap();
            found.extend(page.entries.iter().map(|entry| (namespace, line(entry))));
            cursor = page.next;
        }
    }
    found.sort();
    found.into_iter().map(|(_, line)| line + "\n").collect()
}

fn line(entry: &Entry) -> String {
    let (Key { namespace, bytes }, value) = (entry.key(), entry.value().unwrap().to_vec());
    let (key, len, crc) = (String::from_utf8_lossy(bytes), value.len(), crc32(&[&value]));
    let deadline = entry.deadline().map_or(-1, |at| at.0 as i64);
    let line = format!("{namespace} {key} len={len} crc={crc:08x} deadline={deadline}");
    // The first release served only database 0 over HTTP.
    let content_type = entry.content_type().unwrap_or("application/octet-stream");
    if namespace == 0 { format!("{line} etag=\"{}\" type={content_type}", entry.version()) } else { line }
}

/// The version of a new write.
fn next_version(engine: &Engine) -> u64 {
    engine.put(Key { namespace: 99, bytes: b"next" }, Write::new(b"x")).unwrap().wait().unwrap().lsn.0
}

/// The version that the first release gave its next write. Clients may have seen any lower one.
fn next_of(fixture: &str) -> u64 {
    text(fixture, "NEXT").trim().parse().unwrap()
}
