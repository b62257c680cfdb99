//! A large collection: its trees, and the steps of edits on them.
//!
//! | type | `named`: by the hash of the name | `ordered` |
//! |---|---|---|
//! | list | | its items |
//! | stream | without a hash: group, consumer and id of its pending entries | its items |
//! | set | its items | |
//! | hash | its items | deadline and field, of the fields that have one |
//! | sorted set | its items | its items |

use std::{hash::Hasher, sync::Arc};

use siphasher::sip::SipHasher13;
use smallvec::SmallVec;

use super::{
    free,
    tree::{Iter, Tree},
};
use crate::{
    clock::UnixMillis,
    format::{
        collection::{DataType, Element, Items, NUMBER_LEN, Packed, Step, put_item},
        stream::{PENDING, Record, put_name},
    },
};

/// Bytes of the hash in front of each item of `named`.
pub(super) const HASH_LEN: usize = 4;
/// The memory of two trees without their items.
pub(super) const BASE_CHARGE: u64 = 384;

/// An edit does not fit the value: it was made for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mismatch;

/// A large collection. A clone takes constant time.
#[derive(Clone, Debug)]
pub(crate) struct Large {
    pub(super) data_type: DataType,
    pub(super) named: Tree,
    pub(super) ordered: Tree,
}

/// The hash has no secret key, so that a cursor stays valid after a restart, on a replica and in another replica set. Each
/// collision costs a client 2^32 attempts, and a lookup one comparison.
fn hash_of(name: &[u8]) -> [u8; HASH_LEN] {
    let mut hasher = SipHasher13::new();
    hasher.write(name);
    (hasher.finish() as u32).to_be_bytes()
}

/// One item with its length. A short one needs no allocation.
type Item = SmallVec<u8, 64>;

fn one_item(parts: &[&[u8]]) -> Item {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    if len >= 0x80 {
        let mut item = Vec::with_capacity(len + NUMBER_LEN);
        put_item(&mut item, parts);
        return item.into();
    }
    let mut item = Item::from([len as u8]);
    parts.iter().for_each(|part| item.extend_from_slice_copy(part));
    item
}

/// The item in `named` for a pending entry of a stream, with its length.
fn owner_of(item: &[u8]) -> Option<Item> {
    let Element { name, value, .. } = (item[0] == PENDING).then(|| Element::of(DataType::Stream, item))?;
    let Ok(Record::Pending(pending)) = Record::read(name, value) else { unreachable!("checked by decode") };
    let mut name = Vec::with_capacity(item.len());
    put_name(&mut name, PENDING, &[pending.group, pending.consumer], Some(pending.id));
    Some(one_item(&[&name]))
}

/// Replaces an item of a tree whose items ascend.
fn replace(tree: &mut Tree, old: Option<Item>, new: Option<Item>) {
    if old == new {
        return;
    }
    let rank = |tree: &Tree, item: &[u8]| tree.seek(Items(item).next().expect("it is one item")).rank;
    if let Some(old) = old {
        tree.splice(rank(tree, &old), 1, Items::default());
    }
    if let Some(new) = new {
        tree.splice(rank(tree, &new), 0, Items(&new));
    }
}

impl Large {
    pub(crate) fn new(data_type: DataType) -> Large {
        Large { data_type, named: Tree::default(), ordered: Tree::default() }
    }

    pub(crate) fn data_type(&self) -> DataType {
        self.data_type
    }

    /// The number of items, including fields that have expired.
    pub(crate) fn len(&self) -> usize {
        self.named.len().max(self.ordered.len())
    }

    /// The memory charged, in bytes.
    pub(crate) fn charge(&self) -> u64 {
        // Excludes the index of pending entries: a higher charge would evict from the full cache of an earlier release.
        BASE_CHARGE
            + self.ordered.charge()
            + if self.data_type == DataType::Stream { 0 } else { self.named.charge() }
    }

    /// An upper bound on the length of the items when they are packed.
    pub(crate) fn packed_len_max(&self) -> usize {
        self.ranked().0.charge() as usize
    }

    /// The tree that has all items in the order of their ranks, and the bytes in front of each.
    pub(super) fn ranked(&self) -> (&Tree, usize) {
        match self.data_type {
            DataType::List | DataType::SortedSet | DataType::Stream => (&self.ordered, 0),
            DataType::Hash | DataType::Set => (&self.named, HASH_LEN),
        }
    }

    /// Appends the items from the rank `from` on to `out`, as far as they fit into `len` bytes; at least one. Returns their number.
    pub(crate) fn pack(&self, from: usize, len: usize, out: &mut Vec<u8>) -> usize {
        let (tree, skipped) = self.ranked();
        let mut count = 0;
        // Leaves without hashes have the packed form already.
        while skipped == 0
            && let Some((leaf, before)) = tree.leaf(from + count)
            && out.len() + leaf.0.len() <= len
        {
            let rest = leaf.split(before).1;
            out.extend_from_slice(rest.0);
            count += rest.count();
        }
        for item in tree.iter(from + count) {
            if count > 0 && out.len() + item.len() > len {
                break;
            }
            put_item(out, &[&item[skipped..]]);
            count += 1;
        }
        count
    }

    /// The item with this name, and its rank in the tree that is searched by name; or the rank for a new one.
    pub(super) fn find(&self, name: &[u8]) -> Result<(usize, &[u8]), usize> {
        if self.data_type != DataType::Stream {
            return self.find_hashed(hash_of(name), name);
        }
        let mut found = self.ordered.seek(name);
        let rank = found.rank;
        found
            .next()
            .filter(|item| Element::of(self.data_type, item).name == name)
            .map(|item| (rank, item))
            .ok_or(rank)
    }

    fn find_hashed(&self, hash: [u8; HASH_LEN], name: &[u8]) -> Result<(usize, &[u8]), usize> {
        let candidates = self.named.seek(&hash);
        let first = candidates.rank;
        let same_hash = candidates.map_while(|item| item.strip_prefix(&hash));
        (first..).zip(same_hash).find(|(_, item)| Element::of(self.data_type, item).name == name).ok_or(first)
    }

    /// The items of `named` from this hash on.
    pub(super) fn seek_hash(&self, hash: u32) -> Iter<'_> {
        self.named.seek(&hash.to_be_bytes())
    }

    /// The fields of a hash that have a deadline, the earliest first.
    pub(super) fn timed(&self) -> impl Iterator<Item = (UnixMillis, &[u8])> {
        let count = if self.data_type == DataType::Hash { self.ordered.len() } else { 0 };
        self.ordered.iter(0).take(count).map(|item| {
            let (deadline, name) = item.split_first_chunk().expect("it begins with a deadline");
            (UnixMillis(u64::from_be_bytes(*deadline)), name)
        })
    }

    /// The number of fields that have expired at `now`.
    pub(super) fn expired(&self, now: UnixMillis) -> usize {
        match self.data_type {
            DataType::Hash if self.ordered.len() > 0 => {
                self.ordered.seek(&now.0.saturating_add(1).to_be_bytes()).rank
            }
            _ => 0,
        }
    }

    /// Adds the items of a collection, or of its next part.
    pub(crate) fn extend(&mut self, packed: Packed<'_>) {
        match self.data_type {
            DataType::List => self.ordered.splice(self.len(), 0, packed.items),
            DataType::Stream if self.is_below(packed.items) => {
                packed.items.for_each(|item| replace(&mut self.named, None, owner_of(item)));
                self.ordered.splice(self.ordered.len(), 0, packed.items)
            }
            DataType::Hash | DataType::Set | DataType::SortedSet if self.len() == 0 => {
                self.fill(packed.items)
            }
            _ => packed.items.for_each(|item| self.insert(item)),
        }
    }

    /// Builds the empty trees of a hash, a set or a sorted set from sorted runs. Of items with one name, the last one counts.
    pub(super) fn fill<'a>(&mut self, items: impl Iterator<Item = &'a [u8]>) {
        let name = |item| Element::of(self.data_type, item).name;
        let mut items: Vec<_> = items.map(|item| (u32::from_be_bytes(hash_of(name(item))), item)).collect();
        items.reverse();
        items.sort_by(|one, other| one.0.cmp(&other.0).then_with(|| name(one.1).cmp(name(other.1))));
        items.dedup_by(|one, other| one.0 == other.0 && name(one.1) == name(other.1));
        let (mut named, mut ordered) = (Vec::new(), Vec::new());
        for (hash, item) in items {
            put_item(&mut named, &[&hash.to_be_bytes(), item]);
            ordered.extend_from_slice(&self.order_of(item).unwrap_or_default());
        }
        self.named.splice(0, 0, Items(&named));
        let mut sorted: Vec<_> = Items(&ordered).collect();
        sorted.sort_unstable();
        named.clear();
        sorted.into_iter().for_each(|item| put_item(&mut named, &[item]));
        self.ordered.splice(0, 0, Items(&named));
    }

    /// Whether all items of this stream sort before `items`, which ascend.
    fn is_below(&self, mut items: Items<'_>) -> bool {
        items.next().is_none_or(|first| self.find(Element::of(self.data_type, first).name) == Err(self.len()))
    }

    pub(crate) fn apply(&mut self, step: Step<'_>) -> Result<(), Mismatch> {
        match step {
            Step::Insert(item) => self.insert(item),
            Step::Remove(name) if self.data_type == DataType::Stream => {
                let (rank, item) = self.find(name).map_err(|_| Mismatch)?;
                let owner = owner_of(item);
                replace(&mut self.named, owner, None);
                self.ordered.splice(rank, 1, Items::default());
            }
            Step::Remove(name) => {
                let (rank, item) = self.find(name).map_err(|_| Mismatch)?;
                let order = self.order_of(item);
                replace(&mut self.ordered, order, None);
                self.named.splice(rank, 1, Items::default());
            }
            Step::Splice { at, removed, items } if at + removed <= self.len() => {
                if self.data_type == DataType::SortedSet {
                    for item in self.ordered.iter(at).take(removed) {
                        let mut candidates =
                            self.named.seek(&hash_of(Element::of(self.data_type, item).name));
                        candidates
                            .find(|named| named[HASH_LEN..] == *item)
                            .expect("both trees have each member");
                        let rank = candidates.rank - 1;
                        self.named.splice(rank, 1, Items::default());
                    }
                }
                if self.data_type == DataType::Stream {
                    // Pending entries come last.
                    let from = at.max(self.ordered.len() - self.named.len());
                    self.ordered
                        .iter(from)
                        .take((at + removed).saturating_sub(from))
                        .for_each(|item| replace(&mut self.named, owner_of(item), None));
                }
                self.ordered.splice(at, removed, items);
            }
            Step::Splice { .. } | Step::Patch { .. } | Step::Take { .. } | Step::Move(_) => {
                return Err(Mismatch);
            }
        }
        Ok(())
    }

    fn insert(&mut self, item: &[u8]) {
        let name = Element::of(self.data_type, item).name;
        if self.data_type == DataType::Stream {
            // Streams grow at their end, which takes no search.
            let is_last = self.ordered.last().is_some_and(|last| last < name);
            let found = if is_last { Err(self.ordered.len()) } else { self.find(name) };
            let (rank, replaced, old) =
                found.map_or_else(|rank| (rank, 0, None), |(rank, old)| (rank, 1, owner_of(old)));
            replace(&mut self.named, old, owner_of(item));
            return self.ordered.splice(rank, replaced, Items(&one_item(&[item])));
        }
        let hash = hash_of(name);
        let (rank, replaced, old) = match self.find_hashed(hash, name) {
            Ok((rank, old)) => (rank, 1, self.order_of(old)),
            Err(rank) => (rank, 0, None),
        };
        let new = self.order_of(item);
        replace(&mut self.ordered, old, new);
        self.named.splice(rank, replaced, Items(&one_item(&[&hash, item])));
    }

    /// The item in `ordered` for an item of `named`, with its length.
    fn order_of(&self, item: &[u8]) -> Option<Item> {
        match self.data_type {
            DataType::SortedSet => Some(one_item(&[item])),
            DataType::Hash => {
                let field = Element::of(DataType::Hash, item);
                field.deadline.map(|deadline| one_item(&[&deadline.0.to_be_bytes(), field.name]))
            }
            DataType::List | DataType::Set | DataType::Stream => None,
        }
    }

    /// As [`Tree::reallocate`], over the ranks of both trees in turn.
    pub(crate) fn reallocate(&mut self, from: usize, visit: &mut dyn FnMut(&mut Arc<[u8]>)) -> Option<usize> {
        let first = self.named.len();
        if from < first {
            self.named.reallocate(from, visit)
        } else {
            Some(first + self.ordered.reallocate(from - first, visit)?)
        }
    }

    /// Asserts that both trees are sound, and agree.
    pub(crate) fn check(&self) {
        self.named.check();
        self.ordered.check();
        if self.data_type == DataType::Stream {
            let names = self.ordered.iter(0).map(|item| Element::of(self.data_type, item).name);
            assert!(names.is_sorted_by(|one, next| one < next), "the names of a stream ascend");
            let mut owners: Vec<_> = self.ordered.iter(0).filter_map(owner_of).collect();
            owners.sort_unstable_by(|one, other| Items(one).cmp(Items(other)));
            assert!(
                self.named.iter(0).eq(owners.iter().flat_map(|item| Items(item))),
                "each pending entry is listed by its consumer"
            );
        }
        if matches!(self.data_type, DataType::List | DataType::Stream) {
            return;
        }
        let mut expected = Vec::new();
        for (rank, item) in self.named.iter(0).map(|item| &item[HASH_LEN..]).enumerate() {
            assert_eq!(self.find(Element::of(self.data_type, item).name), Ok((rank, item)));
            expected.extend(self.order_of(item));
        }
        let mut expected: Vec<_> = expected.iter().flat_map(|item| Items(item)).collect();
        expected.sort_unstable();
        assert!(self.ordered.iter(0).eq(expected), "the ordered tree has what the named one implies");
    }
}

impl Drop for Large {
    fn drop(&mut self) {
        // A clone that shares its roots frees nothing.
        if self.charge() >= free::CHARGE_MIN && !(self.named.is_shared() && self.ordered.is_shared()) {
            free::later(self.charge(), [std::mem::take(&mut self.named), std::mem::take(&mut self.ordered)]);
        }
    }
}
