//! Reads a collection of either form. Fields that have expired are hidden.

use std::ops::Range;

use super::large::{HASH_LEN, Large};
use crate::{
    clock::UnixMillis,
    format::collection::{DataType, Element, Items, Packed, score_bytes},
};

/// A collection at one moment.
///
/// The elements of a list, a sorted set and a stream have a *rank*, from 0. Hashes and sets have an order too, but it may change with any
/// edit.
#[derive(Clone, Copy, Debug)]
pub struct Collection<'a> {
    data_type: DataType,
    form: Form<'a>,
    now: UnixMillis,
}

#[derive(Clone, Copy, Debug)]
enum Form<'a> {
    Small(Packed<'a>),
    Large(&'a Large),
}

impl<'a> Collection<'a> {
    /// A collection without elements, as an absent key is.
    pub fn empty(data_type: DataType) -> Self {
        Collection::small(data_type, Packed::default(), UnixMillis(0))
    }

    pub(crate) fn small(data_type: DataType, packed: Packed<'a>, now: UnixMillis) -> Self {
        Collection { data_type, form: Form::Small(packed), now }
    }

    pub(crate) fn large(large: &'a Large, now: UnixMillis) -> Self {
        Collection { data_type: large.data_type, form: Form::Large(large), now }
    }

    /// The type of the collection.
    pub fn data_type(self) -> DataType {
        self.data_type
    }

    /// Whether the collection is packed into one allocation, and not a tree.
    pub fn is_small(self) -> bool {
        matches!(self.form, Form::Small(_))
    }

    /// The number of elements.
    pub fn len(self) -> usize {
        match self.form {
            Form::Small(packed) if packed.has_deadlines => self.iter().count(),
            Form::Small(packed) => packed.count,
            Form::Large(large) => large.len() - large.expired(self.now),
        }
    }

    /// Whether the collection has no element.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The number of items, including fields that have expired.
    pub(crate) fn stored_len(self) -> usize {
        match self.form {
            Form::Small(packed) => packed.count,
            Form::Large(large) => large.len(),
        }
    }

    /// The field or member with this name. `None` for a list.
    pub fn get(self, name: &[u8]) -> Option<Element<'a>> {
        self.find(name).and_then(|item| self.live_element(item))
    }

    fn find(self, name: &[u8]) -> Option<&'a [u8]> {
        match self.form {
            _ if self.data_type == DataType::List => None,
            Form::Small(_) if self.data_type == DataType::Stream => {
                self.seek(name).1.filter(|item| Element::of(self.data_type, item).name == name)
            }
            Form::Small(Packed { mut items, .. }) => {
                items.find(|item| Element::of(self.data_type, item).name == name)
            }
            Form::Large(large) => large.find(name).ok().map(|(_, item)| item),
        }
    }

    #[inline]
    fn live_element(self, item: &'a [u8]) -> Option<Element<'a>> {
        Some(Element::of(self.data_type, item))
            .filter(|element| element.deadline.is_none_or(|at| at > self.now))
    }

    /// All elements in their order.
    pub fn iter(self) -> Elements<'a> {
        self.range(0..usize::MAX)
    }

    /// The elements with these ranks, as far as they exist. Also iterates backwards. In a hash, fields that have expired may still
    /// take a rank.
    pub fn range(self, ranks: Range<usize>) -> Elements<'a> {
        let ranks = ranks.start..ranks.end.min(self.stored_len());
        Elements { of: self, ranks, ahead: Items::default(), behind: Vec::new() }
    }

    /// The element of a list or sorted set with this rank.
    pub fn at(self, rank: usize) -> Option<Element<'a>> {
        self.range(rank..usize::MAX).next()
    }

    /// The element that a random number selects. All are equally likely, unless some have expired.
    pub fn pick(self, random: u64) -> Option<Element<'a>> {
        let rank = ((u128::from(random) * self.stored_len() as u128) >> u64::BITS) as usize;
        self.at(rank).or_else(|| self.at(0))
    }

    /// The rank of a member of a sorted set.
    pub fn rank_of(self, name: &[u8]) -> Option<usize> {
        self.find(name).map(|item| self.below(item))
    }

    /// How many members of a sorted set have a lower score, or with `or_equal` no higher one.
    pub fn count_below_score(self, score: f64, or_equal: bool) -> usize {
        self.below(&(u64::from_be_bytes(score_bytes(score)) + u64::from(or_equal)).to_be_bytes())
    }

    /// How many members have a lower name, or with `or_equal` no higher one, in a sorted set whose scores are all equal.
    pub fn count_below_name(self, name: &[u8], or_equal: bool) -> usize {
        let score = self.at(0).map_or(0.0, |first| first.score);
        self.below(&[&score_bytes(score)[..], name, if or_equal { &[0] } else { &[] }].concat())
    }

    fn below(self, probe: &[u8]) -> usize {
        self.seek(probe).0
    }

    /// In a sorted set or a stream: the number of items below `probe`, and the next one.
    pub(super) fn seek(self, probe: &[u8]) -> (usize, Option<&'a [u8]>) {
        match self.form {
            Form::Small(Packed { items, count, .. }) => items
                .enumerate()
                // The first byte tells most records of a stream apart, without a call.
                .find(|(_, item)| item.first() >= probe.first() && *item >= probe)
                .map_or((count, None), |(rank, item)| (rank, Some(item))),
            Form::Large(large) => {
                let mut found = large.ordered.seek(probe);
                (found.rank, found.next())
            }
        }
    }

    /// Visits about `count` elements of a hash, set or sorted set from `cursor` on, and returns the next cursor; 0 is the beginning
    /// and the end. Such a scan visits each element that exists all the time, also across restarts and replicas.
    pub fn scan(self, cursor: u64, count: usize, mut visit: impl FnMut(Element<'a>)) -> u64 {
        let Form::Large(large) = self.form else {
            self.iter().for_each(visit);
            return 0;
        };
        let Some(from) = u32::try_from(cursor).ok().filter(|_| self.data_type != DataType::Stream) else {
            return 0;
        };
        let mut last = None;
        for (visited, item) in large.seek_hash(from).enumerate() {
            let (hash, item) = item.split_first_chunk::<HASH_LEN>().expect("it begins with its hash");
            // A cursor cannot point between two items with the same hash.
            if visited >= count.max(1) && last != Some(hash) {
                return u32::from_be_bytes(*hash).into();
            }
            last = Some(hash);
            self.live_element(item).into_iter().for_each(&mut visit);
        }
        0
    }

    /// The earliest deadline of a field, even if it has passed.
    pub fn earliest_deadline(self) -> Option<UnixMillis> {
        match self.form {
            Form::Small(Packed { has_deadlines: false, .. }) => None,
            Form::Small(packed) => {
                packed.items.filter_map(|item| Element::of(self.data_type, item).deadline).min()
            }
            Form::Large(large) => large.timed().next().map(|(deadline, _)| deadline),
        }
    }

    /// Up to `max` fields that have expired.
    pub(crate) fn expired(self, max: usize) -> Vec<&'a [u8]> {
        match self.form {
            Form::Small(packed) => {
                let expired = packed.items.filter(|item| self.live_element(item).is_none());
                expired.take(max).map(|item| Element::of(self.data_type, item).name).collect()
            }
            Form::Large(large) => {
                large.timed().take_while(|(at, _)| *at <= self.now).take(max).map(|(_, name)| name).collect()
            }
        }
    }

    /// The collection's trees, if it is large.
    pub(super) fn trees(self) -> Option<&'a Large> {
        if let Form::Large(large) = self.form { Some(large) } else { None }
    }

    /// The packed items around a rank that exists, and the number of them before it.
    fn leaf(self, rank: usize) -> (Items<'a>, usize) {
        match self.form {
            Form::Small(packed) => (packed.items, rank),
            Form::Large(large) => large.ranked().0.leaf(rank).expect("the rank exists"),
        }
    }

    /// An item of a [`leaf`](Self::leaf).
    #[inline]
    fn in_leaf(self, item: &'a [u8]) -> Option<Element<'a>> {
        self.live_element(if let Form::Large(large) = self.form { &item[large.ranked().1..] } else { item })
    }
}

/// Elements of a [`Collection`] in their order.
#[derive(Clone, Debug)]
pub struct Elements<'a> {
    of: Collection<'a>,
    ranks: Range<usize>,
    /// The rest of the leaf at the front, and the beginning of that at the back.
    ahead: Items<'a>,
    behind: Vec<&'a [u8]>,
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        loop {
            let rank = self.ranks.next()?;
            if self.ahead.0.is_empty() {
                let (leaf, before) = self.of.leaf(rank);
                self.ahead = leaf.split(before).1;
            }
            if let Some(element) = self.of.in_leaf(self.ahead.next()?) {
                return Some(element);
            }
        }
    }
}

impl DoubleEndedIterator for Elements<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        loop {
            let rank = self.ranks.next_back()?;
            let item = self.behind.pop().or_else(|| {
                let (leaf, before) = self.of.leaf(rank);
                let mut wanted = leaf.split(before.saturating_sub(self.ranks.len())).1;
                self.behind.extend(wanted.by_ref().take(before.min(self.ranks.len())));
                wanted.next()
            });
            if let Some(element) = self.of.in_leaf(item?) {
                return Some(element);
            }
        }
    }
}
