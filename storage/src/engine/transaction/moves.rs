//! Logs the ranks of elements that move from a list to another key, instead of their bytes. A queue can then drain within the
//! reserve of a full disk.
//!
//! Such an op costs what a rename does: replay applies it alone, and a running snapshot or slot migration reads the whole
//! destination again. So it is used only while the log cannot be pruned.

use std::collections::HashMap;

use super::Transaction;
use crate::{
    collection::Collection,
    format::{
        collection::{DataType, Edit, Element, Items, Packed, Step, Tag},
        op::{Key, Op, Put},
        reader::Reader,
        template,
    },
};

/// A shorter element takes little more than the name of its list.
const MOVED_LEN_MIN: usize = 128;
/// Only the first lists of a transaction are searched, which bounds the work for one with many keys.
const SOURCES_MAX: usize = 8;

impl Transaction<'_> {
    /// Rewrites the ops in `payload`, which are those of the states at these places.
    #[cold]
    pub(super) fn log_moves_by_rank(
        &mut self,
        payload: &mut Vec<u8>,
        places: impl Iterator<Item = usize> + Clone,
    ) {
        // The list may be flushed, and replay would then not find it.
        if !self.flushes.is_empty() {
            return;
        }
        let now = self.now();
        let lists = places.clone().filter_map(|place| {
            let state = &self.overlay.states[place];
            let before = state.before?;
            let blob = self.locks.stripe(state.stripe).view(before.slot).blob.clone();
            (blob.data_type() == Some(DataType::List) && !blob.is_cold()).then_some((
                place,
                before.version,
                blob,
            ))
        });
        let lists = Vec::from_iter(lists.take(SOURCES_MAX));
        let ops = std::mem::take(payload);
        let mut ops = Reader::new(&ops);
        for place in places {
            let op = Op::decode(&mut ops).expect("it was just encoded");
            if let Op::Put(put) = op
                && !op.is_rename()
                && let Some((source, value)) = lists.iter().filter(|(source, ..)| *source != place).find_map(
                    |(source, version, list)| {
                        Some((*source, move_from(list.key(), *version, list.collection(now)?, &put)?))
                    },
                )
            {
                let type_tag = Tag::Edit(Tag::of_put(&put).data_type()).byte();
                Op::Put(Put { type_tag, value: &value, ..put }).encode(payload);
                self.overlay.states[place].source = Some(source);
            } else {
                op.encode(payload);
            }
        }
    }
}

/// The edit that builds the value of `put` from a list. `None` if none of its long elements is at an end of that list.
fn move_from(key: Key<'_>, version: u64, list: Collection<'_>, put: &Put<'_>) -> Option<Vec<u8>> {
    let (added, len) = (added_by(put)?, list.len());
    let count = added.len().min(len);
    let ranks: HashMap<&[u8], usize> = [0..count, len - count..len]
        .into_iter()
        .flat_map(|ranks| list.range(ranks.clone()).map(|element| element.name).zip(ranks))
        .filter(|(element, _)| element.len() >= MOVED_LEN_MIN)
        .collect();
    let moved = Vec::from_iter(added.into_iter().filter_map(|bytes| Some((bytes, *ranks.get(bytes)?))));
    (!moved.is_empty()).then(|| {
        let mut edit = Vec::new();
        Edit { base: version, len: None, steps: &[] }.encode(&mut edit);
        Step::Take { namespace: key.namespace, key: key.bytes }.encode(&mut edit);
        Step::Move(&template::encode(put.type_tag, put.value, &moved)).encode(&mut edit);
        edit
    })
}

/// The elements that a put adds to a collection, as slices of its value in their order. Of a hash, the values.
fn added_by<'a>(put: &Put<'a>) -> Option<Vec<&'a [u8]>> {
    let tag = Tag::of_put(put);
    let data_type = tag.data_type()?;
    let items: Vec<&[u8]> = match tag {
        Tag::Edit(of) => Step::all(Edit::of(of, put.value).steps)
            .flat_map(|step| match step {
                Step::Insert(item) => Items::default().chain(Some(item)),
                Step::Splice { items, .. } => items.chain(None),
                _ => Items::default().chain(None),
            })
            .collect(),
        _ => Packed::of(put.value).items.collect(),
    };
    let elements = items.into_iter().map(|item| Element::of(data_type, item));
    Some(
        elements
            .map(|element| if data_type == DataType::Hash { element.value } else { element.name })
            .collect(),
    )
}
