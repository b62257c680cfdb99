//! A transaction is one frame or nothing, and its frame is as short as its changes.

use std::panic::{AssertUnwindSafe, catch_unwind};

use emberkeep_storage::{Codec, internal::PATCHED_LEN_MIN};

use super::*;

fn value(engine: &Engine, key: &str) -> Vec<u8> {
    engine.peek(key).wait().unwrap().unwrap().value().unwrap().to_vec()
}

/// Bytes that `write` adds to the log.
fn logged(engine: &Engine, write: impl FnOnce()) -> u64 {
    let before = engine.stats().log_bytes;
    write();
    engine.stats().log_bytes - before
}

#[test]
fn a_panic_or_an_error_in_a_transaction_writes_nothing_and_the_engine_goes_on() {
    let lab = Lab::new(settings());
    let engine = unrecorded(&lab);
    push(&engine, "list", b"old", 300);
    put(&engine, "string", b"old");
    let (wanted, appended) = (state(&engine), engine.stats().appended);
    let write = |tx: &mut Transaction<'_>| {
        pop_in(tx, "list")?;
        push_in(tx, "list", b"new", 1)?;
        tx.flush(Some(1));
        push_in(tx, "string", b"new", 1)
    };
    assert_eq!(try_run(&engine, write), Err(ErrorKind::WrongType));
    let panicking = || try_run(&engine, |tx| write(tx).inspect_err(|_| panic!("planted")));
    assert!(catch_unwind(AssertUnwindSafe(panicking)).is_err());
    assert_holds(&engine, &wanted);
    assert_eq!(engine.stats().appended, appended);
    push(&engine, "list", b"new", 1);
    assert_eq!(len(&killed(&lab).open().unwrap(), "list"), 301);
}

#[test]
fn a_write_beyond_a_limit_aborts_the_whole_transaction() {
    let engine = unrecorded(&Lab::new(settings()));
    let (longest, key) = (engine.settings().max_value_bytes, "k".repeat(engine.settings().max_key_bytes + 1));
    for (key, element_len, count, kind) in [
        ("list", longest + 1, 1, ErrorKind::ValueTooLong),
        (&key, 1, 1, ErrorKind::KeyTooLong),
        ("list", longest, 70, ErrorKind::TooLarge),
    ] {
        let write = |tx: &mut Transaction<'_>| {
            push_in(tx, "other", b"1", 1)?;
            push_in(tx, key, &vec![7; element_len], count)?;
            pop_in(tx, key)
        };
        assert_eq!((try_run(&engine, write), engine.stats().items), (Err(kind), 0));
    }
}

#[test]
fn a_transaction_that_reads_keys_without_end_is_refused() {
    let engine = unrecorded(&Lab::new(settings()));
    let work = |tx: &mut Transaction<'_>| {
        push_in(tx, "list", b"1", 1)?;
        let mut name = vec![b'k'; 1 << 20];
        for number in 0..300u32 {
            name[..4].copy_from_slice(&number.to_le_bytes());
            assert!(tx.peek(name[..].into()).is_none());
        }
        Ok(())
    };
    assert_eq!((try_run(&engine, work), engine.stats().items), (Err(ErrorKind::TooLarge), 0));
}

/// Regression: it had locked nothing, so it ended as if it had only read.
#[test]
fn a_transaction_whose_only_write_is_refused_is_aborted() {
    let engine = unrecorded(&Lab::new(settings()));
    let (long_key, long_value) = ("k".repeat(65), vec![7; engine.settings().max_value_bytes + 1]);
    for (key, value) in [("", &b"1"[..]), (&long_key, b"1"), ("key", &long_value)] {
        let refusal = engine.put(key, Write::new(value)).unwrap_err().kind();
        let write = |tx: &mut Transaction<'_>| {
            tx.put(key.into(), &Write::new(value));
            Ok(())
        };
        assert_eq!(try_run(&engine, write), Err(refusal));
    }
}

#[test]
fn a_transaction_of_100_000_keys_is_one_frame() {
    let lab = Lab::new(Settings { max_value_bytes: 16 << 20, ..settings() });
    let engine = unrecorded(&lab);
    let before = engine.stats().appended;
    run(&engine, |tx| (0..100_000).try_for_each(|number| push_in(tx, &number.to_string(), b"1", 1)));
    assert_eq!(engine.stats().appended, before.next());
    let engine = killed(&lab).open().unwrap();
    assert_eq!((engine.stats().items, len(&engine, "99999")), (100_000, 1));
}

#[test]
fn a_flush_in_a_transaction_removes_what_came_before_it_and_keeps_what_follows() {
    for namespace in [None, Some(0)] {
        let lab = Lab::new(settings());
        let engine = unrecorded(&lab);
        ["edited", "untouched"].iter().for_each(|key| push(&engine, key, b"old", 3));
        let names = run(&engine, |tx| {
            ["edited", "created"].iter().try_for_each(|key| push_in(tx, key, b"before", 1))?;
            tx.flush(namespace);
            push_in(tx, "edited", b"after", 1)?;
            let mut names = Vec::new();
            tx.visit_keys(0, |name| {
                names.push(name.to_vec());
                true
            });
            Ok(names)
        });
        assert_eq!((names, engine.stats().items, len(&engine, "edited")), (vec![b"edited".to_vec()], 1, 1));
        assert_holds(&killed(&lab).open().unwrap(), &state(&engine));
    }
}

#[test]
fn an_answer_waits_for_the_edit_that_it_has_made_or_seen() {
    let engine = unrecorded(&Lab::new(settings()));
    push(&engine, "list", b"job", 1);
    let mut barriers = [AckBarrier::default(); 2];
    // The second finds nothing, because of a pop that a power cut would undo.
    let popped = barriers
        .each_mut()
        .map(|barrier| engine.transact(barrier, |tx| pop_in(tx, "list")).unwrap().is_some());
    assert_eq!((popped, barriers.map(|barrier| engine.is_reached(barrier))), ([true, false], [false; 2]));
    engine.sync().wait().unwrap();
    assert_eq!(barriers.map(|barrier| engine.is_reached(barrier)), [true; 2]);
}

#[test]
fn an_edit_logs_only_its_change_and_an_entry_that_was_read_stays_as_it_was() {
    let engine = unrecorded(&Lab::new(settings()));
    push(&engine, "list", &[7; 100], 5000);
    let read = engine.peek("list").wait().unwrap().unwrap();
    assert!(logged(&engine, || push(&engine, "list", b"job", 1)) < 200);
    assert!(logged(&engine, || drop(pop(&engine, "list"))) < 200);
    assert!(read.collection(engine.now()).unwrap().iter().map(|element| element.name).eq([&[7; 100]; 5000]));
    assert_eq!(read.value().unwrap_err().kind(), ErrorKind::WrongType);
}

#[test]
fn a_long_string_is_logged_whole_once_and_then_by_its_patches() {
    let lab = Lab::new(Settings { compress: Some(Codec::Zstd), compress_threshold: 64, ..settings() });
    let (engine, mut wanted) = (unrecorded(&lab), vec![1; 10 * PATCHED_LEN_MIN]);
    let write = Write { content_type: Some("image/bmp"), expiry: Expiry::In(MINUTE), ..Write::new(&wanted) };
    engine.put("bits", write).unwrap().wait().unwrap();
    for (round, offset) in [5, 0, 30_000, wanted.len() - 1, wanted.len() + 100].into_iter().enumerate() {
        let (read, before) =
            ((round % 2 == 0).then(|| engine.peek("bits").wait().unwrap().unwrap()), wanted.clone());
        let bytes = logged(&engine, || {
            run(&engine, |tx| tx.patch("bits".into(), &[(offset, b"ab"), (offset + 1, b"cd")]))
        });
        assert!(
            if round == 0 { bytes > wanted.len() as u64 } else { bytes < 200 },
            "round={round} bytes={bytes}"
        );
        wanted.resize(wanted.len().max(offset + 3), 0);
        wanted[offset..offset + 3].copy_from_slice(b"acd");
        assert!(
            value(&engine, "bits") == wanted && read.is_none_or(|read| *read.value().unwrap() == *before)
        );
        if round == 2 {
            engine.checkpoint().unwrap();
        }
    }
    let entry = engine.peek("bits").wait().unwrap().unwrap();
    assert_eq!((entry.content_type(), entry.deadline()), (Some("image/bmp"), after(&engine, MINUTE)));
    assert_holds(&killed(&lab).open().unwrap(), &state(&engine));
    let beyond = engine.settings().max_value_bytes;
    assert_eq!(
        try_run(&engine, |tx| tx.patch("bits".into(), &[(beyond, b"x")])),
        Err(ErrorKind::ValueTooLong)
    );
}
