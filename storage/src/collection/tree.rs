//! A counted B+tree: a sequence of items, found by rank or, if they ascend, by their bytes.
//!
//! Leaves are packed items: an edit that changes their length builds a new leaf. A long item has a leaf of its own, so it is never
//! copied. Other changes are made in place, unless a clone shares the node.

use std::sync::Arc;

use crate::{allocator::MAPPED_MIN, format::collection::Items, prefetch::prefetch};

/// The maximum bytes of a leaf with several items.
const LEAF_LEN_MAX: usize = if cfg!(test) { 64 } else { 1000 };
/// The maximum number of items in a leaf, which bounds the search in it.
const LEAF_COUNT_MAX: usize = if cfg!(test) { 4 } else { 64 };
/// Children of an inner node.
const FANOUT: usize = if cfg!(test) { 4 } else { 32 };
/// The memory of a leaf besides its items: its place in its parent, its counts, and the allocator's.
const LEAF_OVERHEAD: usize = 96;

/// A sequence of items. A clone takes constant time.
#[derive(Clone, Debug, Default)]
pub(super) struct Tree {
    root: Arc<Vec<Child>>,
    len: usize,
    charge: u64,
}

#[derive(Clone, Debug)]
struct Child {
    /// The [`prefix`] of its first item.
    first: u64,
    /// The number of items in this subtree; at least one.
    count: usize,
    node: Node,
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Arc<[u8]>),
    Inner(Arc<Vec<Child>>),
}

/// The memory of an item with its share of the nodes. It does not depend on the shape of the tree, so that the same data has the
/// same charge after a restart and on a replica.
pub(super) fn charge_of(item_len: usize) -> u64 {
    let own = item_len + 3 + (item_len / 7).min(LEAF_OVERHEAD);
    (if item_len < MAPPED_MIN { own } else { own.next_multiple_of(4096) }) as u64
}

/// The first eight bytes of an item. Prefixes that differ compare as their items do.
fn prefix(item: &[u8]) -> u64 {
    let short =
        || item.iter().zip((0..8).rev()).fold(0, |all, (byte, at)| all | u64::from(*byte) << (8 * at));
    item.first_chunk().map_or_else(short, |bytes| u64::from_be_bytes(*bytes))
}

/// Requests all cache lines of a node at once. A search would wait for one after the other.
#[inline]
fn fetch<T>(node: &[T]) {
    let start = node.as_ptr().cast::<u8>();
    (0..size_of_val(node).min(1024)).step_by(64).for_each(|at| prefetch(start.wrapping_add(at)));
}

impl Tree {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The sum of [`charge_of`] its items.
    pub(super) fn charge(&self) -> u64 {
        self.charge
    }

    /// Whether a clone has the same root.
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.root) > 1
    }

    /// The leaf that has this rank, and the number of items before the rank in it.
    pub(super) fn leaf(&self, mut rank: usize) -> Option<(Items<'_>, usize)> {
        let mut children = (rank < self.len).then_some(&self.root)?;
        loop {
            let index;
            (index, rank) = locate(children, rank);
            match &children[index].node {
                Node::Leaf(bytes) => return Some((Items(bytes), rank)),
                Node::Inner(inner) => children = inner,
            }
        }
    }

    pub(super) fn last(&self) -> Option<&[u8]> {
        let mut children = &self.root;
        loop {
            match &children.last()?.node {
                Node::Inner(inner) => children = inner,
                Node::Leaf(bytes) => return Items(bytes).last(),
            }
        }
    }

    /// The items from this rank on.
    pub(super) fn iter(&self, rank: usize) -> Iter<'_> {
        Iter { tree: self, rank, leaf: Items::default() }
    }

    /// The items from the first one that is not below `probe`. The items must ascend.
    pub(super) fn seek(&self, probe: &[u8]) -> Iter<'_> {
        let wanted = prefix(probe);
        let is_below = |item: &[u8]| prefix(item).cmp(&wanted).then_with(|| item.cmp(probe)).is_lt();
        let (mut children, mut rank) = (&self.root, 0);
        loop {
            let below = children.partition_point(|child| {
                child.first < wanted || child.first == wanted && child.first_item() < probe
            });
            let Some((child, before)) = children[..below].split_last() else { return self.iter(rank) };
            match &child.node {
                Node::Inner(inner) => fetch(inner),
                Node::Leaf(bytes) => fetch(bytes),
            }
            rank += before.iter().map(|child| child.count).sum::<usize>();
            match &child.node {
                Node::Inner(inner) => children = inner,
                Node::Leaf(bytes) => {
                    let (mut leaf, mut ahead) = (Items(bytes), Items(bytes));
                    while ahead.next().is_some_and(is_below) {
                        (leaf, rank) = (ahead, rank + 1);
                    }
                    return Iter { tree: self, rank, leaf };
                }
            }
        }
    }

    /// Replaces `removed` items from the rank `at` on, which must exist, with `items`.
    pub(super) fn splice(&mut self, at: usize, mut removed: usize, mut items: Items<'_>) {
        assert!(at + removed <= self.len, "at={at} removed={removed} len={}", self.len);
        // One leaf at a time. The new items go in with the last one.
        while removed > 0 || !items.0.is_empty() {
            let root = Arc::make_mut(&mut self.root);
            let mut change = Splice { removed, items, gone: (0, 0), added: (0, 0) };
            change.in_children(root, at);
            while root.len() > FANOUT {
                *root = grouped(std::mem::take(root));
            }
            while let [Child { node: Node::Inner(only), .. }] = &self.root[..] {
                self.root = only.clone();
            }
            (removed, items) = (change.removed, change.items);
            self.len = self.len + change.added.0 - change.gone.0;
            self.charge = self.charge + change.added.1 - change.gone.1;
        }
    }

    /// Lets `visit` move the leaves around a rank to other addresses. Returns the rank behind them; `None` at the end, and if a clone
    /// shares them.
    pub(super) fn reallocate(&mut self, from: usize, visit: &mut dyn FnMut(&mut Arc<[u8]>)) -> Option<usize> {
        let (mut children, mut rank) = (Arc::get_mut(&mut self.root).filter(|_| from < self.len)?, from);
        while matches!(children[0].node, Node::Inner(_)) {
            let index;
            (index, rank) = locate(children, rank);
            let Node::Inner(inner) = &mut children[index].node else {
                unreachable!("all leaves have one depth")
            };
            children = Arc::get_mut(inner)?;
        }
        let mut end = from - rank;
        for child in children {
            if let Node::Leaf(bytes) = &mut child.node {
                visit(bytes);
            }
            end += child.count;
        }
        Some(end)
    }

    /// Asserts that counts, prefixes and the charge equal a recount.
    pub(super) fn check(&self) {
        fn count(children: &[Child]) -> usize {
            assert!(children.len() <= FANOUT);
            let checked = |child: &Child| {
                let count = match &child.node {
                    Node::Leaf(bytes) => {
                        Some(Items(bytes).count()).filter(|&n| n == 1 || fits(bytes.len(), n))
                    }
                    Node::Inner(inner) => Some(count(inner)),
                };
                assert_eq!((count, child.first), (Some(child.count), prefix(child.first_item())));
                child.count
            };
            children.iter().map(checked).sum()
        }
        assert_eq!(count(&self.root), self.len);
        assert_eq!(self.iter(0).map(|item| charge_of(item.len())).sum::<u64>(), self.charge);
    }
}

/// The child that has this rank, or the last one if the rank is behind all; and the rank in it.
fn locate(children: &[Child], mut rank: usize) -> (usize, usize) {
    let last = children.len() - 1;
    for (index, child) in children[..last].iter().enumerate() {
        if rank < child.count {
            return (index, rank);
        }
        rank -= child.count;
    }
    (last, rank)
}

fn fits(len: usize, count: usize) -> bool {
    len <= LEAF_LEN_MAX && count <= LEAF_COUNT_MAX
}

impl Child {
    fn leaf(bytes: &[u8], count: usize) -> Child {
        let first = prefix(Items(bytes).next().expect("a leaf has an item"));
        Child { first, count, node: Node::Leaf(bytes.into()) }
    }

    fn inner(children: Vec<Child>) -> Child {
        let count = children.iter().map(|child| child.count).sum();
        Child { first: children[0].first, count, node: Node::Inner(Arc::new(children)) }
    }

    fn first_item(&self) -> &[u8] {
        match &self.node {
            Node::Leaf(bytes) => Items(bytes).next().expect("a leaf has an item"),
            Node::Inner(children) => children[0].first_item(),
        }
    }

    /// One node in the place of both, if they fit into one. Inner nodes leave room, so that they are not split again at once.
    fn merged(&self, next: &Child) -> Option<Child> {
        let count = self.count + next.count;
        match (&self.node, &next.node) {
            (Node::Leaf(one), Node::Leaf(other)) if fits(one.len() + other.len(), count) => {
                Some(Child::joined(&[one, other], count))
            }
            (Node::Inner(one), Node::Inner(other)) if one.len() + other.len() <= FANOUT / 4 * 3 => {
                Some(Child::inner([&one[..], other].concat()))
            }
            _ => None,
        }
    }

    /// A leaf of these pieces, which fit into one.
    fn joined(pieces: &[&[u8]], count: usize) -> Child {
        let (mut bytes, mut len) = ([0; LEAF_LEN_MAX], 0);
        for piece in pieces {
            bytes[len..len + piece.len()].copy_from_slice(piece);
            len += piece.len();
        }
        Child::leaf(&bytes[..len], count)
    }
}

/// Spreads items evenly over as few leaves as possible.
fn leaves(mut items: Items<'_>, count: usize) -> Vec<Child> {
    let pieces = items.0.len().div_ceil(LEAF_LEN_MAX).max(count.div_ceil(LEAF_COUNT_MAX));
    let (len_wanted, count_wanted) = (items.0.len().div_ceil(pieces), count.div_ceil(pieces));
    let mut leaves = Vec::new();
    while !items.0.is_empty() {
        let (mut ahead, mut len, mut count) = (items, 0, 0);
        while len < len_wanted && count < count_wanted && ahead.next().is_some() {
            let longer = items.0.len() - ahead.0.len();
            if count > 0 && longer > LEAF_LEN_MAX {
                break;
            }
            (len, count) = (longer, count + 1);
        }
        leaves.push(Child::leaf(&items.0[..len], count));
        items = Items(&items.0[len..]);
    }
    leaves
}

/// Spreads children evenly over as few inner nodes as possible.
fn grouped(children: Vec<Child>) -> Vec<Child> {
    let each = children.len().div_ceil(children.len().div_ceil(FANOUT));
    children.chunks(each).map(|group| Child::inner(group.to_vec())).collect()
}

/// A splice on its way down to one leaf.
struct Splice<'a> {
    /// The number of items still to remove, and the items still to insert.
    removed: usize,
    items: Items<'a>,
    /// Number and charge of the items that were removed, and of those that were added.
    gone: (usize, u64),
    added: (usize, u64),
}

fn tally(items: Items<'_>) -> (usize, u64) {
    items.fold((0, 0), |(count, charge), item| (count + 1, charge + charge_of(item.len())))
}

impl Splice<'_> {
    fn in_children(&mut self, children: &mut Vec<Child>, at: usize) {
        if children.is_empty() {
            self.added = tally(self.items);
            *children = leaves(std::mem::take(&mut self.items), self.added.0);
            return;
        }
        let (index, at) = locate(children, at);
        let child = &mut children[index];
        let replacement = match &mut child.node {
            Node::Leaf(_) => self.in_leaf(child, at),
            Node::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                self.in_children(inner, at);
                child.count = child.count + self.added.0 - self.gone.0;
                child.first = inner.first().map_or(0, |first| first.first);
                match inner.len() {
                    0 => Some(Vec::new()),
                    1..=FANOUT => None,
                    _ => Some(grouped(std::mem::take(inner))),
                }
            }
        };
        let after = replacement.as_ref().map_or(1, Vec::len);
        if let Some(replacement) = replacement {
            children.splice(index..=index, replacement);
        }
        if after != 1 || self.gone.0 > self.added.0 || self.gone.1 > self.added.1 {
            merge_at(children, index + after);
            merge_at(children, index);
        }
    }

    /// Changes the leaf, or returns those that take its place.
    fn in_leaf(&mut self, child: &mut Child, at: usize) -> Option<Vec<Child>> {
        let Node::Leaf(bytes) = &child.node else { unreachable!("the caller has checked") };
        let (head, rest) =
            if at == child.count { (Items(bytes), Items::default()) } else { Items(bytes).split(at) };
        let (gone, tail) = rest.split(self.removed);
        self.gone = tally(gone);
        self.removed -= self.gone.0;
        let items = if self.removed == 0 { std::mem::take(&mut self.items) } else { Items::default() };
        self.added = tally(items);
        let (pieces, count) = ([head.0, items.0, tail.0], child.count + self.added.0 - self.gone.0);
        if count == 0 {
            return Some(Vec::new());
        }
        if count == child.count && items.0.len() == gone.0.len() && at > 0 {
            let start = head.0.len();
            let Node::Leaf(bytes) = &mut child.node else { unreachable!("the caller has checked") };
            Arc::make_mut(bytes)[start..][..items.0.len()].copy_from_slice(items.0);
            return None;
        }
        if fits(pieces.iter().map(|piece| piece.len()).sum(), count) {
            *child = Child::joined(&pieces, count);
            return None;
        }
        Some(match (self.gone.0, head.0, tail.0) {
            (_, [], []) => leaves(items, count),
            // The old leaf stays as it is: a list that grows at one end gets full leaves.
            (0, [], _) => [leaves(items, self.added.0), vec![child.clone()]].concat(),
            (0, _, []) => [vec![child.clone()], leaves(items, self.added.0)].concat(),
            _ => leaves(Items(&pieces.concat()), count),
        })
    }
}

/// Merges this child with the one before it, if both exist and fit into one.
fn merge_at(children: &mut Vec<Child>, index: usize) {
    if (1..children.len()).contains(&index)
        && let Some(merged) = children[index - 1].merged(&children[index])
    {
        children[index - 1] = merged;
        children.remove(index);
    }
}

/// Items in their order.
#[derive(Clone, Debug)]
pub(super) struct Iter<'a> {
    tree: &'a Tree,
    /// The rank of the next item.
    pub rank: usize,
    /// The rest of its leaf; empty if that was not looked up yet.
    leaf: Items<'a>,
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        if self.leaf.0.is_empty() {
            let (leaf, before) = self.tree.leaf(self.rank)?;
            self.leaf = leaf.split(before).1;
        }
        self.rank += 1;
        self.leaf.next()
    }
}
