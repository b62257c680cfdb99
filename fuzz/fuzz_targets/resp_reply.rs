//! The client's decoder of Redis replies: the replies and the place of an error do not depend on how the bytes are split.
//! Nothing is allocated for announced bytes that do not arrive.
//!
//! First byte: the number of bytes that follow and say where to cut. The rest comes from the wire.
#![no_main]

use emberkeep_client::internal::resp::Decoder;
use emberkeep_fuzz::MEMORY;
use libfuzzer_sys::fuzz_target;

/// Allocated bytes for each received byte, at most: each collection begins with room for four elements.
const COST_MAX: usize = 100;
/// Allocated bytes for the message of an error.
const COST_FIXED: usize = 1024;

fuzz_target!(|data: &[u8]| {
    let Some((&cuts, rest)) = data.split_first() else { return };
    let (cuts, wire) = rest.split_at(usize::from(cuts).min(rest.len()));
    let whole = replies(wire, std::iter::once(wire.len()));
    let cuts = cuts.iter().map(|cut| 1 + usize::from(*cut)).chain(std::iter::repeat(1));
    assert_eq!(replies(wire, cuts), whole, "{}", wire.escape_ascii());
});

/// Decodes all of `wire` in portions of these lengths. Returns the replies, and whether an error ended them.
fn replies(wire: &[u8], mut portions: impl Iterator<Item = usize>) -> (Vec<String>, bool) {
    let (mut decoder, mut replies) = (Decoder::default(), Vec::new());
    // One item may complete many collections, so the cost is that of all bytes so far.
    let (mut from, mut end, mut cost) = (0, 0, 0);
    while end < wire.len() {
        end += portions.next().expect("portions for all of it").min(wire.len() - end);
        loop {
            let before = MEMORY.total_allocated();
            let next = decoder.decode(&wire[from..end]);
            cost += MEMORY.total_allocated() - before;
            assert!(cost <= COST_FIXED + COST_MAX * end, "{cost} for {end} bytes");
            let Ok((taken, value)) = next else { return (replies, true) };
            from += taken;
            let Some(value) = value else { break };
            replies.push(value.to_string());
        }
    }
    (replies, false)
}
