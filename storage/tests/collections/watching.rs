//! A watch notices every change of its keys, and waiters are woken in their order.

use std::{
    pin::pin,
    task::{Context, Waker},
};

use emberkeep_storage::internal::{
    Waiter, Watch,
    stream::{Fields, Group, Record, StreamId},
};

use super::*;

fn watch(engine: &Engine, key: &str) -> Watch {
    let mut watch = engine.watch();
    watch.add(key.into(), &mut AckBarrier::default());
    watch
}

fn has_changed(engine: &Engine, watch: &Watch) -> bool {
    run(engine, |tx| Ok(tx.has_changed(watch)))
}

fn waiter(engine: &Engine, keys: &[&str]) -> Waiter {
    engine.waiter(keys.iter().map(|key| Key::from(*key)), DataType::List)
}

fn is_woken(waiter: &Waiter) -> bool {
    pin!(waiter.woken()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

#[test]
fn a_watch_notices_a_key_that_came_and_went_and_no_other_key() {
    let engine = unrecorded(&Lab::new(Settings { stripes: Some(1), ..settings() }));
    let watches = ["list", "string", "other"].map(|key| watch(&engine, key));
    push(&engine, "list", b"1", 1);
    pop(&engine, "list");
    put(&engine, "string", b"1");
    delete(&engine, "string");
    assert_eq!(watches.each_ref().map(|watch| has_changed(&engine, watch)), [true, true, false]);
}

#[test]
fn a_watch_notices_a_flush_of_a_key_that_existed_and_outlives_it() {
    for namespace in [None, Some(0)] {
        let engine = unrecorded(&Lab::new(settings()));
        push(&engine, "there", b"1", 1);
        let (there, absent, waiting) =
            (watch(&engine, "there"), watch(&engine, "absent"), waiter(&engine, &["absent"]));
        engine.flush(Some(1), None).unwrap().wait().unwrap();
        assert!(!has_changed(&engine, &there));
        engine.flush(namespace, None).unwrap().wait().unwrap();
        assert!(has_changed(&engine, &there) && !has_changed(&engine, &absent) && !is_woken(&waiting));
        push(&engine, "absent", b"1", 1);
        assert!(is_woken(&waiting));
        pop(&engine, "absent");
        assert!(has_changed(&engine, &absent));
    }
}

#[test]
fn a_watch_notices_an_expiry_but_not_the_removal_of_a_key_that_had_expired_before() {
    let lab = Lab::new(settings());
    let engine = unrecorded(&lab);
    push(&engine, "list", b"1", 1);
    expire_in(&engine, "list", MINUTE);
    let early = watch(&engine, "list");
    lab.pass(2 * MINUTE);
    let late = watch(&engine, "list");
    assert!(has_changed(&engine, &early) && engine.stats().items == 1);
    engine.step().unwrap();
    assert!(!has_changed(&engine, &late) && engine.stats().items == 0);
}

#[test]
fn waiters_are_woken_one_by_one_in_their_order_and_keep_their_places() {
    let engine = unrecorded(&Lab::new(settings()));
    let other_type = engine.waiter(["jobs".into()], DataType::SortedSet);
    let [first, second, third] = [(); 3].map(|()| waiter(&engine, &["jobs"]));
    for _ in 0..2 {
        push(&engine, "jobs", b"1", 1);
        assert_eq!([&first, &second, &third].map(is_woken), [true, false, false]);
        // A plain pop overtakes the woken waiter.
        pop(&engine, "jobs");
    }
    push(&engine, "jobs", b"1", 2);
    pop(&engine, "jobs");
    drop(first);
    assert_eq!([&second, &third].map(is_woken), [true, false]);
    pop(&engine, "jobs");
    drop(second);
    assert_eq!([&third, &other_type].map(is_woken), [false, false]);
}

#[test]
fn a_waiter_that_leaves_passes_on_the_wake_up_of_each_of_its_keys() {
    let engine = unrecorded(&Lab::new(settings()));
    let (both, second) = (waiter(&engine, &["a", "b"]), waiter(&engine, &["b"]));
    run(&engine, |tx| ["a", "b"].iter().try_for_each(|key| push_in(tx, key, b"1", 1)));
    assert_eq!([&both, &second].map(is_woken), [true, false]);
    pop(&engine, "a");
    drop(both);
    assert!(is_woken(&second));
}

#[test]
fn a_key_is_awaited_while_it_has_elements_of_the_type_that_a_waiter_wants() {
    let engine = unrecorded(&Lab::new(settings()));
    let (waiting, _watch) = (waiter(&engine, &["list", "hash", "absent"]), watch(&engine, "watched"));
    ["list", "watched"].iter().for_each(|key| push(&engine, key, b"1", 1));
    set_fields(&engine, "hash", 0..1, b"1", None);
    assert_eq!(
        ["list", "hash", "absent", "watched"].map(|key| engine.is_awaited(key.into())),
        [true, false, false, false]
    );
    drop(waiting);
    assert!(!engine.is_awaited("list".into()));
}

#[test]
fn a_new_entry_wakes_readers_that_wait_at_lower_ids_and_one_consumer_of_each_group() {
    let engine = unrecorded(&Lab::new(settings()));
    let (id, mut packed) = (|millis| StreamId { millis, seq: 0 }, Vec::new());
    let insert = |record| {
        run(&engine, |tx| {
            tx.edit("x".into(), DataType::Stream).map(|mut stream| stream.insert_record(record))
        })
    };
    [b"a", b"b"]
        .into_iter()
        .for_each(|name| insert(Record::Group(Group { name, last_id: id(0), entries_read: None })));
    let mut waiters = Vec::from(
        [(0, Some("a")), (0, Some("a")), (0, Some("b")), (0, None), (4, None), (5, None)]
            .map(|(after, group)| engine.stream_waiter([("x".into(), id(after))], group.map(str::as_bytes))),
    );
    insert(Record::Entry(id(5), Fields::pack([&b"f"[..], b"v"], &mut packed).unwrap()));
    assert_eq!(Vec::from_iter(waiters.iter().map(is_woken)), [true, false, true, true, true, false]);
    waiters.remove(0);
    assert!(is_woken(&waiters[0]));
}
