//! An edit is applied exactly once, whatever a snapshot has seen of it, and a repair leaves no half of a collection.

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::{Arc, Mutex},
};

use emberkeep_storage::{
    Components,
    internal::{
        format::snapshot::{BLOCK_HEADER_LEN, SNAPSHOT_EDGE_LEN, block_len_claimed},
        offline::{
            inspect::{Fact, Soundness, inspect},
            repair::{Assessment, Exclusive},
        },
        sim::around::{Around, wrap},
        vfs::{File, Vfs},
    },
};

use super::*;
use crate::{
    follow::ship,
    lab::DIR,
    lab::{seed_bytes, seeds},
};

/// Keys all over the slots of one stripe, so that they are in different chunks of a snapshot.
fn busy_keys() -> Vec<String> {
    (0..8).map(|number| format!("busy-{number}")).collect()
}

/// Runs transactions whenever a block of a snapshot is written.
#[derive(Clone, Debug, Default)]
struct Busy(Arc<Mutex<Option<(Engine, Random)>>>);

impl Around for Busy {
    fn write_at(
        &self,
        path: &Path,
        inner: &dyn File,
        offset: u64,
        bufs: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        if path.extension().is_some_and(|ext| ext == "snap")
            && let Some((engine, random)) = &mut *self.0.lock().unwrap()
        {
            (0..15).for_each(|_| change(engine, &busy_keys(), random));
        }
        inner.write_at(offset, bufs)
    }
}

#[test]
fn pushes_pops_renames_and_recreations_between_the_chunks_of_a_snapshot_are_applied_once() {
    for seed in seeds(4) {
        let (lab, busy) = (Lab::new(Settings { stripes: Some(1), ..settings() }), Busy::default());
        let components = lab.components(7);
        let vfs = wrap(components.vfs.clone(), busy.clone());
        let engine = Engine::open(lab.settings.clone(), Components { vfs, ..components }).unwrap();
        for key in busy_keys() {
            push(&engine, &key, b"job", 200);
            (0..130).for_each(|number| {
                drop(engine.put(format!("{key}-{number}").as_str(), Write::new(&[7; 1100])).unwrap())
            });
        }
        *busy.0.lock().unwrap() = Some((engine.clone(), Random::from_seed(seed_bytes(seed))));
        let report = engine.checkpoint().unwrap();
        busy.0.lock().unwrap().take();
        assert!(report.end.0 > report.begin.0 + 30, "{report:?}");
        let wanted = state(&engine);
        let again = killed(&lab).open().unwrap();
        assert_eq!(again.recovery().snapshot, Some(report.begin));
        assert_holds(&again, &wanted);

        // A replica gets the same frames behind the snapshot, and has no notes of which it may skip.
        let replica = Lab::new(settings()).open_copy(engine.data_set().unwrap(), 100).unwrap();
        let position = crate::copy::copy_whole(&engine.snapshot_source().unwrap().unwrap(), &replica);
        ship(&mut engine.read_log(position).unwrap(), &replica, 5000);
        assert_holds(&replica, &wanted);
    }
}

#[test]
fn generated_transactions_survive_restarts_and_snapshots_and_reach_a_replica() {
    for (seed, fsync) in [(1, Fsync::Always), (2, Fsync::Interval)] {
        let compress = (seed == 2).then_some(emberkeep_storage::Codec::Zstd);
        let mut lab = Lab::new(Settings { fsync, compress, replica_log_bytes: 1 << 30, ..settings() });
        let (mut engine, random) = (lab.open().unwrap(), &mut Random::from_seed([seed; 32]));
        let replica_lab = Lab { clock: lab.clock.clone(), ..Lab::new(settings()) };
        let replica = replica_lab.open_copy(engine.data_set().unwrap(), 100).unwrap();
        for round in 0..12 {
            for _ in 0..100 {
                change(&engine, &["a", "b", "c", "d"], random);
                lab.pass(Duration::from_millis(random.below(300)));
                if random.below(10) == 0 {
                    engine.step().unwrap();
                }
            }
            engine.sync().wait().unwrap();
            ship(&mut engine.read_log(replica.position().wait().unwrap()).unwrap(), &replica, 5000);
            let wanted = state(&engine);
            assert_holds(&replica, &wanted);
            if round % 3 == 1 {
                engine.checkpoint().unwrap();
            } else {
                lab = killed(&lab);
                engine = lab.open().unwrap();
            }
            assert_holds(&engine, &wanted);
        }
    }
}

const SNAPSHOT_KEYS: u64 = 4;

/// A snapshot of one file with a list and a hash in three parts each, and edits of both in the log behind it.
fn with_parts() -> (Lab, State) {
    let lab = Lab::new(Settings { stripes: Some(1), segment_bytes: 256 << 10, ..settings() });
    let engine = unrecorded(&lab);
    put(&engine, "first", b"1");
    (0..70).for_each(|number| push(&engine, "list", &[number; 1000], 10));
    (0..7).for_each(|number| {
        set_fields(&engine, "hash", 100 * number..100 * number + 100, &[number as u8; 1000], None)
    });
    push(&engine, "last", b"1", 1);
    assert_eq!(engine.checkpoint().unwrap().entries, SNAPSHOT_KEYS);
    pop(&engine, "list");
    push(&engine, "list", b"new", 1);
    set_fields(&engine, "hash", 0..3, b"new", None);
    let wanted = state(&engine);
    engine.close().unwrap();
    (lab, wanted)
}

fn snapshot_file(lab: &Lab) -> std::path::PathBuf {
    lab.disk
        .tree()
        .into_iter()
        .map(|(path, _)| path)
        .find(|path| path.extension().is_some_and(|ext| ext == "snap"))
        .unwrap()
}

#[test]
fn a_collection_in_parts_counts_as_one_entry() {
    let (lab, wanted) = with_parts();
    let vfs: Arc<dyn Vfs> = Arc::new(lab.disk.clone());
    let inspection = inspect(&vfs, &snapshot_file(&lab), None).unwrap();
    assert_eq!(inspection.soundness, Soundness::Whole);
    assert!(inspection.facts.contains(&("entries", Fact::Number(SNAPSHOT_KEYS))), "{inspection:?}");
    let engine = lab.open().unwrap();
    assert_eq!(engine.recovery().snapshot_entries, SNAPSHOT_KEYS);
    assert_holds(&engine, &wanted);
}

#[test]
fn after_the_repair_of_any_block_a_key_in_parts_is_exact_or_missing_and_the_plan_counts_keys() {
    let (whole, wanted) = with_parts();
    let path = snapshot_file(&whole);
    let bytes = whole.disk.read_file(&path).unwrap();
    let (mut at, mut lost) = (SNAPSHOT_EDGE_LEN, Vec::new());
    while at < bytes.len() - BLOCK_HEADER_LEN - SNAPSHOT_EDGE_LEN {
        let lab = killed(&whole);
        lab.disk.flip_bit(&path, (at + BLOCK_HEADER_LEN + 5) as u64, 0);
        at += block_len_claimed(bytes[at..].first_chunk().unwrap());
        let exclusive = Exclusive::open(Arc::new(lab.disk.clone()), Path::new(DIR), true).unwrap();
        let Assessment::DamagedSnapshot(plan) = exclusive.assess(&|_, _| {}).unwrap() else {
            panic!("the log is pruned")
        };
        exclusive.repair_snapshot(&plan, lab.clock_wall()).unwrap();
        drop(exclusive);
        let engine = lab.open().unwrap();
        let gone = missing(&engine, &wanted);
        assert_eq!(
            (plan.lost, plan.kept),
            (gone.len() as u64, SNAPSHOT_KEYS - gone.len() as u64),
            "{gone:?}"
        );
        assert_eq!(engine.recovery().snapshot_entries, plan.kept);
        lost.push(gone.join(" "));
    }
    // A part is a little shorter than a block, so two of them share one.
    assert_eq!(lost, ["first list", "hash list", "hash", "last"]);
}
