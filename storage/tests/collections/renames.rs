//! The log has a rename without its value, and still no snapshot, replica or startup loses the value.

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::{Arc, Mutex},
};

use emberkeep_storage::{
    Components,
    internal::{
        PATCHED_LEN_MIN,
        format::payload::{Ops, Payload},
        sim::around::{Around, wrap},
        vfs::File,
    },
};

use super::*;
use crate::{
    copy::copy_whole,
    follow::ship,
    golden::pinned_in,
    lab::{seed_bytes, seeds},
};

const NAMES: u64 = 24;

/// A primary and its replica.
type Pair = [Engine; 2];

/// Renames some keys in one transaction, with edits in between. Sometimes it creates or deletes one.
fn shuffle(engine: &Engine, random: &mut Random) {
    let steps: Vec<_> =
        (0..=random.below(3)).map(|_| [random.below(NAMES), random.below(NAMES), random.below(8)]).collect();
    run(engine, |tx| {
        for [from, to, choice] in &steps {
            let (from, to) = (from.to_string(), to.to_string());
            match (choice, tx.len(from.as_str().into())) {
                (0, _) => _ = tx.delete(from.as_str().into()),
                (1 | 2, Ok(None)) | (1, Err(_)) => push_in(tx, &from, to.repeat(100).as_bytes(), 50)?,
                (_, Ok(None)) | (1, Ok(_)) => {
                    tx.patch(from.as_str().into(), &[(*choice as usize * PATCHED_LEN_MIN, to.as_bytes())])?
                }
                _ => assert!(tx.rename(from.as_str().into(), to.as_str().into())),
            }
        }
        Ok(())
    });
}

/// Runs one transaction on a primary.
type Work = fn(&Engine, &mut Random);

/// Works on the primary, and ships that to the replica, whenever either writes to a snapshot.
#[derive(Clone, Debug, Default)]
struct Busy(Arc<Mutex<Option<(Pair, Random, Work)>>>);

impl Busy {
    fn work(&self, transactions: usize) {
        if let Some(([primary, replica], random, work)) = &mut *self.0.lock().unwrap() {
            (0..transactions).for_each(|_| work(primary, random));
            ship(&mut primary.read_log(replica.position().wait().unwrap()).unwrap(), replica, 5000);
        }
    }

    fn components(&self, lab: &Lab, seed: u64) -> Components {
        let components = lab.components(seed);
        Components { vfs: wrap(components.vfs.clone(), self.clone()), ..components }
    }
}

impl Around for Busy {
    fn write_at(
        &self,
        path: &Path,
        inner: &dyn File,
        offset: u64,
        bufs: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        if path.extension().is_some_and(|ext| ext == "snap") {
            self.work(1);
        }
        inner.write_at(offset, bufs)
    }
}

#[test]
fn renames_during_a_snapshot_of_a_primary_or_a_replica_lose_no_value() {
    snapshots_lose_nothing_during(shuffle);
}

/// Checks restarts and copies from snapshots that were taken during this work.
pub(super) fn snapshots_lose_nothing_during(work: Work) {
    for seed in seeds(12) {
        let settings = || Settings { stripes: Some(4), replica_log_bytes: 1 << 30, ..settings() };
        let (labs, busy) = ([Lab::new(settings()), Lab::new(settings())], Busy::default());
        let primary = Engine::open(settings(), busy.components(&labs[0], 7)).unwrap();
        labs[1].open_copy(primary.data_set().unwrap(), 100).unwrap().close().unwrap();
        let engines =
            [primary, Engine::open_replica(settings(), busy.components(&labs[1], 8), None, &|_| {}).unwrap()];
        *busy.0.lock().unwrap() = Some((engines.clone(), Random::from_seed(seed_bytes(seed)), work));
        for (engine, lab) in engines.iter().zip(&labs) {
            busy.work(40);
            engine.checkpoint().unwrap();
            let wanted = state(&engines[0]);
            assert_holds(&engines[1], &wanted);
            assert_holds(&killed(lab).open_replica().unwrap(), &wanted);
            let copy = Lab::new(settings()).open_copy(engine.data_set().unwrap(), 101).unwrap();
            let position = copy_whole(&engine.snapshot_source().unwrap().unwrap(), &copy);
            ship(&mut engine.read_log(position).unwrap(), &copy, 5000);
            assert_holds(&copy, &wanted);
        }
        busy.0.lock().unwrap().take();
    }
}

#[test]
fn a_value_survives_the_flush_of_its_old_namespace_in_the_same_transaction() {
    let lab = Lab::new(settings());
    let engine = lab.open().unwrap();
    push(&engine, "list", b"job", 5000);
    let moved = Key { namespace: 1, bytes: b"list" };
    run(&engine, |tx| {
        tx.rename("list".into(), moved);
        tx.flush(Some(0));
        Ok(tx.rename(moved, "list".into()))
    });
    assert_eq!(len(&killed(&lab).open().unwrap(), "list"), 5000);
}

#[test]
fn a_string_that_a_startup_evicts_under_its_old_key_stays_gone() {
    let lab = Lab::new(Settings { compress: None, ..settings() });
    let engine = lab.open().unwrap();
    (0..200).for_each(|number| put(&engine, &number.to_string(), &[7; 5000]));
    (0..200).for_each(|number| {
        assert!(run(&engine, |tx| Ok(
            tx.rename(number.to_string().as_str().into(), format!("new-{number}").as_str().into())
        )))
    });
    let small = Lab {
        settings: Settings { max_bytes: Some(200_000), staging_bytes: 16 << 10, ..settings() },
        ..killed(&lab)
    };
    let engine = small.open().unwrap();
    assert!(engine.recovery().evicted > 100);
    engine.sync().wait().unwrap();
    assert_holds(&Lab { settings: settings(), ..killed(&small) }.open().unwrap(), &state(&engine));
}

#[test]
fn the_golden_ops_of_a_rename_have_these_bytes() {
    let engine = Lab::new(settings()).open().unwrap();
    put(&engine, "string", &[1; PATCHED_LEN_MIN]);
    push(&engine, "list", b"job", 5000);
    let (mut log, mut frames, mut ops) =
        (engine.read_log(engine.position().wait().unwrap()).unwrap(), Vec::new(), Vec::new());
    run(&engine, |tx| {
        tx.rename("string".into(), Key { namespace: 300, bytes: b"moved" });
        tx.rename("list".into(), "string".into());
        push_in(tx, "string", b"last", 1)
    });
    log.read(&mut frames, 1 << 20).unwrap();
    let Some((_, Payload::Txn(all))) = log.frames(&frames).next() else { panic!() };
    all.iter().for_each(|op| op.encode(&mut ops));
    assert!(ops.len() < 100);
    assert_eq!(Ops::parse(&pinned_in("v3", "rename-ops", &ops)).unwrap().iter().count(), 3);
}

#[test]
fn a_renamed_value_counts_once_during_startup() {
    let settings =
        Settings { max_bytes: Some(400_000), staging_bytes: 16 << 10, stripes: Some(4), ..settings() };
    let lab = Lab::new(settings);
    let engine = lab.open().unwrap();
    (0..25).for_each(|_| push(&engine, "0", &[7; 1000], 10));
    (0..100).for_each(|number| put(&engine, &format!("string-{number}"), &[7; 500]));
    for number in 0..8 {
        assert!(run(&engine, |tx| Ok(
            tx.rename(number.to_string().as_str().into(), (number + 1).to_string().as_str().into())
        )));
        assert_holds(&killed(&lab).open().unwrap(), &state(&engine));
    }
}

#[test]
fn a_reader_of_changes_gets_the_length_and_the_media_type_of_a_renamed_string() {
    let engine = Lab::new(settings()).open().unwrap();
    engine
        .put("old", Write { content_type: Some("text/plain"), ..Write::new(&[7; 5000]) })
        .unwrap()
        .wait()
        .unwrap();
    let mut reader = engine.read_changes(0, None).unwrap();
    run(&engine, |tx| Ok(tx.rename("old".into(), "new".into())));
    let emberkeep_storage::internal::What::Put(new) =
        reader.read(1 << 20, 0, &|key| key == b"new").unwrap().remove(0).what
    else {
        panic!()
    };
    assert_eq!((new.value_len, new.content_type.as_deref()), (5000, Some("text/plain")));
}
