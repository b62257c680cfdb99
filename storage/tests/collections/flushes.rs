//! A transaction that flushes is one frame, in both format versions.

use emberkeep_storage::internal::{What, format::payload::Payload};

use super::*;
use crate::{
    follow::{each_power_cut, log},
    golden::pinned_in,
};

const OTHER: Key<'static> = Key { namespace: 1, bytes: b"other" };

/// Opens an engine of this format version, with keys in two namespaces.
fn filled(lab: &Lab, version: u16) -> Engine {
    let engine = open_at(lab, version);
    ["replaced", "flushed"].iter().for_each(|key| push(&engine, key, b"old", 3));
    engine.put(OTHER, Write::new(b"old")).unwrap().wait().unwrap();
    engine
}

/// Flushes these namespaces, and then writes these keys.
fn flush_and_write(tx: &mut Transaction<'_>, flushes: &[Option<u16>], keys: &[&str]) -> Result<(), Error> {
    flushes.iter().for_each(|namespace| tx.flush(*namespace));
    keys.iter().for_each(|key| tx.put((*key).into(), &Write::new(b"new")));
    Ok(())
}

/// Calls `check` with each format version, list of flushes and list of keys.
fn each_case(check: impl Fn(u16, &[Option<u16>], &[&str])) {
    for version in [4, 5] {
        check(version, &[None], &["replaced", "new"]);
        check(version, &[Some(0)], &["replaced"]);
        check(version, &[Some(1)], &["new"]);
        check(version, &[Some(0), Some(1)], &[]);
    }
}

#[test]
fn a_power_cut_keeps_the_flushes_and_the_writes_or_neither() {
    each_case(|version, flushes, keys| {
        let lab = Lab::new(small(Fsync::Always));
        let engine = filled(&lab, version);
        let (before, appended, begun) = (state(&engine), engine.stats().appended, lab.disk.op_count());
        run(&engine, |tx| flush_and_write(tx, flushes, keys));
        let after = state(&engine);
        assert_eq!(engine.stats().appended, appended.next(), "version={version} {flushes:?}");
        assert_ne!(difference(&before, &after), "");
        each_power_cut(&lab, begun, |_, label, reopened| {
            let found = state(&reopened);
            let is_whole = [&before, &after].iter().any(|wanted| difference(&found, wanted).is_empty());
            assert!(is_whole, "version={version} {flushes:?} {label}");
        });
        assert_holds(&killed(&lab).open().unwrap(), &after);
    });
}

#[test]
fn a_replica_follows_the_frame_and_takes_only_the_version_that_it_needs() {
    each_case(|version, flushes, keys| {
        let primary = filled(&Lab::new(settings()), version);
        run(&primary, |tx| flush_and_write(tx, flushes, keys));
        let replica = Lab::new(settings()).open_copy(primary.data_set().unwrap(), 100).unwrap();
        replica.follow(&log(&primary, Default::default())).unwrap();
        assert_holds(&replica, &state(&primary));
        assert_eq!(replica.format_version(), version);
    });
}

#[test]
fn a_feed_has_the_flush_before_the_writes() {
    let engine = filled(&Lab::new(settings()), 5);
    let mut readers = [0, 2].map(|namespace| engine.read_changes(namespace, None).unwrap());
    run(&engine, |tx| flush_and_write(tx, &[Some(1), Some(0)], &["new"]));
    let [changes, others] = readers.each_mut().map(|reader| reader.read(1 << 20, 0, &|_| true).unwrap());
    let [flush, put] = &changes[..] else { panic!("{changes:?}") };
    assert!(matches!((&flush.what, &put.what), (What::Flush, What::Put(_))) && others.is_empty());
    let rest = engine.read_changes(0, Some(flush.place)).unwrap().read(1 << 20, 0, &|_| true).unwrap();
    assert_eq!(Vec::from_iter(rest.iter().map(|change| change.place)), [put.place]);
}

#[test]
fn before_version_5_a_flush_of_too_many_keys_with_a_write_is_refused() {
    let lab = Lab::new(settings());
    lab.disk.stop_recording();
    let engine = open_at(&lab, 4);
    let fill = || {
        for first in (0..engine.max_transaction_bytes() / 50).step_by(500) {
            let keys = Vec::from_iter((first..first + 500).map(|number| format!("{number:060}")));
            run(&engine, |tx| keys.iter().try_for_each(|key| flush_and_write(tx, &[], &[key.as_str()])));
        }
    };
    fill();
    let items = engine.stats().items;
    let replace = |tx: &mut Transaction<'_>| flush_and_write(tx, &[None], &["new"]);
    assert_eq!((try_run(&engine, replace), engine.stats().items), (Err(ErrorKind::TooLarge), items));
    run(&engine, |tx| replace(tx).map(|()| tx.allow_split()));
    assert_eq!(engine.stats().items, 1);
    fill();
    engine.upgrade_format().unwrap();
    run(&engine, replace);
    assert_eq!(engine.stats().items, 1);
}

#[test]
fn the_golden_payloads_of_transactions_with_flushes_have_these_bytes() {
    let engine = filled(&Lab::new(settings()), 5);
    let (mut log, mut frames) = (engine.read_log(engine.position().wait().unwrap()).unwrap(), Vec::new());
    run(&engine, |tx| flush_and_write(tx, &[None], &["a", "b"]));
    run(&engine, |tx| flush_and_write(tx, &[Some(0), Some(300)], &[]));
    log.read(&mut frames, 1 << 20).unwrap();
    let (mut bytes, mut found) = (Vec::new(), Vec::new());
    for (frame, payload) in log.frames(&frames) {
        let Payload::Txn(ops) = payload else { panic!("{payload:?}") };
        bytes.extend_from_slice(frame.payload);
        found.push((Vec::from_iter(ops.flushes()), ops.iter().count()));
    }
    pinned_in("v5", "flush-payloads", &bytes);
    assert_eq!(found, [(vec![None], 2), (vec![Some(0), Some(300)], 0)]);
}
