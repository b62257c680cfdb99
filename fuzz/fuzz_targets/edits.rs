//! Transactions on collections against a plain model (`lab::transactions`). Each piece of the input is one transaction, and its
//! first byte says what happens before that transaction.
#![no_main]

use std::time::Duration;

use emberkeep_fuzz::collections::{machine, open, restart};
use emberkeep_storage::{Key, internal::lab::transactions};
use libfuzzer_sys::fuzz_target;

const PIECE_LEN: usize = 24;
/// Keeps the collections small enough for one frame.
const PIECES_MAX: usize = 100;

fuzz_target!(|data: &[u8]| {
    let mut machine = machine();
    let mut engine = open(&machine);
    for piece in data.chunks(PIECE_LEN).take(PIECES_MAX) {
        match piece[0] % 16 {
            0 => engine = restart(&mut machine, engine),
            1 => _ = engine.checkpoint().expect("a snapshot takes every entry"),
            2 | 3 => engine.step().expect("the disk is sound"),
            4..8 => machine.clock.advance(Duration::from_millis(10 * u64::from(piece[0]))),
            _ => {}
        }
        transactions::run(&engine, &["a", "b", "c"].map(Key::from), &piece[1..]).expect("there is no limit");
    }
    restart(&mut machine, engine);
});
