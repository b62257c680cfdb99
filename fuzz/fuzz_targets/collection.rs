//! Ops with collections, their parts and edits, as another data set sends them. Whatever the decoders accept must be applied or
//! refused without a panic, and come back from the log and from a snapshot. The first byte says how often they are sent.
#![no_main]

use emberkeep_fuzz::collections::{machine, open, restart};
use emberkeep_storage::internal::format::payload::Ops;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((times, piece)) = data.split_first() else { return };
    if Ops::parse(piece).is_err() {
        return;
    }
    let mut machine = machine();
    let mut engine = open(&machine);
    for _ in 0..=times % 2 {
        // A refused piece may be applied in part.
        drop(engine.take_in(piece));
    }
    engine = restart(&mut machine, engine);
    engine.checkpoint().expect("a snapshot takes every entry");
    restart(&mut machine, engine);
});
