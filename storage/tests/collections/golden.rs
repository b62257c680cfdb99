//! The bytes of format version 2, pinned: the ops of every type and step, and a data directory with a collection in parts. Every
//! later release must read them. `crate::golden` says how they are written; once released they never change.

use emberkeep_storage::internal::{
    PATCHED_LEN_MIN,
    format::{
        collection::Tag,
        op::Op,
        payload::{Ops, Payload},
    },
    stream::{Consumer, Fields, Group, Header, Pending, Record, StreamId},
};

use super::*;
use crate::golden::{load_dir, pinned_in};

/// When the fields and the key with a deadline expire.
const DEADLINE: Option<UnixMillis> = Some(UnixMillis(1_700_000_060_000));

/// Long enough for two parts. Its elements repeat their bytes, so the files are short.
fn long_element(number: u8) -> Vec<u8> {
    vec![number; 60_000]
}

fn create(engine: &Engine) {
    run(engine, |tx| {
        tx.edit("list".into(), DataType::List)?.splice(0, 0, [&b"a"[..], b"", &[b'c'; 200]]);
        let mut hash = tx.edit("hash".into(), DataType::Hash)?;
        hash.insert(Element::field(b"gone", b"1"));
        hash.insert(Element { deadline: DEADLINE, ..Element::field(b"timed", b"2") });
        let mut set = tx.edit("set".into(), DataType::Set)?;
        [&b"gone"[..], b"x"].into_iter().for_each(|name| set.insert(Element::new(name)));
        let mut sorted = tx.edit("zset".into(), DataType::SortedSet)?;
        for (name, score) in
            [("high", f64::INFINITY), ("first", f64::NEG_INFINITY), ("low", -1.5), ("gone", 2.0)]
        {
            sorted.insert(Element::scored(name.as_bytes(), score));
        }
        Ok(())
    });
}

fn edit(engine: &Engine) {
    run(engine, |tx| {
        tx.edit("list".into(), DataType::List)?.splice(0, 1, [&b"A"[..], b"B"]);
        tx.touch("list".into(), Expiry::At(DEADLINE.unwrap()));
        let mut hash = tx.edit("hash".into(), DataType::Hash)?;
        hash.remove(b"gone");
        hash.insert(Element { deadline: DEADLINE, ..Element::field(b"added", b"3") });
        hash.insert(Element::field(b"plain", b""));
        let mut set = tx.edit("set".into(), DataType::Set)?;
        set.remove(b"gone");
        set.insert(Element::new(b"y"));
        let mut sorted = tx.edit("zset".into(), DataType::SortedSet)?;
        sorted.remove_range(0..1);
        sorted.remove(b"gone");
        sorted.insert(Element::scored(b"zero", -0.0));
        tx.patch("bits".into(), &[(1, b"ab"), (PATCHED_LEN_MIN + 2, b"c")])
    });
}

#[test]
fn the_ops_of_every_type_and_step_have_these_bytes() {
    let engine = unrecorded(&Lab::new(settings()));
    put(&engine, "bits", &[1; PATCHED_LEN_MIN]);
    let mut log = engine.read_log(engine.position().wait().unwrap()).unwrap();
    create(&engine);
    edit(&engine);
    let (mut frames, mut ops) = (Vec::new(), Vec::new());
    log.read(&mut frames, 1 << 20).unwrap();
    for (_, payload) in log.frames(&frames) {
        let Payload::Txn(all) = payload else { panic!("{payload:?}") };
        all.iter().for_each(|op| op.encode(&mut ops));
    }
    let golden = pinned_in("v2", "ops", &ops);
    let tag = |op| if let Op::Put(put) = op { Tag::of(put.type_tag) } else { None };
    let tags: Vec<_> = Ops::parse(&golden).unwrap().iter().filter_map(tag).collect();
    let types = [DataType::List, DataType::Hash, DataType::Set, DataType::SortedSet];
    let edits = types.map(|data_type| Tag::Edit(Some(data_type)));
    assert_eq!(tags, [&types.map(Tag::Whole)[..], &edits, &[Tag::Edit(None)]].concat());
}

#[test]
fn the_records_of_a_stream_have_these_bytes() {
    let engine = unrecorded(&Lab::new(settings()));
    let mut log = engine.read_log(engine.position().wait().unwrap()).unwrap();
    let (id, group, mut fields) = (StreamId { millis: 1_700_000_000_000, seq: 2 }, &b"mail"[..], Vec::new());
    let records = [
        Record::Entry(id, Fields::pack([&b"to"[..], b"ada", b"", &[7; 200]], &mut fields).unwrap()),
        Record::Header(Header { last_id: id, max_deleted_id: StreamId { seq: 1, ..id }, removed: 300 }),
        Record::Group(Group { name: group, last_id: id, entries_read: None }),
        Record::Consumer(Consumer { group, name: b"w1", seen_at: id.millis, active_at: Some(5) }),
        Record::Pending(Pending { group, id, consumer: b"w1", delivered_at: id.millis, deliveries: 2 }),
    ];
    for is_edit in [false, true] {
        run(&engine, |tx| {
            let mut stream = tx.edit("stream".into(), DataType::Stream)?;
            stream.remove_range(0..is_edit.into());
            stream.remove_record(records[4]);
            records.into_iter().rev().for_each(|record| stream.insert_record(record));
            tx.put("other".into(), &emberkeep_storage::Write::new(b""));
            Ok(())
        });
    }
    let (mut frames, mut ops) = (Vec::new(), Vec::new());
    log.read(&mut frames, 1 << 20).unwrap();
    for (_, payload) in log.frames(&frames) {
        let Payload::Txn(all) = payload else { panic!("{payload:?}") };
        all.iter().for_each(|op| op.encode(&mut ops));
    }
    assert_eq!(Ops::parse(&pinned_in("v2", "stream-ops", &ops)).unwrap().iter().count(), 4);
    let entry = engine.peek("stream").wait().unwrap().unwrap();
    let found = entry.collection(engine.now()).unwrap().iter();
    assert!(found.map(|element| Record::decode(element.name, element.value).unwrap()).eq(records));
}

/// It has collections of all types in a snapshot, and edits of all of them in the log behind it.
#[test]
fn todays_engine_opens_the_data_directory_of_version_2() {
    let engine = load_dir("v2").open().unwrap();
    let report = engine.recovery();
    assert_eq!((engine.format_version(), report.snapshot_entries, report.items), (4, 6, 7), "{report:?}");
    let check = |key: &str, data_type, wanted: &[Element<'_>]| {
        let entry = engine.peek(key).wait().unwrap().unwrap();
        let found = entry.collection(engine.now()).unwrap();
        assert!(found.data_type() == data_type && found.iter().eq(wanted.iter().copied()), "{key}");
        assert_eq!(entry.deadline(), DEADLINE.filter(|_| key == "list"));
    };
    let timed = |name, value| Element { deadline: DEADLINE, ..Element::field(name, value) };
    check("list", DataType::List, &[&b"A"[..], b"B", b"", &[b'c'; 200]].map(Element::new));
    check(
        "hash",
        DataType::Hash,
        &[timed(b"timed", b"2"), timed(b"added", b"3"), Element::field(b"plain", b"")],
    );
    check("set", DataType::Set, &[Element::new(b"x"), Element::new(b"y")]);
    let sorted = [
        Element::scored(b"low", -1.5),
        Element::scored(b"zero", 0.0),
        Element::scored(b"high", f64::INFINITY),
    ];
    check("zset", DataType::SortedSet, &sorted);
    check(
        "parts",
        DataType::List,
        &[1, 2, 3, 4, 5].map(long_element).each_ref().map(|name| Element::new(name)),
    );
    check("new", DataType::List, &[Element::new(b"1"); 2]);
    let bits = engine.peek("bits").wait().unwrap().unwrap().value().unwrap();
    assert!(*bits == [&[1][..], b"ab", &[1; PATCHED_LEN_MIN - 3], b"\0\0c"].concat());
    engine.check();
}
