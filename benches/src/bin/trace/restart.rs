//! The hit ratio just after a restart, beside that of an engine which keeps running.

use std::{error::Error, sync::Arc};

use emberkeep_storage::{Engine, internal::sim::disk::SimDisk};

use crate::{
    replay::{Cache, open_on, put},
    requests::Request,
};

/// The warm-up is at most this many times the capacity.
const WARM_UP: usize = 10;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Prints the hit ratio without a restart, and after four kinds of restart. A snapshot is taken halfway through the warm-up.
/// After a kill or a failover the access state is half a capacity of requests old; a follower also has the sampled hits.
pub fn compare(requests: &[Request], cache: Cache) -> Result<()> {
    let capacity = cache.max_items.unwrap_or_default() as usize;
    let (before, after) = requests.split_at(requests.len() / 2);
    let (before, after) =
        (&before[before.len().saturating_sub(WARM_UP * capacity)..], &after[..after.len().min(capacity)]);
    let (early, late) = before.split_at(before.len() / 2);
    let (saved, unsaved) = late.split_at(late.len().saturating_sub(capacity / 2));

    let disk = SimDisk::new();
    disk.stop_recording();
    let engine = open_on(Arc::new(disk.clone()), cache)?;
    hit_percent(&engine, early)?;
    engine.checkpoint()?;
    hit_percent(&engine, saved)?;
    let old: Vec<_> = engine.access_state().collect();
    engine.take_hits();
    hit_percent(&engine, unsaved)?;
    let (current, sample): (Vec<_>, _) = (engine.access_state().collect(), engine.take_hits());
    engine.step().and_then(|()| engine.idle())?;
    for (name, state, sample) in [
        ("no_state", &vec![], &vec![]),
        ("clean", &current, &vec![]),
        ("kill", &old, &vec![]),
        ("failover", &old, &sample),
    ] {
        let restarted = open_on(Arc::new(disk.after_kill()), cache)?;
        if !state.iter().all(|chunk| restarted.restore_access_state(chunk)) {
            return Err("the access state was refused".into());
        }
        restarted.note_hits(sample);
        print!("{name}={:.2} ", hit_percent(&restarted, after)?);
    }
    println!("uninterrupted={:.2}", hit_percent(&engine, after)?);
    Ok(())
}

fn hit_percent(engine: &Engine, requests: &[Request]) -> Result<f64> {
    let mut hits = 0;
    for key in requests.iter().map(|request| request.id.to_le_bytes()) {
        match engine.get(&key[..]).wait()? {
            Some(_) => hits += 1,
            None => put(engine, &key, &[])?,
        }
    }
    Ok(100.0 * f64::from(hits) / requests.len().max(1) as f64)
}
