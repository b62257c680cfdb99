//! The hit ratios that an engine predicts, beside those of engines that have these limits.

use std::{error::Error, sync::Arc, time::Duration};

use emberkeep_storage::{
    Expiry, Write,
    internal::{MEMORY_FACTORS, Prediction, sim::clock::SimClock},
};

use crate::{
    replay::{Cache, open, write},
    requests::Request,
};

/// A trace takes this long in simulated time.
const SECONDS: usize = 1000;

/// Prints the real and predicted hit ratios, and the mean error in points. The mean omits the current size, which is measured.
pub fn compare(requests: &[Request], cache: Cache) -> Result<(), Box<dyn Error>> {
    let (mut real, mut predicted) = (Vec::new(), [0.0; 4]);
    for factor in MEMORY_FACTORS {
        let [max_items, max_bytes] =
            [cache.max_items, cache.max_bytes].map(|max| max.map(|max| (max as f64 * factor) as u64));
        let (hits, Prediction { reads, hits: guessed, .. }) =
            replay(requests, Cache { max_items, max_bytes, ..cache }, factor == 1.0)?;
        real.push(100.0 * hits as f64 / requests.len() as f64);
        if factor == 1.0 {
            predicted = guessed.map(|hits| 100.0 * hits / reads as f64);
        }
    }
    let error: f64 = [0, 2, 3].map(|at| (real[at] - predicted[at]).abs() / 3.0).iter().sum();
    println!("real={real:.2?} predicted={predicted:.2?} mean_error={error:.3}");
    Ok(())
}

fn replay(requests: &[Request], cache: Cache, predicts: bool) -> Result<(u64, Prediction), Box<dyn Error>> {
    let (clock, mut sum) = (SimClock::new(), Prediction::default());
    let engine = open(cache, Arc::new(clock.clone()))?;
    let mut predict = || sum += predicts.then(|| engine.predict()).flatten().unwrap_or_default();
    predict();
    for second in requests.chunks(requests.len().div_ceil(SECONDS)) {
        for request in second {
            let key = &request.id.to_le_bytes()[..];
            if engine.get(key).wait()?.is_none() {
                let (len, expiry) =
                    if cache.max_bytes.is_some() { mixed(*request) } else { (0, Expiry::Never) };
                write(&engine, key, Write { expiry, ..Write::new(&vec![0; len]) })?;
            }
        }
        clock.advance(Duration::from_secs(1));
        engine.step()?;
        predict();
    }
    Ok((engine.stats().hits, sum))
}

/// The recorded size, or one from 16 to 2,048 bytes. Half of the objects expire, after 20 or 200 seconds.
fn mixed(Request { id, size }: Request) -> (usize, Expiry) {
    let drawn = id.wrapping_mul(0x9e37_79b9) >> 27;
    let ttl = [Some(20), Some(200), None, None][drawn as usize / 8];
    (
        if size > 0 { size as usize } else { 16 << (drawn % 8) },
        ttl.map_or(Expiry::Never, |ttl| Expiry::In(Duration::from_secs(ttl))),
    )
}
