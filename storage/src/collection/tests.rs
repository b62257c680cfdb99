//! The tree and the four types against plain vectors. In tests a node has four children, so few items make a deep tree.

use std::collections::BTreeSet;

use super::{Collection, Draft, Large, Mismatch, growth_max, tree::Tree};
use crate::{
    clock::UnixMillis,
    format::{
        collection::{DataType, Element, Items, Packed, Step, put_item},
        op::Key,
    },
    index::{
        blob::Blob,
        parts::{Joiner, Splitter},
    },
    lab::plain::{Owned, Plain},
    random::Random,
    tests::{seed_bytes, seeds},
};

const KEY: Key<'static> = Key { namespace: 0, bytes: b"key" };
/// Before all deadlines.
const EARLY: UnixMillis = UnixMillis(0);
const SCORES: [f64; 7] = [f64::NEG_INFINITY, -1.5, -0.0, 0.0, f64::MIN_POSITIVE, 7.0, f64::INFINITY];

fn below(random: &mut Random, end: usize) -> usize {
    random.below(end as u64) as usize
}

/// A random name. Some are empty, some longer than a leaf, and many share their first eight bytes or end in zeros.
fn name(random: &mut Random) -> Vec<u8> {
    let number = below(random, 120);
    match below(random, 8) {
        0 => vec![0; number % 11],
        1 => format!("{number:070}").into(),
        2..5 => format!("a long prefix {number}").into(),
        _ => number.to_string().into(),
    }
}

fn packed(items: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    items.iter().for_each(|item| put_item(&mut bytes, &[item]));
    bytes
}

#[test]
fn a_tree_behaves_like_a_vector_and_its_clones_do_not_change() {
    for seed in seeds(10) {
        let random = &mut Random::from_seed(seed_bytes(seed));
        let (mut tree, mut model, mut clones) = (Tree::default(), Vec::new(), Vec::new());
        for round in 0..300 {
            let at = [0, model.len(), below(random, model.len() + 1)][below(random, 3)];
            let removed = [0, 0, 1, 3, below(random, 200)][below(random, 5)].min(model.len() - at);
            let new: Vec<_> =
                (0..[0, 1, 1, 2, below(random, 90)][below(random, 5)]).map(|_| name(random)).collect();
            tree.splice(at, removed, Items(&packed(&new)));
            model.splice(at..at + removed, new);
            tree.check();
            let from = below(random, model.len() + 2);
            assert!(tree.iter(from).eq(model.iter().skip(from)), "seed={seed} round={round}");
            if round % 30 == 0 {
                clones.push((tree.clone(), model.clone()));
            }
        }
        tree.splice(0, model.len(), Items::default());
        assert_eq!((tree.len(), tree.charge(), tree.iter(0).next()), (0, 0, None));
        for (tree, model) in clones {
            tree.check();
            assert!(tree.iter(0).eq(&model), "seed={seed}");
        }
    }
}

#[test]
fn a_seek_finds_the_first_item_that_is_not_below() {
    let random = &mut Random::from_seed([1; 32]);
    let (mut tree, mut model) = (Tree::default(), Vec::<Vec<u8>>::new());
    for _ in 0..3000 {
        let probe = name(random);
        let rank = model.partition_point(|item| *item < probe);
        let mut found = tree.seek(&probe);
        assert_eq!((found.rank, found.next()), (rank, model.get(rank).map(Vec::as_slice)));
        if model.get(rank) == Some(&probe) {
            tree.splice(rank, 1, Items::default());
            model.remove(rank);
        } else {
            tree.splice(rank, 0, Items(&packed(std::slice::from_ref(&probe))));
            model.insert(rank, probe);
        }
    }
    tree.check();
}

fn blob_of(plain: &Plain) -> Blob {
    let items = plain.encode();
    let packed = Packed::new(plain.data_type, plain.elements.len(), Items(&items));
    Blob::of_draft(KEY, None, Draft::of(plain.data_type, packed, 0))
}

fn plain_of(blob: &Blob) -> Plain {
    let view = blob.collection(EARLY).unwrap();
    Plain::new(view.data_type(), view.iter())
}

/// Applies a random step to the model, and appends it to `steps`. Never empties the collection.
fn step(model: &mut Plain, grows: bool, random: &mut Random, steps: &mut Vec<u8>) {
    let (data_type, len) = (model.data_type, model.elements.len());
    let adds = len < 2 || (below(random, 8) > 0) == grows;
    let (name, at) = (name(random), below(random, len.max(1)));
    if adds && data_type == DataType::List {
        let (at, removed) = if below(random, 4) == 0 { (at, len.min(1)) } else { ([0, len, at][at % 3], 0) };
        model.splice(at, removed, std::iter::once(&name[..]));
        Step::Splice { at, removed, items: Items(&packed(&[name])) }.encode(steps);
    } else if adds {
        let value = vec![b'v'; below(random, 20)];
        let deadline = (below(random, 3) == 0).then(|| UnixMillis(1 + random.below(9)));
        let record = crate::lab::plain::record(below(random, 200), &name);
        let element = match data_type {
            DataType::Stream => record.element(),
            DataType::Hash => Element { deadline, ..Element::field(&name, &value) },
            DataType::SortedSet => Element::scored(&name, SCORES[below(random, SCORES.len())]),
            _ => Element::new(&name),
        };
        model.insert(element);
        Step::encode_insert(data_type, &element, steps);
    } else if data_type == DataType::List || data_type.is_sorted() && below(random, 2) == 0 {
        let removed = (1 + below(random, 3)).min(len - at).min(len - 1);
        model.splice(at, removed, std::iter::empty());
        Step::Splice { at, removed, items: Items::default() }.encode(steps);
    } else {
        Step::Remove(&model.elements.remove(at).name).encode(steps);
    }
}

/// Lets a collection of each type grow large and shrink again, twice. Calls `check` after each edit.
fn each_edit(mut check: impl FnMut(&Blob, &Plain, &mut Random)) {
    for data_type in DataType::ALL {
        let random = &mut Random::from_seed([data_type as u8; 32]);
        let (mut model, mut forms) = (Plain::new(data_type, []), Vec::new());
        let mut blob = blob_of(&model);
        for round in 0..600 {
            let mut steps = Vec::new();
            (0..=below(random, 6)).for_each(|_| step(&mut model, round / 150 % 2 == 0, random, &mut steps));
            let small = blob.large().is_none().then(|| Packed::of(blob.value()));
            // The allocator rounds, and the head has a byte more or less.
            let charge_max = blob.charge_bytes() + growth_max(data_type, small, &steps) + 32;
            blob.edit(&steps, None).unwrap();
            assert!(blob.charge_bytes() <= charge_max, "{data_type:?} round={round}");
            forms.push(blob.large().is_some());
            check(&blob, &model, random);
        }
        forms.dedup();
        assert_eq!(forms, [false, true, false, true, false], "{data_type:?}");
    }
}

#[test]
fn each_type_equals_its_model_in_both_forms_and_its_clones_do_not_change() {
    let mut clones = Vec::new();
    each_edit(|blob, model, random| {
        assert_eq!(&plain_of(blob), model);
        blob.large().into_iter().for_each(Large::check);
        if below(random, 20) == 0 {
            clones.push((blob.clone(), model.clone()));
        }
    });
    clones.iter().for_each(|(blob, model)| assert_eq!(&plain_of(blob), model));
}

#[test]
fn a_range_is_the_same_forwards_backwards_and_from_both_ends() {
    each_edit(|blob, model, random| {
        let (view, len) = (blob.collection(EARLY).unwrap(), model.elements.len());
        let ranks = below(random, len + 2)..below(random, len + 9);
        let all: Vec<_> = view.iter().collect();
        let wanted = all.get(ranks.start..ranks.end.min(len)).unwrap_or_default();
        assert!(view.range(ranks.clone()).eq(wanted.iter().copied()));
        assert!(view.range(ranks.clone()).rev().eq(wanted.iter().rev().copied()));
        assert_eq!(view.at(ranks.start), all.get(ranks.start).copied());
        let (mut found, mut wanted) = (view.range(ranks), wanted.iter().copied());
        for _ in 0..wanted.len() + 2 {
            match below(random, 2) {
                0 => assert_eq!(found.next(), wanted.next()),
                _ => assert_eq!(found.next_back(), wanted.next_back()),
            }
        }
        assert_eq!((view.pick(0), view.pick(u64::MAX)), (all.first().copied(), all.last().copied()));
    });
}

#[test]
fn names_and_scores_have_the_ranks_of_the_model() {
    each_edit(|blob, model, random| {
        let (view, name) = (blob.collection(EARLY).unwrap(), name(random));
        let rank = model
            .elements
            .iter()
            .position(|owned| owned.name == name)
            .filter(|_| model.data_type != DataType::List);
        assert_eq!(view.get(&name), rank.map(|rank| model.elements[rank].element()));
        if model.data_type == DataType::SortedSet {
            assert_eq!(view.rank_of(&name), rank);
            let count = |is_below: &dyn Fn(f64) -> bool| {
                model.elements.iter().filter(|owned| is_below(owned.score)).count()
            };
            for score in SCORES {
                assert_eq!(view.count_below_score(score, false), count(&|other| other < score));
                assert_eq!(view.count_below_score(score, true), count(&|other| other <= score));
            }
        }
    });
}

#[test]
fn members_with_equal_scores_are_counted_by_name() {
    let random = &mut Random::from_seed([2; 32]);
    for count in [20, 600] {
        let names: BTreeSet<_> = (0..count).map(|_| name(random)).collect();
        let blob =
            blob_of(&Plain::new(DataType::SortedSet, names.iter().map(|name| Element::scored(name, -2.0))));
        let view = blob.collection(EARLY).unwrap();
        assert_eq!(view.is_small(), count == 20);
        for probe in (0..300).map(|_| name(random)) {
            assert_eq!(view.count_below_name(&probe, false), names.range(..probe.clone()).count());
            assert_eq!(view.count_below_name(&probe, true), names.range(..=probe).count());
        }
    }
}

fn scanned(view: Collection<'_>, count: usize) -> Plain {
    let mut found = Vec::new();
    let mut cursor = view.scan(0, count, |element| found.push(element));
    while cursor != 0 {
        cursor = view.scan(cursor, count, |element| found.push(element));
    }
    Plain::new(view.data_type(), found)
}

#[test]
fn fields_that_have_expired_are_hidden_from_every_read() {
    each_edit(|blob, model, random| {
        if model.data_type != DataType::Hash {
            return;
        }
        let now = UnixMillis(random.below(11));
        let (view, alive) = (blob.collection(now).unwrap(), model.clone().alive(now));
        assert_eq!(view.len(), alive.elements.len());
        assert_eq!(Plain::new(DataType::Hash, view.iter().rev()), alive);
        assert_eq!(scanned(view, below(random, 9)), alive);
        let picked = view.pick(random.next_u64()).map(Owned::of);
        assert!(picked.map_or(view.is_empty(), |owned| alive.elements.contains(&owned)));
        let expired = model.elements.iter().filter(|owned| view.get(&owned.name).is_none());
        let expired: BTreeSet<_> = expired.map(|owned| &owned.name[..]).collect();
        assert_eq!(expired.len(), model.elements.len() - view.len());
        assert_eq!(BTreeSet::from_iter(view.expired(usize::MAX)), expired);
        assert_eq!(view.earliest_deadline(), model.elements.iter().filter_map(|owned| owned.deadline).min());
    });
}

#[test]
fn a_scan_visits_each_element_that_stays_while_others_come_and_go() {
    // The names of the type that is scanned that have stayed so far, and were not visited yet.
    let (mut missing, mut cursor, mut scans, mut data_type) = (BTreeSet::new(), 0, 0, DataType::List);
    each_edit(|blob, model, random| {
        let names: BTreeSet<_> = model.elements.iter().map(|owned| owned.name.clone()).collect();
        if std::mem::replace(&mut data_type, model.data_type) != model.data_type || cursor == 0 {
            (missing, cursor) = (names.clone(), 0);
        }
        if !matches!(data_type, DataType::List | DataType::Stream) {
            missing.retain(|name| names.contains(name));
            let view = blob.collection(EARLY).unwrap();
            cursor = view.scan(cursor, below(random, 20), |element| _ = missing.remove(element.name));
            assert!(cursor != 0 || missing.is_empty(), "{data_type:?} {missing:?}");
            scans += usize::from(cursor == 0 && !view.is_small());
        }
    });
    assert!(scans > 20, "{scans}");
}

/// Otherwise a full cache would evict at a restart, or not fit into a replica.
#[test]
fn a_collection_that_was_split_and_joined_is_the_same_and_its_charge_is_no_higher() {
    let mut split = 0;
    each_edit(|blob, model, _| {
        let (mut splitter, mut joiner, mut joined) = (Splitter::default(), Joiner::default(), Vec::new());
        while let Some(put) = splitter.next(blob) {
            joined.push(joiner.take(&put, 7));
        }
        let again = joined.pop().flatten().unwrap();
        assert!(joined.iter().all(Option::is_none));
        split += usize::from(!joined.is_empty());
        assert_eq!(&plain_of(&again), model);
        for again in [again, blob_of(model)] {
            match again.large().is_some() == blob.large().is_some() {
                true => assert_eq!(again.charge_bytes(), blob.charge_bytes()),
                false => assert!(again.charge_bytes() < blob.charge_bytes()),
            }
        }
    });
    assert!(split > 100, "{split}");
}

#[test]
fn an_edit_for_another_value_or_one_that_leaves_nothing_is_refused() {
    for count in [3, 300] {
        let names: Vec<_> = (0..count).map(|number| format!("{number:03}")).collect();
        let of = |data_type| {
            blob_of(&Plain::new(data_type, names.iter().map(|name| Element::new(name.as_bytes()))))
        };
        let splice = |at, removed| Step::Splice { at, removed, items: Items::default() };
        for (data_type, step) in [
            (DataType::Set, Step::Remove(b"absent")),
            (DataType::List, splice(count, 1)),
            (DataType::List, splice(0, count)),
            (DataType::SortedSet, splice(1, count)),
            (DataType::SortedSet, splice(0, count)),
        ] {
            let mut steps = Vec::new();
            step.encode(&mut steps);
            assert_eq!(of(data_type).edit(&steps, None), Err(Mismatch), "{data_type:?} {step:?}");
        }
    }
}

#[test]
fn a_stream_shows_the_records_of_the_model() {
    use crate::format::stream::{Record, StreamId};
    each_edit(|blob, model, _| {
        let Some(stream) = blob.collection(EARLY).unwrap().stream() else { return };
        let mut found: Vec<_> =
            stream.entries(0..usize::MAX).map(|(id, fields)| Record::Entry(id, fields)).collect();
        assert_eq!(found.len(), stream.len());
        let groups = [0, 1, 2, 3].map(|len| &b"g\xff\xff"[..len]);
        found.extend(stream.groups().map(Record::Group));
        found.extend(groups.iter().flat_map(|group| stream.consumers(group)).map(Record::Consumer));
        found.extend(
            groups.iter().flat_map(|group| stream.pending_from(group, StreamId::MIN)).map(Record::Pending),
        );
        let wanted = model.elements.iter().map(|owned| Record::decode(&owned.name, &owned.value).unwrap());
        assert!(wanted.filter(|record| !matches!(record, Record::Header(_))).eq(found));
    });
}
