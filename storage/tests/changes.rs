//! The changes of a data set as feeds read them, and why a key is gone.

use std::time::Duration;

use emberkeep_storage::{
    Action, BatchOp, Condition, Engine, Expiry, Fsync, Settings, Write,
    internal::{Change, ChangePlace, Limit, Reason, What, WritesSince},
};

use crate::lab::{Lab, small};

/// Everything behind a place, in short: where, what, and which key.
fn behind(engine: &Engine, place: ChangePlace) -> Vec<(ChangePlace, String)> {
    let mut reader = engine.read_changes(0, Some(place)).unwrap();
    let mut all = Vec::new();
    loop {
        let before = reader.place();
        all.extend(reader.read(100, 1 << 20, &|key| !key.starts_with(b"hidden")).unwrap().iter().map(short));
        if reader.place() == before {
            return all;
        }
    }
}

fn short(change: &Change) -> (ChangePlace, String) {
    let name = |key: &[u8]| String::from_utf8(key.to_vec()).unwrap();
    let text = match &change.what {
        What::Put(new) => {
            let value = new.entry.as_ref().expect("it is short").value().unwrap();
            format!("put {}={}", name(&new.key), name(&value))
        }
        What::Touch(key, deadline) => format!("touch {} {}", name(key), deadline.is_some()),
        What::Delete(key) => format!("delete {}", name(key)),
        What::Remove(key, reason) => format!("{reason:?} {}", name(key)),
        What::EvictBefore(_) => "evict".to_owned(),
        What::Flush => "flush".to_owned(),
    };
    (change.place, text)
}

fn put(engine: &Engine, key: &str, expiry: Expiry) {
    engine.put(key, Write { expiry, ..Write::new(key.as_bytes()) }).unwrap().wait().unwrap();
}

#[test]
fn a_reader_that_stops_anywhere_continues_with_exactly_the_rest() {
    let lab = Lab::new(small(Fsync::Always));
    let engine = lab.open().unwrap();
    let begin = engine.read_changes(0, None).unwrap().place();
    put(&engine, "a", Expiry::Never);
    put(&engine, "hidden", Expiry::Never);
    let put_op = |key| BatchOp { key, action: Action::Put(Write::new(b"v")) };
    let ops = ["b", "hidden 2", "c", "d"].map(|key: &str| put_op(key.into()));
    engine.batch(&ops, None).unwrap().wait().unwrap();
    engine.delete("b", Condition::Always, None).unwrap().wait().unwrap();
    put(&engine, "soon", Expiry::In(Duration::from_secs(1)));
    lab.pass(Duration::from_secs(2));
    engine.step().unwrap();
    engine.flush(Some(3), None).unwrap().wait().unwrap();
    engine.flush(None, None).unwrap().wait().unwrap();

    let all = behind(&engine, begin);
    let texts: Vec<&str> = all.iter().map(|(_, text)| &**text).collect();
    assert_eq!(
        texts,
        ["put a=a", "put b=v", "put c=v", "put d=v", "delete b", "put soon=soon", "Expired soon", "flush"]
    );
    for (at, (place, _)) in all.iter().enumerate() {
        assert_eq!(behind(&engine, *place), all[at + 1..], "behind {place}");
        assert_eq!(place.to_string().parse::<ChangePlace>().unwrap(), *place);
    }
    drop(engine);
    let engine = lab.open().unwrap();
    assert_eq!(behind(&engine, all[2].0), all[3..], "after a restart");
}

#[test]
fn a_place_that_another_history_has_is_refused() {
    let lab = Lab::new(small(Fsync::Always));
    let engine = lab.open().unwrap();
    put(&engine, "a", Expiry::Never);
    let mut place = engine.read_changes(0, None).unwrap().place();
    place.lsn.0 += 5;
    let error = engine.read_changes(0, Some(place)).unwrap_err();
    assert_eq!(error.kind(), emberkeep_storage::ErrorKind::Conflict, "{error}");
}

#[test]
fn the_log_explains_why_a_key_is_gone() {
    let lab = Lab::new(Settings { max_items: Some(3), stripes: Some(1), ..small(Fsync::Always) });
    let engine = lab.open().unwrap();
    let why = |engine: &Engine, key: &str| {
        let found = engine.explain(0, key.as_bytes()).unwrap();
        found.last.map(|change| match change.what {
            What::Remove(_, reason) => format!("{reason:?}"),
            _ => short(&change).1,
        })
    };
    put(&engine, "old", Expiry::In(Duration::from_secs(1)));
    put(&engine, "deleted", Expiry::Never);
    engine.delete("deleted", Condition::Always, None).unwrap().wait().unwrap();
    lab.pass(Duration::from_secs(2));
    engine.step().unwrap();
    for key in ["1", "2", "3", "4"] {
        put(&engine, key, Expiry::Never);
    }
    let evicted: Vec<&str> =
        ["1", "2", "3", "4"].into_iter().filter(|key| engine.get(*key).wait().unwrap().is_none()).collect();
    assert_eq!(evicted.len(), 1);
    let check = |engine: &Engine| {
        assert_eq!(why(engine, "old"), Some(format!("{:?}", Reason::Expired)));
        assert_eq!(why(engine, "deleted"), Some("delete deleted".to_owned()));
        assert_eq!(why(engine, evicted[0]), Some(format!("{:?}", Reason::Evicted(Limit::Items))));
        assert_eq!(why(engine, "never"), None);
    };
    check(&engine);
    drop(engine);
    let engine = lab.open().unwrap();
    check(&engine);
    engine.flush(None, None).unwrap().wait().unwrap();
    assert_eq!(why(&engine, "4"), Some("flush".to_owned()));
    assert_eq!(why(&engine, "deleted"), Some("delete deleted".to_owned()), "it was gone before");
}

#[test]
fn only_expiry_and_configurations_are_no_writes_also_across_a_restart() {
    let lab = Lab::new(small(Fsync::Always));
    let engine = lab.open().unwrap();
    let write = Write { expiry: Expiry::In(Duration::from_secs(1)), ..Write::new(b"value") };
    engine.put("short", write).unwrap().wait().unwrap();
    let position = engine.position().wait().unwrap();
    lab.clock.advance(Duration::from_secs(2));
    engine.remove_expired().unwrap();
    assert_eq!((engine.stats().expired, engine.stats().bytes), (1, 0));
    engine.set_config(b"users", None).unwrap().wait().unwrap();
    engine.close().unwrap();
    let engine = lab.open().unwrap();
    assert_eq!(engine.writes_since(position).unwrap(), WritesSince::Nothing);
    engine.flush(None, None).unwrap().wait().unwrap();
    assert_eq!(engine.writes_since(position).unwrap(), WritesSince::Flushes);
    assert_eq!(engine.writes_since(Default::default()).unwrap(), WritesSince::Entries);
}
