//! A queue drains on a disk that has no room for a snapshot, because the log names the elements that move by their ranks.

use std::sync::Arc;

use emberkeep_storage::internal::{
    What,
    format::payload::{Ops, Payload},
};

use super::*;
use crate::golden::pinned_in;

/// Moves the first element of a list to the end of another one, or into a hash if the name begins with `h`.
fn move_in(tx: &mut Transaction<'_>, from: &str, to: &str) -> Result<(), Error> {
    tx.consumes();
    match pop_in(tx, from)? {
        Some(job) if to.starts_with('h') => {
            tx.edit(to.into(), DataType::Hash)?.insert(Element::field(&job[..2], &job))
        }
        Some(job) => push_in(tx, to, &job, 1)?,
        None => {}
    }
    Ok(())
}

/// Some moves, pushes, renames and deletes in one transaction, while the followers are full.
pub(super) fn shuffle(engine: &Engine, random: &mut Random) {
    engine.set_peers_capacity(Some(0));
    let steps =
        Vec::from_iter((0..=random.below(4)).map(|_| [8, 8, 12, 1 << 60].map(|end| random.below(end))));
    run(engine, |tx| {
        tx.consumes();
        for [from, to, choice, job] in &steps {
            let (from, to) = (from.to_string(), to.to_string());
            match choice {
                0 => _ = tx.delete(from.as_str().into()),
                1 => _ = tx.rename(from.as_str().into(), to.as_str().into()),
                2..5 => push_in(tx, &from, &job.to_le_bytes().repeat(10 + *job as usize % 200), 2)?,
                5 => move_in(tx, &from, &format!("h{to}"))?,
                _ => move_in(tx, &from, &to)?,
            }
        }
        Ok(())
    });
}

#[test]
fn a_queue_drains_after_other_files_have_filled_the_disk() {
    let lab = Lab::new(Settings { max_bytes: None, ..settings() });
    let engine = unrecorded(&lab);
    (0..200).for_each(|number| push(&engine, "jobs", &[number; 30_000], 1));
    (0..4).for_each(|_| engine.step().unwrap());
    lab.disk.set_capacity(Some(0));
    engine.step().unwrap();
    for to in ["active", "held"].repeat(100) {
        try_run(&engine, |tx| move_in(tx, "jobs", to)).ok();
    }
    assert_eq!(len(&engine, "jobs"), 0);
    lab.disk.set_capacity(None);
    assert_holds(&killed(&lab).open().unwrap(), &state(&engine));
}

#[test]
fn moves_during_a_snapshot_of_a_primary_or_a_replica_lose_no_element() {
    renames::snapshots_lose_nothing_during(shuffle);
}

#[test]
fn full_followers_stop_producers_until_enough_is_deleted() {
    let engine = unrecorded(&Lab::new(settings()));
    push(&engine, "jobs", &[7; 1000], 20);
    put(&engine, "other", b"");
    engine.set_peers_capacity(Some(10_000));
    assert_eq!(engine.disk_room(), Some(0));
    assert_eq!(engine.put("other", Write::new(b"")).unwrap_err().kind(), ErrorKind::DiskFull);
    assert_eq!(try_run(&engine, |tx| push_in(tx, "jobs", b"", 1)), Err(ErrorKind::DiskFull));
    run(&engine, |tx| move_in(tx, "jobs", "active"));
    delete(&engine, "jobs");
    put(&engine, "other", b"");
}

#[test]
fn a_feed_names_the_destination_of_a_move_and_a_slot_migration_sends_its_element() {
    let engine = unrecorded(&Lab::new(settings()));
    push(&engine, "jobs", &[7; 5000], 2);
    push(&engine, "active", &[8; 5000], 1);
    let mut feed = engine.read_changes(0, None).unwrap();
    let mut outgoing = engine.read_out(Arc::new(|key| key == b"active")).unwrap();
    outgoing.next(1 << 20).unwrap();
    engine.set_peers_capacity(Some(0));
    run(&engine, |tx| move_in(tx, "jobs", "active"));
    let changes = feed.read(1 << 20, 0, &|key| key == b"active").unwrap();
    assert!(
        matches!(&changes[0].what, What::Put(new) if new.content_type.as_deref() == Some(DataType::List.media_type()))
    );
    assert!(outgoing.next(1 << 20).unwrap().windows(5000).any(|bytes| bytes == [7; 5000]));
}

#[test]
fn the_golden_ops_of_a_move_have_these_bytes_and_replay_to_the_same_state() {
    let lab = Lab::new(settings());
    let engine = unrecorded(&lab);
    (0..5).for_each(|number| push(&engine, "jobs", &[number; 1000], 1));
    push(&engine, "more", &[9; 1000], 1);
    push(&engine, "active", b"first", 1);
    let (mut log, mut frames, mut ops) =
        (engine.read_log(engine.position().wait().unwrap()).unwrap(), Vec::new(), Vec::new());
    engine.set_peers_capacity(Some(0));
    run(&engine, |tx| {
        move_in(tx, "jobs", "active")?;
        move_in(tx, "jobs", "active")?;
        move_in(tx, "more", "held")
    });
    log.read(&mut frames, 1 << 20).unwrap();
    let Some((_, Payload::Txn(all))) = log.frames(&frames).next() else { panic!() };
    all.iter().for_each(|op| op.encode(&mut ops));
    assert!(ops.len() < 200);
    assert_eq!(Ops::parse(&pinned_in("v4", "move-ops", &ops)).unwrap().iter().count(), 4);
    assert_holds(&killed(&lab).open().unwrap(), &state(&engine));
}
