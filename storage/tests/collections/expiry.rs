//! Fields that have expired are hidden at once, and removed in the background by frames of the log.

use super::*;

/// Does the background work until it writes nothing.
pub fn settle(engine: &Engine) {
    for _ in 0..1000 {
        let before = engine.stats().appended;
        engine.step().unwrap();
        if engine.stats().appended == before {
            return engine.sync().wait().unwrap();
        }
    }
    panic!("the background work does not end");
}

fn earliest_deadline(engine: &Engine, key: &str) -> Option<UnixMillis> {
    engine.peek(key).wait().unwrap().unwrap().collection(engine.now()).unwrap().earliest_deadline()
}

#[test]
fn expired_fields_are_freed_in_the_background_and_the_key_goes_with_its_last_field() {
    for count in [5, 2000] {
        let lab = Lab::new(settings());
        let engine = unrecorded(&lab);
        let (soon, later) = (after(&engine, MINUTE), after(&engine, 3 * MINUTE));
        set_fields(&engine, "hash", 0..count, &[7; 100], soon);
        set_fields(&engine, "hash", 0..2, b"renewed", later);
        let bytes = engine.stats().bytes;
        lab.pass(2 * MINUTE);
        assert_eq!((len(&engine, "hash"), earliest_deadline(&engine, "hash")), (2, soon));
        settle(&engine);
        assert_eq!((len(&engine, "hash"), earliest_deadline(&engine, "hash")), (2, later));
        assert!(engine.stats().bytes < bytes.min(400), "{}", engine.stats().bytes);

        // The timer of the other fields comes back with the log.
        let engine = killed(&lab).open().unwrap();
        assert_eq!(earliest_deadline(&engine, "hash"), later);
        lab.pass(2 * MINUTE);
        assert!(state(&engine).is_empty() && engine.stats().items == 1);
        settle(&engine);
        assert_eq!((engine.stats().items, engine.stats().expired), (0, 1));
    }
}

#[test]
fn a_hash_whose_fields_have_all_expired_is_absent_for_a_write() {
    let lab = Lab::new(settings());
    let engine = unrecorded(&lab);
    set_fields(&engine, "key", 0..200, b"1", after(&engine, MINUTE));
    expire_in(&engine, "key", 10 * MINUTE);
    lab.pass(2 * MINUTE);
    push(&engine, "key", b"1", 1);
    assert_eq!((len(&engine, "key"), engine.peek("key").wait().unwrap().unwrap().deadline()), (1, None));
    assert_holds(&killed(&lab).open().unwrap(), &state(&engine));
}

/// Regression: the removal was refused, and each round of expiry ended at that stripe.
#[test]
fn fields_expire_under_a_key_that_is_longer_than_the_limit_of_this_run() {
    let lab = Lab::new(settings());
    let (engine, key) = (unrecorded(&lab), "k".repeat(60));
    set_fields(&engine, &key, 0..50, &[7; 50], after(&engine, MINUTE));
    set_fields(&engine, &key, 0..1, b"stays", None);
    let engine =
        Lab { settings: Settings { max_key_bytes: 20, ..settings() }, ..killed(&lab) }.open().unwrap();
    lab.pass(2 * MINUTE);
    settle(&engine);
    assert!(engine.stats().items == 1 && engine.stats().bytes < 400, "{:?}", engine.stats());
}
