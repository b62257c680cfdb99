//! A collection while it is edited, and the choice between its two forms.

use super::{
    large::{BASE_CHARGE, HASH_LEN, Large, Mismatch},
    tree::charge_of,
};
use crate::format::collection::{DataType, Element, Items, Packed, Step, put_item};

/// The maximum number of items in a small collection.
const SMALL_COUNT_MAX: usize = 128;
/// The maximum total bytes of the items in a small collection.
const SMALL_LEN_MAX: usize = 4096;
/// A large collection becomes small again at both limits divided by this, so that it does not flip between the two forms.
const SHRUNK_PART: usize = 4;

/// Whether a collection stays packed.
pub(crate) fn is_small(packed: Packed<'_>) -> bool {
    packed.count <= SMALL_COUNT_MAX && packed.items.0.len() <= SMALL_LEN_MAX
}

/// An approximate upper bound on what these steps add to the charge of a collection. `small`: its items, if it is small.
pub(crate) fn growth_max(data_type: DataType, small: Option<Packed<'_>>, steps: &[u8]) -> u64 {
    let in_trees = |item: &[u8]| match data_type {
        DataType::List | DataType::Stream => charge_of(item.len()),
        DataType::Set => charge_of(HASH_LEN + item.len()),
        DataType::SortedSet => 2 * charge_of(HASH_LEN + item.len()),
        DataType::Hash => {
            let field = Element::of(data_type, item);
            charge_of(HASH_LEN + item.len()) + field.deadline.map_or(0, |_| charge_of(8 + field.name.len()))
        }
    };
    let (mut count, mut charge) = (0, 0);
    let mut add = |item: &[u8]| (count, charge) = (count + 1, charge + in_trees(item));
    Step::all(steps).for_each(|step| match step {
        Step::Insert(item) => add(item),
        Step::Splice { items, .. } => items.for_each(&mut add),
        Step::Remove(_) | Step::Patch { .. } | Step::Take { .. } | Step::Move(_) => {}
    });
    let outgrows = |small: &Packed<'_>| {
        count > 0
            && (small.count + count > SMALL_COUNT_MAX || small.items.0.len() + steps.len() > SMALL_LEN_MAX)
    };
    let conversion = small
        .filter(outgrows)
        .map_or(0, |small| BASE_CHARGE + small.items.map(in_trees).sum::<u64>() - small.items.0.len() as u64);
    charge + conversion
}

/// A collection that is not in a blob.
#[derive(Debug)]
pub(crate) enum Draft {
    Small { data_type: DataType, count: usize, items: Vec<u8> },
    Large(Large),
}

impl Draft {
    /// A copy with room for `more` bytes.
    pub(crate) fn of(data_type: DataType, packed: Packed<'_>, more: usize) -> Draft {
        if !is_small(packed) {
            let mut large = Large::new(data_type);
            large.extend(packed);
            return Draft::Large(large);
        }
        let mut items = Vec::with_capacity(packed.items.0.len() + more.min(SMALL_LEN_MAX));
        items.extend_from_slice(packed.items.0);
        Draft::Small { data_type, count: packed.count, items }
    }

    /// The small form of a large collection, if it has shrunk that far.
    pub(crate) fn shrunk(large: &Large) -> Option<Draft> {
        let count = large.len();
        if count > SMALL_COUNT_MAX / SHRUNK_PART
            || large.ranked().0.charge() > (SMALL_LEN_MAX / SHRUNK_PART) as u64
        {
            return None;
        }
        let mut items = Vec::new();
        large.pack(0, usize::MAX, &mut items);
        Some(Draft::Small { data_type: large.data_type, count, items })
    }

    /// Applies the steps of an edit. A new large collection is built at once.
    pub(crate) fn apply_all(&mut self, steps: &[u8]) -> Result<(), Mismatch> {
        let inserted =
            || Step::all(steps).map(|step| if let Step::Insert(item) = step { Some(item) } else { None });
        if let Draft::Small {
            data_type: data_type @ (DataType::Hash | DataType::Set | DataType::SortedSet),
            count: 0,
            ..
        } = *self
            && steps.len() > 2 * SMALL_LEN_MAX
            && inserted().all(|item| item.is_some())
        {
            let mut large = Large::new(data_type);
            large.fill(inserted().flatten());
            *self = Draft::Large(large);
            return Ok(());
        }
        Step::all(steps).try_for_each(|step| self.apply(step))
    }

    pub(crate) fn apply(&mut self, step: Step<'_>) -> Result<(), Mismatch> {
        let (data_type, count, items) = match self {
            Draft::Small { data_type, count, items } => (*data_type, count, items),
            Draft::Large(large) => return large.apply(step),
        };
        let rank_of = |items: &[u8], name: &[u8]| {
            // The first byte of a stream's item is its kind.
            let may_be = |item: &[u8]| data_type != DataType::Stream || item.first() == name.first();
            Items(items).position(|item| may_be(item) && Element::of(data_type, item).name == name)
        };
        match step {
            Step::Insert(item) => {
                let mut old = rank_of(items, Element::of(data_type, item).name);
                let mut at = old.unwrap_or(*count);
                if data_type.is_sorted() {
                    old.take().into_iter().for_each(|rank| splice(items, count, rank, 1, Items::default()));
                    at = Items(items).take_while(|other| *other < item).count();
                }
                let mut new = Vec::with_capacity(item.len() + 4);
                put_item(&mut new, &[item]);
                splice(items, count, at, old.iter().len(), Items(&new));
            }
            Step::Remove(name) => {
                let rank = rank_of(items, name).ok_or(Mismatch)?;
                splice(items, count, rank, 1, Items::default());
            }
            Step::Splice { at, removed, items: new } if at + removed <= *count => {
                splice(items, count, at, removed, new)
            }
            Step::Splice { .. } | Step::Patch { .. } | Step::Take { .. } | Step::Move(_) => {
                return Err(Mismatch);
            }
        }
        let packed = Packed { count: *count, has_deadlines: false, items: Items(items) };
        if !is_small(packed) {
            *self = Draft::of(data_type, packed, 0);
        }
        Ok(())
    }
}

fn splice(items: &mut Vec<u8>, count: &mut usize, at: usize, removed: usize, new: Items<'_>) {
    let (head, rest) = if at == *count { (Items(items), Items::default()) } else { Items(items).split(at) };
    let (start, end) = (head.0.len(), head.0.len() + rest.split(removed).0.0.len());
    let len = items.len();
    let new_len = len + new.0.len() - (end - start);
    items.resize(len.max(new_len), 0);
    items.copy_within(end..len, start + new.0.len());
    items[start..start + new.0.len()].copy_from_slice(new.0);
    items.truncate(new_len);
    *count = *count + new.count() - removed;
}
