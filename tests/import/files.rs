//! Files in open formats: what `export` writes and `import` reads, between real servers.

use std::{
    collections::{BTreeMap, HashSet},
    fs::{self, File},
    io::BufReader,
    path::Path,
    process::Stdio,
};

use emberkeep::internal::rdb::{Reader, Writer};

use super::{Place, fake::bytes};
use crate::support::{
    Node, Run,
    size::sized,
    wire::{Client, Value, ValueExt, request},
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
        let Value::Array(keys) = client.say("KEYS *") else { panic!("no keys") };
        let keys = Vec::from_iter(keys.into_iter().map(bytes));
        let reads =
            keys.iter().flat_map(|key| ["GET", "PEXPIRETIME"].map(|read| request(&[read.as_bytes(), key])));
        client.send(Vec::from_iter(reads).concat());
        for key in keys {
            if let (Value::Bulk(value), expires) = (client.next(), client.next().int()) {
                contents.insert((db, key), (value, expires));
            }
        }
    }
    contents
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
    let source = Node::start(&["--memory-only"]);
    fill(&mut source.connect());
    let site = &source.site;
    let expected = contents(&mut source.connect());
    assert_eq!(expected.len(), 1202 + 3 * 3);
    for file in ["all.rdb", "all.ndjson"] {
        site.run(&format!("export {file} --from {}", source.resp)).is(0, &["exported 1211 keys"]);
        assert_eq!(fs::read_dir(site.dir()).unwrap().count(), 1, "nothing is left behind");
        let target = Node::start(&["--memory-only"]);
        site.run(&format!("import {file} --to {}", target.resp))
            .is(0, &["copied         1211 keys", "refused        0"]);
        assert!(contents(&mut target.connect()) == expected, "{file} holds something else");
        fs::remove_file(site.path(file)).unwrap();
    }
}

#[test]
fn a_pipe_carries_either_format() {
    let (source, target) = (Node::start(&["--memory-only"]), Node::start(&["--memory-only"]));
    fill(&mut source.connect());
    for format in ["rdb", "ndjson"] {
        let mut export = source.site.tool(&format!("export - --format {format} --from {}", source.resp));
        let mut export = export.stdout(Stdio::piped()).spawn().unwrap();
        let pipe = export.stdout.take().unwrap();
        Run::with_input(&mut target.site.tool(&format!("import - --to {}", target.resp)), pipe).is(0, &[]);
        assert!(export.wait().unwrap().success());
        assert!(contents(&mut target.connect()) == contents(&mut source.connect()), "{format}");
        target.connect().say("FLUSHALL");
    }
}

#[test]
fn a_file_that_cannot_be_read_to_its_end_changes_nothing() {
    let (place, target) = (Place::new(), Node::start(&["--memory-only"]));
    let dir = place.site.dir();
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
        let said = place.site.run(&format!("import damaged --to {}", target.resp));
        said.is(code, &["damaged", words, "nothing was copied"]);
    }
    place
        .site
        .run(&format!("import missing.rdb --to {}", target.resp))
        .is(5, &["cannot open missing.rdb", "redis://"]);
    assert_eq!(contents(&mut target.connect()).len(), 0);
    assert!(!place.state().exists());
}

/// Wherever the connection to the target is lost for good, the next run of the same command continues. The full size cuts
/// after every number of commands below that of the keys.
#[test]
fn an_import_of_a_file_continues_after_sampled_cuts() {
    super::in_lanes(cut_and_continue);
}

fn cut_and_continue(lane: usize, lanes: usize) {
    let names: Vec<String> = (0..1200).map(|n| format!("key:{n}")).collect();
    let entries: Vec<(u32, &str)> =
        names.iter().enumerate().map(|(n, name)| (n as u32 / 700, &**name)).collect();
    let place = Place::new();
    for file in write_both(place.site.dir(), &entries) {
        for cut_after in sized((100..1200).step_by(150), (lane..1200).step_by(lanes)) {
            place.reset();
            let import = || Run::of(place.command(file).arg("--retries=0"));
            (place.target.lock().cut_after, place.target.lock().stays_down) = (Some(cut_after), true);
            import().is(5, &[]);
            let was_kept = place.state().exists();
            place.target.lock().is_down = false;
            let sent = place.target.seen("SET").len();
            import().is(0, if was_kept { &["continuing in database"] } else { &[] });
            // A page has 500 keys, and only the one that was cut is sent again.
            let again = place.target.seen("SET").len() - 1200;
            assert!(again <= 500 && sent - again <= 1200, "cut_after={cut_after} again={again}");
            let target = place.target.lock();
            assert_eq!((target.dbs[&0].len(), target.dbs[&1].len()), (700, 500), "cut_after={cut_after}");
            assert!(!place.state().exists());
        }
    }
}

#[test]
fn an_export_that_fails_leaves_the_old_file() {
    let place = Place::filled();
    let (dir, from) = (place.site.dir(), place.source.url());
    let export = || place.site.run(&format!("export all.rdb --allow scan --from {from}"));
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
    place.site.run(&format!("export dir.rdb --from {from}")).is(5, &["not a regular file"]);
}

/// Redis does not start with a file that has a key twice, and a scan returns one twice if it is written again.
#[test]
fn an_export_holds_a_key_once_that_comes_twice() {
    let place = Place::filled();
    (place.source.lock().server_name, place.source.lock().repeats) = (Some("emberkeep"), true);
    let dir = place.site.dir();
    place
        .site
        .run(&format!("export all.rdb --allow scan --from {}", place.source.url()))
        .is(0, &["exported 1200 keys"]);
    let mut reader = Reader::new(BufReader::new(File::open(dir.join("all.rdb")).unwrap())).unwrap();
    let mut seen = HashSet::new();
    while let Some(entry) = reader.next_entry().unwrap() {
        assert!(seen.insert(entry.key.clone()), "{} is there twice", entry.key.escape_ascii());
    }
    assert_eq!(seen.len(), 1200);
}
