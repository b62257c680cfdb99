//! A frozen view has the entries of one moment, or fails.

use std::collections::BTreeMap;

use emberkeep_storage::{Entry, internal::FrozenView};

use super::*;

type Content = (u64, Option<UnixMillis>, Vec<Vec<u8>>);

fn content(entry: &Entry, now: UnixMillis) -> Content {
    let parts = match entry.collection(now) {
        Some(all) => all.iter().map(|element| [element.name, element.value].concat()).collect(),
        None => vec![entry.value().unwrap().to_vec()],
    };
    (entry.version(), entry.deadline(), parts)
}

/// Reads a view to its end, and calls `meanwhile` before each page.
fn read(mut view: FrozenView, mut meanwhile: impl FnMut()) -> Result<BTreeMap<Vec<u8>, Content>, ErrorKind> {
    let mut found = BTreeMap::new();
    loop {
        meanwhile();
        let Some(page) = view.next_page().map_err(|error| error.kind())? else { return Ok(found) };
        for entry in page {
            let twice = found.insert(entry.key().bytes.to_vec(), content(&entry, view.now()));
            assert_eq!(twice, None, "{:?}", entry.key());
        }
    }
}

#[test]
fn two_views_keep_their_moments_during_transactions_evictions_and_a_flush_of_the_namespace() {
    let engine = unrecorded(&Lab::new(Settings { max_items: Some(200), max_bytes: None, ..settings() }));
    let keys = Vec::from_iter((0..400).map(|number| number.to_string()));
    let (mut random, mut turn) = (Random::from_seed([7; 32]), 0);
    let mut write = |count| {
        for _ in 0..count {
            turn += 1;
            let key = &keys[turn * 7 % keys.len()];
            put(&engine, key, b"evictable");
            expire_in(&engine, key, MINUTE);
            change(&engine, &keys[turn % 40..][..4], &mut random);
        }
    };
    let present = || {
        let entries = keys.iter().filter_map(|key| engine.peek(key.as_str()).wait().unwrap());
        BTreeMap::from_iter(entries.map(|entry| (entry.key().bytes.to_vec(), content(&entry, engine.now()))))
    };
    write(300);
    let (first, first_view) = (present(), engine.freeze().unwrap());
    write(20);
    let (second, second_view) = (present(), engine.freeze().unwrap());
    assert!(first.len() > 100 && first != second);
    assert_eq!(read(first_view, || write(5)), Ok(first));
    engine.flush(Some(0), None).unwrap().wait().unwrap();
    assert_eq!(read(second_view, || write(5)), Ok(second));
}

#[test]
fn a_view_fails_after_a_flush_of_all_keys() {
    let engine = unrecorded(&Lab::new(settings()));
    put(&engine, "key", b"value");
    let view = engine.freeze().unwrap();
    engine.flush(None, None).unwrap().wait().unwrap();
    assert_eq!(read(view, || ()), Err(ErrorKind::Conflict));
}
