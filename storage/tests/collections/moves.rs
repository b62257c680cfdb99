//! Collections move to another data set in parts and edits, while clients change them.

use std::sync::Arc;

use emberkeep_storage::{
    Cursor,
    internal::{
        Chosen, Outgoing, Share,
        format::{op::Op, payload::Ops},
    },
};

use super::{expiry::settle, *};
use crate::lab::{seed_bytes, seeds};

/// Serves no key. The configuration says whether keys move.
#[derive(Debug)]
struct Nothing(bool);

impl Share for Nothing {
    fn has(&self, _: &[u8]) -> bool {
        false
    }

    fn is_changing(&self) -> bool {
        self.0
    }
}

fn share_of(config: &[u8]) -> Option<Arc<dyn Share>> {
    (!config.is_empty()).then(|| Arc::new(Nothing(config == b"moving")) as _)
}

fn configure(engine: &Engine, config: &[u8]) {
    engine.set_config(config, None).unwrap().wait().unwrap();
}

fn everything() -> Chosen {
    Arc::new(|_| true)
}

/// A data set that waits for the keys of another, with the same system clock.
fn receiver(old: &Lab) -> (Lab, Engine) {
    let lab = Lab { clock: old.clock.clone(), ..Lab::new(settings()) };
    let engine = unrecorded(&lab);
    engine.share_keys(share_of);
    configure(&engine, b"moving");
    (lab, engine)
}

/// Sends all that is left. Returns its length.
fn drain(outgoing: &mut Outgoing, new: &Engine) -> usize {
    let pieces =
        std::iter::repeat_with(|| outgoing.next(100_000).unwrap()).take_while(|piece| !piece.is_empty());
    pieces.inspect(|piece| _ = new.take_in(piece).unwrap().wait().unwrap()).map(|piece| piece.len()).sum()
}

/// Lets the receiver serve the keys, and compares both data sets.
#[track_caller]
fn assert_moved(old: &Engine, lab: &Lab, new: &Engine) {
    configure(new, b"");
    let mut found = state(new);
    // Without the configuration.
    found.retain(|(namespace, _), _| *namespace == 0);
    assert_eq!(difference(&found, &state(old)), "");
    assert_holds(&killed(lab).open().unwrap(), &state(new));
}

#[test]
fn a_busy_large_list_and_hash_move_once_with_a_short_renewed_deadline_and_repeated_pieces() {
    const SHORT: Duration = Duration::from_secs(3);
    let lab = Lab::new(Settings { replica_log_bytes: 1 << 30, ..settings() });
    let (old, (new_lab, new)) = (unrecorded(&lab), receiver(&lab));
    for number in 0..15 {
        push(&old, "list", &[number as u8; 1000], 100);
        set_fields(
            &old,
            "hash",
            100 * number..100 * number + 100,
            &[7; 1000],
            after(&old, SHORT * number as u32 + MINUTE / 10),
        );
    }
    run(&old, |tx| tx.patch("bits".into(), &[(50_000, b"1")]));
    let renew = || ["list", "hash", "bits"].iter().for_each(|key| expire_in(&old, key, SHORT));
    renew();
    let (mut outgoing, mut sent, size) = (old.read_out(everything()).unwrap(), 0, old.stats().bytes as usize);
    for round in 0..30 {
        let piece = outgoing.next(1).unwrap();
        sent += piece.len();
        for _ in 0..=round % 3 {
            new.take_in(&piece).unwrap().wait().unwrap();
        }
        pop(&old, "list");
        push(&old, "list", &[round as u8], 2);
        // These fields would expire in the copy before their renewal arrives.
        set_fields(&old, "hash", 0..5, &[round as u8], after(&old, SHORT));
        renew();
        lab.pass(Duration::from_secs(1));
        [&old, &new].into_iter().for_each(settle);
    }
    sent += drain(&mut outgoing, &new);
    assert!(len(&old, "list") == 1530 && (100..1000).contains(&len(&old, "hash")));
    assert!(sent < size + 30 * 60_000, "a collection was sent again, sent={sent} size={size}");
    assert_moved(&old, &new_lab, &new);
}

#[test]
fn generated_transactions_arrive_in_pieces_of_sampled_lengths() {
    for seed in seeds(6) {
        let lab = Lab::new(settings());
        let (old, (new_lab, new), random) =
            (unrecorded(&lab), receiver(&lab), &mut Random::from_seed(seed_bytes(seed)));
        let keys = ["a", "b", "c", "d", "e"];
        (0..50).for_each(|_| change(&old, &keys, random));
        let mut outgoing = old.read_out(everything()).unwrap();
        for _ in 0..80 {
            let piece = outgoing.next([1, 200, 20_000][random.below(3) as usize]).unwrap();
            (0..=random.below(2)).for_each(|_| _ = new.take_in(&piece).unwrap().wait().unwrap());
            (0..random.below(6)).for_each(|_| change(&old, &keys, random));
            lab.pass(Duration::from_millis(random.below(200)));
            [&old, &new].into_iter().for_each(settle);
        }
        drain(&mut outgoing, &new);
        assert_moved(&old, &new_lab, &new);
    }
}

#[test]
fn the_deadlines_of_fields_are_converted_between_the_clocks_of_both_data_sets() {
    let lab = Lab::new(settings());
    let old = unrecorded(&lab);
    // The engine's time does not follow the system clock back.
    lab.clock.jump_wall(-3_600_000);
    let (_, new) = receiver(&lab);
    assert_ne!(old.now(), new.now());
    set_fields(&old, "small", 0..2, b"1", after(&old, MINUTE));
    set_fields(&old, "parts", 0..600, &[7; 1000], after(&old, MINUTE));
    let mut outgoing = old.read_out(everything()).unwrap();
    drain(&mut outgoing, &new);
    set_fields(&old, "parts", 600..601, b"edit", after(&old, MINUTE));
    drain(&mut outgoing, &new);
    configure(&new, b"");
    for (key, count) in [("small", 2), ("parts", 601)] {
        let entry = new.peek(key).wait().unwrap().unwrap();
        assert!(entry.collection(new.now()).unwrap().iter().map(|field| field.deadline).eq(vec![
            after(
                &new, MINUTE
            );
            count
        ]));
    }
}

#[test]
fn a_piece_is_refused_without_the_value_that_it_continues() {
    let lab = Lab::new(settings());
    let old = unrecorded(&lab);
    push(&old, "list", &[7; 1000], 600);
    let mut outgoing = old.read_out(everything()).unwrap();
    let parts = [(); 3].map(|()| outgoing.next(1).unwrap());
    pop(&old, "list");
    let edit = outgoing.next(1).unwrap();
    assert!(matches!(Ops::parse(&edit).unwrap().iter().next(), Some(Op::Put(put)) if put.value.len() < 20));
    let refusal =
        |engine: &Engine, piece: &[u8]| engine.take_in(piece).map(drop).map_err(|error| error.kind()).err();
    let (_, new) = receiver(&lab);
    assert_eq!([&parts[1], &edit].map(|piece| refusal(&new, piece)), [Some(ErrorKind::Conflict); 2]);
    assert_eq!([&parts[0], &parts[2]].map(|piece| refusal(&new, piece)), [None, Some(ErrorKind::Conflict)]);
}

/// Regression: a scan hides such a hash, so it was never dropped, and no scope but `All` could evict it.
#[test]
fn a_hash_that_a_move_has_left_behind_goes_with_its_last_field() {
    let lab = Lab::new(settings());
    let engine = unrecorded(&lab);
    set_fields(&engine, "hash", 0..2, b"1", after(&engine, MINUTE));
    engine.share_keys(share_of);
    configure(&engine, b"moving");
    lab.pass(2 * MINUTE);
    settle(&engine);
    assert_eq!(engine.stats().items, 1, "an edit may still need it");
    engine.drop_keys(Cursor::START, &everything()).unwrap().wait().unwrap();
    configure(&engine, b"moved");
    settle(&engine);
    assert_eq!((engine.stats().items, engine.stats().expired), (0, 0));
}
