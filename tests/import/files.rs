//! Files in open formats: what `export` writes and `import` reads, between real servers.

use std::{
    collections::{BTreeMap, HashSet},
    fs::{self, File},
    io::BufReader,
    path::Path,
    process::{Command, Stdio},
};

use emberkeep::rdb::{Reader, Writer};

use super::{Item, Place, Said, run};
use crate::resp::{
    fixture::Server,
    wire::{Client, Value, ValueExt},
};

/// The entries of a server: value and expiry (-1: none) by database and key.
pub type Contents = BTreeMap<(u32, Vec<u8>), (Vec<u8>, i64)>;

const END: &str = "4102444800123";

/// Strings of all kinds, in several databases; more than one page of them.
pub fn fill(client: &mut Client) {
    let long = "compressible ".repeat(10_000);
    let run = |client: &mut Client, args: &[&[u8]]| assert_eq!(client.run(args).to_string(), "+OK");
    let names: Vec<String> = (0..1200).map(|n| format!("key:{n}")).collect();
    let pairs = names.iter().flat_map(|name| [name.as_bytes(), b"v"]);
    run(client, &[&b"MSET"[..]].into_iter().chain(pairs).collect::<Vec<_>>());
    run(client, &[b"SET", b"\xff\0\r\n", b"\0\xfe\r\n\"\\"]);
    run(client, &[b"SET", "schlüssel \"1\"\n".as_bytes(), "größe\u{1}".as_bytes()]);
    for db in ["0", "7", "15"] {
        run(client, &[b"SELECT", db.as_bytes()]);
        run(client, &[b"SET", b"empty", b""]);
        run(client, &[b"SET", b"number", b"-123456"]);
        run(client, &[b"SET", b"long", long.as_bytes(), b"PXAT", END.as_bytes()]);
        run(client, &[b"SET", b"gone", b"v", b"PX", b"1"]);
    }
}

/// All strings.
pub fn contents(client: &mut Client) -> Contents {
    let mut contents = Contents::new();
    for db in 0..16 {
        client.say(&format!("SELECT {db}"));
        for key in client.say("KEYS *").items() {
            let Value::Bulk(key) = key else { panic!("a key is bytes: {key}") };
            if let Value::Bulk(value) = client.run(&[b"GET", &key[..]]) {
                let expires = client.run(&[b"PEXPIRETIME", &key[..]]).int();
                contents.insert((db, key.clone()), (value, expires));
            }
        }
    }
    contents
}

/// Runs the binary in this directory.
pub fn emberkeep(dir: &Path, arguments: &[&str]) -> Said {
    let mut command = Command::new(env!("CARGO_BIN_EXE_emberkeep"));
    let done = command.args(arguments).current_dir(dir).env_remove("EMBERKEEP_LOG").output().unwrap();
    Said::of(done)
}

/// Writes these keys into a file of each format, in this order.
fn write_both(dir: &Path, entries: &[(u32, &str)]) -> [&'static str; 2] {
    let mut writer = Writer::new(File::create(dir.join("keys.rdb")).unwrap()).unwrap();
    let mut lines = String::new();
    for of_db in entries.chunk_by(|a, b| a.0 == b.0) {
        writer.database(of_db[0].0, of_db.len() as u64, 0).unwrap();
        for (db, key) in of_db {
            writer.entry(key.as_bytes(), b"v", None).unwrap();
            lines += &format!("{{\"database\":{db},\"key\":\"{key}\",\"value\":\"v\"}}\n");
        }
    }
    writer.finish().unwrap();
    fs::write(dir.join("keys.ndjson"), lines).unwrap();
    ["keys.rdb", "keys.ndjson"]
}

#[test]
fn all_databases_come_back_from_either_format() {
    let source = Server::with(&["--memory-only"]);
    fill(&mut source.connect());
    let (from, dir) =
        (source.address.to_string(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let expected = contents(&mut source.connect());
    assert_eq!(expected.len(), 1202 + 3 * 3);
    for file in ["all.rdb", "all.ndjson"] {
        emberkeep(dir.path(), &["export", file, "--from", &from]).is(0, &["exported 1211 keys"]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing is left behind");
        let target = Server::with(&["--memory-only"]);
        let to = target.address.to_string();
        run(dir.path(), &[file, "--to", &to]).is(0, &["copied         1211 keys", "refused        0"]);
        assert!(contents(&mut target.connect()) == expected, "{file} holds something else");
        fs::remove_file(dir.path().join(file)).unwrap();
    }
}

#[test]
fn a_pipe_carries_either_format() {
    let (source, target) = (Server::with(&["--memory-only"]), Server::with(&["--memory-only"]));
    fill(&mut source.connect());
    for format in ["rdb", "ndjson"] {
        let binary = || Command::new(env!("CARGO_BIN_EXE_emberkeep"));
        let mut export = binary()
            .args(["export", "-", "--format", format, "--from", &source.address.to_string()])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let import = binary()
            .args(["import", "-", "--to", &target.address.to_string()])
            .stdin(export.stdout.take().unwrap())
            .output()
            .unwrap();
        assert!(export.wait().unwrap().success() && import.status.success(), "{import:?}");
        assert!(contents(&mut target.connect()) == contents(&mut source.connect()), "{format}");
        target.connect().say("FLUSHALL");
    }
}

#[test]
fn a_file_that_cannot_be_read_to_its_end_changes_nothing() {
    let (place, target) = (Place::new(), Server::with(&["--memory-only"]));
    let dir = place.dir.path();
    let [rdb, ndjson] = write_both(dir, &[(0, "a"), (0, "b"), (3, "c")]);
    let whole = fs::read(dir.join(rdb)).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() - 12] ^= 1;
    let line = fs::read_to_string(dir.join(ndjson)).unwrap();
    for (bytes, code, words) in [
        (&flipped[..], 6, "the checksum is wrong"),
        (&whole[..whole.len() - 1], 6, "ends too early"),
        (line.trim_end().trim_end_matches('}').as_bytes(), 6, "line=3"),
        (format!("{line}{{\"key\":\"d\"}}\n").as_bytes(), 6, "value64 (base64url without padding), line=4"),
        (format!("{line}{{\"key\":\"d\",\"value\":\"v\",\"database\":16}}\n").as_bytes(), 5, "database 16"),
        (b"[\n{}\n]\n", 5, "/load"),
        (b"\x1f\x8b", 6, "unexpected end"),
        (b"key,value\n", 5, "neither"),
    ] {
        fs::write(dir.join("damaged"), bytes).unwrap();
        let said = run(dir, &["damaged", "--to", &target.address.to_string()]);
        said.is(code, &["damaged", words, "nothing was copied"]);
    }
    run(dir, &["missing.rdb", "--to", &target.address.to_string()])
        .is(5, &["cannot open missing.rdb", "redis://"]);
    assert_eq!(contents(&mut target.connect()).len(), 0);
    assert!(!place.state().exists());
}

/// Wherever the connection to the target is lost for good, the next run of the same command continues.
#[test]
fn an_import_of_a_file_continues_after_any_cut() {
    let names: Vec<String> = (0..1200).map(|n| format!("key:{n}")).collect();
    let entries: Vec<(u32, &str)> =
        names.iter().enumerate().map(|(n, name)| (n as u32 / 700, &**name)).collect();
    for cut_after in (100..1200).step_by(150) {
        let place = Place::new();
        for file in write_both(place.dir.path(), &entries) {
            let import = || run(place.dir.path(), &[file, "--retries=0", "--to", &place.target.url()]);
            (place.target.lock().cut_after, place.target.lock().stays_down) = (Some(cut_after), true);
            import().is(5, &[]);
            let was_kept = place.state().exists();
            place.target.lock().is_down = false;
            let sent = place.target.seen("SET").len();
            import().is(0, if was_kept { &["continuing in database"] } else { &[] });
            // A page has 500 keys, and only the one that was cut is sent again.
            let again = place.target.seen("SET").len() - 1200;
            assert!(again <= 500 && sent - again <= 1200, "cut_after={cut_after} again={again}");
            let mut target = place.target.lock();
            assert_eq!((target.dbs[&0].len(), target.dbs[&1].len()), (700, 500), "cut_after={cut_after}");
            target.dbs.clear();
            target.seen.clear();
            drop(target);
            assert!(!place.state().exists());
        }
    }
}

#[test]
fn an_export_that_fails_leaves_the_old_file() {
    let place = Place::new();
    for n in 0..1200 {
        place.source.put(0, format!("key:{n}"), Item::text("v"));
    }
    let (dir, from) = (place.dir.path(), place.source.url());
    let export = || emberkeep(dir, &["export", "all.rdb", "--from", &from]);
    fs::write(dir.join("all.rdb"), "old").unwrap();
    export().is(5, &["is not emberkeep", "redis-cli --rdb"]);
    place.source.lock().server_name = Some("emberkeep");
    (place.source.lock().cut_after, place.source.lock().stays_down) = (Some(4000), true);
    export().is(5, &["nothing was exported"]);
    assert_eq!(fs::read(dir.join("all.rdb")).unwrap(), b"old");
    assert_eq!(fs::read_dir(dir).unwrap().count(), 1, "nothing is left behind");
    place.source.lock().is_down = false;
    export().is(0, &["exported 1200 keys"]);
    fs::create_dir(dir.join("dir.rdb")).unwrap();
    emberkeep(dir, &["export", "dir.rdb", "--from", &from]).is(5, &["not a regular file"]);
}

/// Redis does not start with a file that has a key twice, and a scan returns one twice if it is written again.
#[test]
fn an_export_holds_a_key_once_that_comes_twice() {
    let place = Place::new();
    for n in 0..1200 {
        place.source.put(0, format!("key:{n}"), Item::text("v"));
    }
    (place.source.lock().server_name, place.source.lock().repeats) = (Some("emberkeep"), true);
    let dir = place.dir.path();
    emberkeep(dir, &["export", "all.rdb", "--from", &place.source.url()]).is(0, &["exported 1200 keys"]);
    let mut reader = Reader::new(BufReader::new(File::open(dir.join("all.rdb")).unwrap())).unwrap();
    let mut seen = HashSet::new();
    while let Some(entry) = reader.next_entry().unwrap() {
        assert!(seen.insert(entry.key.clone()), "{} is there twice", entry.key.escape_ascii());
    }
    assert_eq!(seen.len(), 1200);
}
