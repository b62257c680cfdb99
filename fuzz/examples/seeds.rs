//! Writes the seed corpora from real encodings: `cargo run --example seeds` in `fuzz/`.
//!
//! The name of a file describes its content. Files stay below 1 KiB. Inputs that a fuzzer finds are not committed.

use std::{fs, io, path::Path};

use emberkeep_fuzz::{SALT, fix_checksums, frame};
use emberkeep_storage::{
    Codec, Key, Lsn, Settings, UnixMillis,
    internal::{
        compress::pack,
        format::{
            frame::{Header, Kind},
            ledger::{LEDGER_HEADER_LEN, State, encode_record},
            manifest::{CleanStop, ConfigMeta, GroupMeta, Manifest, SegmentMeta, SnapshotMeta},
            op::{Encoding, Op, Put},
            payload::{Mark, Reason, RunStart, encode_evict_before, encode_flush, encode_remove, encode_txn},
            snapshot::{BlockEncoder, SnapshotEntry, SnapshotHeader},
        },
        ledger::{Entry, Place},
        lsn::LogPosition,
    },
};

fn main() -> io::Result<()> {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    for (target, name, bytes) in seeds() {
        assert!(bytes.len() < 1024, "{target}/{name}");
        let dir = corpus.join(target);
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(name), bytes)?;
    }
    Ok(())
}

type Seed = (&'static str, String, Vec<u8>);

fn seeds() -> Vec<Seed> {
    let mut seeds = Vec::new();
    let mut add = |target, name: &str, mode: Option<u8>, bytes: &[u8]| {
        seeds.push((target, name.to_owned(), mode.into_iter().chain(bytes.iter().copied()).collect()));
    };
    for (name, kind, payload) in payloads() {
        let header = Header { kind: Kind::Put, lsn: 7, prev: 9, ts: UnixMillis(1234) };
        let bytes = frame(header, kind as u8, &payload);
        add("frame", &format!("{name}-whole"), Some(0), &bytes);
        add("frame", &format!("{name}-fixed"), Some(2), &bytes);
    }
    for (name, op) in ops() {
        let mut bytes = Vec::new();
        op.encode(&mut bytes);
        add("op", name, Some(0), &bytes);
        add("op", &format!("{name}-made"), Some(1), &[&bytes[..], &[7; 300]].concat());
    }
    for (name, codec) in [("zstd", Codec::Zstd), ("gzip", Codec::Gzip)] {
        let value = b"{\"name\":\"value\",\"list\":[1,2,3,1,2,3]}".repeat(9);
        let settings = Settings { compress: Some(codec), compress_threshold: 64, ..Settings::new("unused") };
        let packed = pack(&settings, &value);
        let Encoding { codec: number, raw_len } = packed.encoding.expect("it repeats");
        let stored = |number: u8, len: u32| [&[number], &len.to_le_bytes()[..], &packed.stored].concat();
        add("compress", name, Some(0), &stored(number, raw_len));
        add("compress", &format!("{name}-shorter"), Some(0), &stored(number, raw_len - 1));
        add("compress", &format!("{name}-longest"), Some(0), &stored(number, u32::MAX));
        add("compress", &format!("{name}-newer"), Some(0), &stored(9, raw_len));
        add("compress", &format!("{name}-made"), Some(1), &[&[number, 3], &value[..]].concat());
        add("compress", &format!("{name}-flipped"), Some(2), &[&[number, 3, 7, 20], &value[..]].concat());
    }
    let whole = segment();
    // The surroundings of the segment: each bit of the second byte, and pairs that mean something together.
    for around in [0, 1, 4, 5, 8, 9, 16, 32, 64, 65, 68, 72, 76, 77, 128, 129] {
        add("segment", &format!("whole-{around:03}"), Some(0), &[&[around], &whole[..]].concat());
    }
    // Torn at the end, damaged before a Mark that proves it, zeros after the end, a newer version.
    let damaged = |at: usize| {
        let mut bytes = [&[0], &whole[..]].concat();
        bytes[1 + at] ^= 1;
        bytes
    };
    add("segment", "torn", Some(0), &damaged(whole.len() - 9));
    add("segment", "vouched", Some(0), &damaged(9));
    add("segment", "zeros", Some(0), &[&[0], &whole[..], &[0; 80]].concat());
    for (name, around) in [("sealed-bad", 3), ("sealed-length", 19), ("ended-behind", 16), ("snapshot", 32)] {
        add("segment", name, Some(0), &[&[around], &whole[..], &[0; 80]].concat());
    }
    let mut newer = [&[0], &whole[..]].concat();
    let at = newer.len() - 88;
    newer[at + 12] = 0x85;
    fix_checksums(&mut newer[at..]);
    add("segment", "newer", Some(0), &newer);
    // Generated frames: the start of a run, then others of all kinds, some of them invalid.
    add("segment", "made", Some(1), &[0, 7, 0x80, 9, 1, 2, 3, 6, 0x46, 0, 0, 0x80 | 7, 5, 9, 0, 0, 0, 5]);
    add("segment", "made-torn", Some(1), &[0, 7, 0x80, 9, 1, 2, 3, 0xc1, 0x18, 4, 1, 0, 0, 0]);
    add("snapshot", "header", Some(0), &snapshot_header());
    add("snapshot", "block", Some(0), BlockEncoder::default().encode(&entries(), 2, SALT));
    add("snapshot", "block-fixed", Some(1), BlockEncoder::default().encode(&entries(), 2, SALT));
    add("snapshot", "entries", Some(3), &entries());
    for (name, manifest) in [("full", manifest()), ("fresh", Manifest::default())] {
        let bytes = manifest.encode(17);
        add("manifest", name, Some(0), &bytes);
        add("manifest", &format!("{name}-body"), Some(1), &bytes[28..]);
    }
    let upgraded = Manifest { features: 1 << 30, ..manifest() }.encode(17);
    add("manifest", "version-2-body", Some(3), &upgraded[28..]);
    for (name, piece) in collections() {
        add("collection", name, Some(1), &piece);
    }
    for seed in 0..4u64 {
        add("edits", &format!("made-{seed}"), None, &noise(seed, 240 * (1 + seed as usize)));
    }
    let records = ledger();
    for (name, bad) in [("whole", None), ("torn", Some(records.len() - 9)), ("damaged", Some(9))] {
        let mut bytes = records.clone();
        bad.into_iter().for_each(|at| bytes[at] ^= 1);
        add("ledger", name, Some(0), &bytes);
        add("ledger", &format!("{name}-purged"), Some(2), &bytes);
    }
    let end = LogPosition { segment: 1, offset: 40 };
    let purged = Some(Place { term: 1, index: 2 });
    let state = State { salt: SALT, first_segment: 1, end, purged, content: b"vote".to_vec() };
    add("ledger", "state", Some(0), &state.encode(7));
    for seed in 0..4u64 {
        add(
            "ledger",
            &format!("made-{seed}"),
            Some(1 + 2 * (seed as u8 % 2)),
            &noise(seed, 100 + 70 * seed as usize),
        );
    }
    for text in ["none", "3600", "1.5", "250ms", "30s", "2h", "7d", "0.0001", "-1", "9007199254740992"] {
        add("ttl", text, None, text.as_bytes());
    }
    for path in ["user:1", "a/b//c", "a%2Fb%00%ff", "a+b", "%", "%4", "%zz", ".", "%2e%2E", "../x"] {
        add("http_key", &format!("path-{}", path.replace('/', "_")), Some(0), path.as_bytes());
    }
    for text in ["_wA", "Li4", "a=", "+/", "_wB"] {
        add("http_key", &format!("base64-{}", text.replace('/', "_")), Some(1), text.as_bytes());
    }
    for (name, key) in [("text", &b"user:1"[..]), ("bytes", b"\0\xff/%+ ?#"), ("dots", b"..")] {
        add("http_key", &format!("key-{name}"), Some(2), key);
    }
    for (name, wire) in wires() {
        add("resp_request", name, Some(0), wire);
        add("resp_request", &format!("{name}-cut"), Some(2 * 3 + 1), &[&[0, 7, 2], wire].concat());
    }
    let replies = b"*2\r\n$1\r\n0\r\n*1\r\n$2\r\n\r\n\r\n%1\r\n+k\r\n~2\r\n#t\r\n,0.5\r\n>1\r\n_\r\n=5\r\ntxt:a\r\n-ERR no\r\n";
    add("resp_reply", "replies", Some(0), replies);
    for (pattern, text) in [
        ("h[^a-e\\]]l*o", "hello"),
        ("*a*b*?", "xxaxxbx"),
        ("\\*[b-a]", "*a"),
        ("[a-", "a-"),
        ("[", "["),
        ("a\\", "a\\"),
        ("a*a*a*b", "aaaaaaaaaaaaaaaa"),
    ] {
        let name: String = pattern.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
        let len = pattern.len() as u8;
        for (name, len) in [(name.clone(), len), (format!("{name}-long"), 0x80 | len)] {
            add("resp_glob", &name, Some(len), &[pattern, text].concat().into_bytes());
        }
    }
    for (name, items) in dump_items() {
        add("rdb", name, Some(1), items);
    }
    for (name, how, bytes) in export_records() {
        add("export", name, Some(how), bytes);
    }
    // The target makes commands of any bytes.
    for seed in 0..12u64 {
        add("resp_command", &format!("commands-{seed:02}"), None, &noise(seed, 20 + 40 * seed as usize));
    }
    // The target makes a history of any bytes.
    for seed in 0..12u64 {
        add("engine", &format!("history-{seed:02}"), None, &noise(seed, 100 + 70 * seed as usize));
    }
    seeds
}

/// What a dump file of Redis has between its header and its end.
fn dump_items() -> [(&'static str, &'static [u8]); 8] {
    [
        ("ziplists", b"\x0e\x01l\x01\x10\x10\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xf8\xff\x09\x01h\x07\x01\x01a\x01\x007\xff"),
        ("listpacks", b"\x11\x01z\x0c\x0c\0\0\0\x02\0\x81a\x02\x07\x01\xff\x0b\x01s\x0a\x02\0\0\0\x01\0\0\0\x07\0"),
        ("timed-fields", b"\x18\x01h\x09\0\0\0\0\0\0\0\x01\x01\x01a\x017\x17\x01i\x0e\x0e\0\0\0\x03\0\x81a\x02\x07\x01\x09\x01\xff"),
        ("strings", b"\xfe\x03\xfb\x02\x01\xfc\x01\x02\x03\x04\x05\x06\0\0\0\x01k\x01v\0\xc0\x07\xc2\x15\xcd\x5b\x07"),
        ("compressed", b"\0\x01k\xc3\x05\x14\0a\xe0\x0a\0"),
        ("properties", b"\xfa\x03ver\xc0\x07\xf5\x02fn\xf7\x01\x02\x02\x05\x01x\0\xf8\x05\xf9\xff\0\x01k\x01v"),
        ("collections", b"\x01\x01l\x02\x01a\x01b\x05\x01z\x01\x01a\0\0\0\0\0\0\xf8\x3f\x12\x01q\x01\x02\x01a\x10\x01h\x01x"),
        ("stream", b"\x15\x01s\x01\x01i\x01e\x01\x01\0\x01\0\0\0\x01\x01\x01g\x01\0\x01\0\x01\x01c\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0"),
    ]
}

/// Lines of JSON, and the body of a binary record.
fn export_records() -> [(&'static str, u8, &'static [u8]); 4] {
    [
        ("hash-line", 0, br#"{"key":"h","type":"hash","elements":[{"field":"f","value64":"_w","expires_at":9}]}"#),
        ("zset-lines", 0, br#"{"key":"z","type":"zset","more":true,"elements":[{"member":"a","score":1.5}]},{"key":"z","type":"zset","offset":1,"elements":[{"member":"b","score":"inf"}]}"#),
        ("string-line", 0, br#"{"database":3,"key":"k","value":"v","content_type":"t/x","expires_at":9}"#),
        ("hash-record", 1, b"\0\0\0\0\0\0\0\0\x01\0\0\0\xff\xff\0\0h\x02\0\0\0\0\0\0\0\0\0\x01f\x01v\x09"),
    ]
}

/// Valid and invalid requests of the Redis protocol.
fn wires() -> [(&'static str, &'static [u8]); 11] {
    [
        ("array", b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$0\r\n\r\n*1\r\n$4\r\nPING\r\n"),
        ("line", b"SET k \"a\\x41\\n\" 'it\\'s'\r\n\r\nPING\n"),
        ("both", b"PING\r\n*0\r\n*-1\r\n*1\r\n$4\r\nPING\r\nPING\r\n"),
        ("announced", b"*1048576\r\n$3\r\nSET\r\n$536870912\r\nx"),
        ("too-long", b"*2\r\n$4\r\nECHO\r\n$99999999999999999999\r\n"),
        ("no-end", b"*1\r\n$4\r\nPINGxx"),
        ("long-number", b"*0000000000000000000000000000000000001\r\n"),
        ("open-quote", b"SET k \"open\r\n"),
        ("http", b"GET / HTTP/1.1\r\n\r\n"),
        ("tls", b"\x16\x03\x01\x02\0\x01\r\nSET k v\r\n"),
        ("control", b"PING\r\nSET k \0\r\n"),
    ]
}

fn key(bytes: &'static [u8]) -> Key<'static> {
    Key { namespace: 515, bytes }
}

fn put() -> Put<'static> {
    Put {
        key: key(b"key"),
        type_tag: 0,
        deadline: Some(UnixMillis(9)),
        version: Some(5),
        encoding: Some(Encoding { codec: 2, raw_len: 70_000 }),
        content_type: b"text/plain",
        value: b"value",
    }
}

fn ops() -> [(&'static str, Op<'static>); 4] {
    let plain = Put { deadline: None, version: None, encoding: None, content_type: b"", ..put() };
    let touch = Op::Touch { key: key(b"k"), deadline: Some(UnixMillis(17)) };
    [
        ("put", Op::Put(put())),
        ("put-plain", Op::Put(plain)),
        ("delete", Op::Delete(key(b"k"))),
        ("touch", touch),
    ]
}

fn start() -> RunStart {
    RunStart { run_id: emberkeep_fuzz::RUN, node_id: [2; 16], prev_lsn: 0, prev_crc: 0 }
}

fn mark() -> Mark {
    let durable = LogPosition { segment: 1, offset: 4184 };
    Mark { run_id: emberkeep_fuzz::RUN, durable, wall: UnixMillis(5) }
}

fn payloads() -> Vec<(&'static str, Kind, Vec<u8>)> {
    let made = |make: &dyn Fn(&mut Vec<u8>)| {
        let mut out = Vec::new();
        make(&mut out);
        out
    };
    let list = ops();
    let list: Vec<_> = list.iter().map(|(_, op)| *op).collect();
    vec![
        ("put", Kind::Put, made(&|out| list[0].encode(out))),
        ("delete", Kind::Delete, made(&|out| list[2].encode(out))),
        ("touch", Kind::Touch, made(&|out| list[3].encode(out))),
        ("txn", Kind::Txn, made(&|out| encode_txn(&list, out))),
        ("move", Kind::Move, made(&|out| encode_txn(&list, out))),
        (
            "remove",
            Kind::Remove,
            made(&|out| {
                encode_remove(Reason::Expired, [(key(b"a"), 1), (key(b"b"), u64::MAX)].into_iter(), out)
            }),
        ),
        ("evict-before", Kind::Remove, made(&|out| encode_evict_before(Lsn(300), out))),
        ("flush", Kind::Flush, made(&|out| encode_flush(Some(3), out))),
        ("start", Kind::RunStart, made(&|out| start().encode(out))),
        ("config", Kind::Config, b"{}".to_vec()),
        ("mark", Kind::Mark, mark().encode().to_vec()),
    ]
}

/// A Mark, the start of a run, a put, a Mark.
fn segment() -> Vec<u8> {
    let mut out = Vec::new();
    let mut header = Header { kind: Kind::Mark, lsn: 0, prev: 0, ts: UnixMillis(5) };
    let mut push = |kind: Kind, payload: &[u8]| {
        if kind.is_replicated() {
            header.lsn += 1;
        }
        let bytes = frame(header, kind as u8, payload);
        if kind.is_replicated() {
            header.prev = u32::from_le_bytes(bytes[..4].try_into().expect("four bytes"));
        }
        out.extend(bytes);
    };
    for i in [7, 6, 0, 7] {
        let all = payloads();
        let (_, kind, payload) = &all[if i == 7 { all.len() - 1 } else { i }];
        push(*kind, payload);
    }
    out
}

/// Three entries, a truncation behind the first, two others.
fn ledger() -> Vec<u8> {
    let entry = |index| Entry { place: Place { term: 1, index }, bytes: vec![index as u8; 20].into() };
    let (mut out, mut prev) = (Vec::new(), 0);
    for (first, count) in [(1, 2), (3, 1), (2, 0), (2, 2)] {
        let entries: Vec<Entry> = (first..first + count).map(entry).collect();
        let at = LogPosition { segment: 1, offset: (LEDGER_HEADER_LEN + out.len()) as u64 };
        let (record, crc) = encode_record(at, SALT, prev, first, &entries);
        out.extend(record);
        entries.iter().for_each(|entry| out.extend_from_slice(&entry.bytes));
        out.resize(out.len().next_multiple_of(8), 0);
        prev = crc;
    }
    out
}

fn snapshot_header() -> Vec<u8> {
    SnapshotHeader { group: 1, dataset_id: [2; 16], begin: 3, begin_crc: 4 }.encode(SALT)
}

fn entries() -> Vec<u8> {
    let mut raw = Vec::new();
    for lsn in [5, 6] {
        SnapshotEntry { lsn, hint: 3, rank: 700, put: put() }.encode(&mut raw);
    }
    raw
}

fn manifest() -> Manifest {
    Manifest {
        dataset_id: [1; 16],
        node_id: [2; 16],
        salt: 3,
        features: 0,
        snapshot: Some(SnapshotMeta {
            begin: 5,
            begin_crc: 6,
            end: 7,
            end_crc: 8,
            end_ms: 9,
            runs: Vec::new(),
            groups: vec![GroupMeta { len: 9, entries: 10 }],
            seen: vec![8, 9],
            config: ConfigMeta::default(),
        }),
        segments: vec![SegmentMeta { first_lsn: 1, end: 4242 }, SegmentMeta { first_lsn: 6, end: 0 }],
        log_after: 3,
        is_copy: true,
        clean: Some(CleanStop { segment: 6, end: 5000, last_lsn: 8, last_crc: 11 }),
        clock_floor_ms: 12,
    }
}

/// SplitMix64.
fn noise(mut seed: u64, len: usize) -> Vec<u8> {
    (0..len).map(|_| emberkeep_storage::internal::random::splitmix64(&mut seed) as u8).collect()
}

/// For each type its ops as they move to another data set: a value or its parts, then an edit (`format::collection`).
fn collections() -> [(&'static str, Vec<u8>); 8] {
    let piece = |ops: &[(u8, &[u8])]| {
        let mut out = Vec::new();
        for &(type_tag, bytes) in ops {
            let is_edit = type_tag & 64 != 0;
            let value = if is_edit { [&7u64.to_le_bytes(), bytes].concat() } else { bytes.to_vec() };
            let (key, version) = (Key::from("key"), Some(7 + u64::from(is_edit)));
            let put = Put {
                key,
                type_tag,
                deadline: None,
                version,
                encoding: None,
                content_type: b"",
                value: &value,
            };
            Op::Put(put).encode(&mut out);
        }
        out
    };
    let members: Vec<u8> = [0x84, 2].into_iter().chain((0..130).flat_map(|member| [1, member])).collect();
    // An entry, the header, a group and a consumer. The edit makes the entry pending.
    let id = &1u128.to_be_bytes()[..];
    let stream = [
        b"\x08\x15\x01",
        id,
        b"\x01f\x01v\x22\x02",
        id,
        id,
        b"\x01\x14\x03\x01g",
        id,
        b"\x02\x07\x04\x01g\x01c\x05\x06",
    ];
    let pending = [b"\x01\x17\x05\x01g", id, b"\x05\x01\x01c"];
    [
        ("string", piece(&[(0, b"value"), (64, b"\x06\x04\x04\x02ab")])),
        ("list", piece(&[(1, b"\x04\x01a\x01b"), (65, b"\x03\x01\x01\x03\x01c\x00")])),
        (
            "list-parts",
            piece(&[(129, b"\x02\x00\x02\x01a"), (129, b"\x02\x01\x02\x01b"), (65, b"\x03\x00\x01\x00")]),
        ),
        (
            "hash",
            piece(&[(2, b"\x05\x03\x02a1\x0b\x03b\0\0\0\0\0\x02\0\0v"), (66, b"\x01\x03\x02c3\x02\x01a")]),
        ),
        ("set", piece(&[(3, b"\x04\x01a\x01b"), (67, b"\x01\x01c\x02\x01a")])),
        ("set-large", piece(&[(3, &members), (67, b"\x01\x02cc\x02\x01a")])),
        (
            "sorted-set",
            piece(&[(4, b"\x04\x09\x80\0\0\0\0\0\0\0a\x09\xc0\0\0\0\0\0\0\0b"), (68, b"\x03\x00\x01\x00")]),
        ),
        ("stream", piece(&[(5, &stream.concat()), (69, &pending.concat())])),
    ]
    .map(|(name, piece)| {
        let engine = emberkeep_fuzz::collections::open(&emberkeep_fuzz::collections::machine());
        drop(engine.take_in(&piece).expect(name));
        (name, piece)
    })
}
