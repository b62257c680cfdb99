//! What the value of a put means, for tools that show it.

use crate::format::{
    collection::{DataType, Edit, Element, Items, Packed, Part, Step, Tag},
    op::{Key, Put},
};

/// The value of a put that is not a whole string.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Content<'a> {
    /// A whole collection.
    Whole(DataType, Vec<Element<'a>>),
    /// Some elements of a collection.
    Part {
        /// The type of the collection.
        data_type: DataType,
        /// The number of all its elements.
        total: usize,
        /// The number of those in the parts before.
        offset: usize,
        /// The elements of this part.
        elements: Vec<Element<'a>>,
    },
    /// Changes of a value.
    Edit {
        /// The type of the value; `None`: a string.
        data_type: Option<DataType>,
        /// The version that is changed.
        base: u64,
        /// The changes, in their order.
        steps: Vec<EditStep<'a>>,
    },
}

/// One change in an edit.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum EditStep<'a> {
    /// Adds an element, or replaces the one with its name.
    Insert(Element<'a>),
    /// Removes the element with this name.
    Remove(&'a [u8]),
    /// Replaces elements by their ranks.
    Splice {
        /// The first rank.
        at: usize,
        /// How many are removed there.
        removed: usize,
        /// The elements that replace them.
        elements: Vec<Element<'a>>,
    },
    /// Overwrites bytes of a string.
    Patch {
        /// The position of the first one.
        offset: usize,
        /// The new bytes.
        bytes: &'a [u8],
    },
    /// Begins with the value of this key, which is renamed.
    Take(Key<'a>),
    /// Adds only the elements with these ranks from the list of the step before, which is then not renamed.
    Move(Vec<usize>),
}

impl<'a> Content<'a> {
    /// `None` if the put holds a whole string.
    ///
    /// # Panics
    /// If the put was not read from a log or a snapshot, and its value is malformed.
    pub fn of(put: &Put<'a>) -> Option<Content<'a>> {
        Some(match Tag::of_put(put) {
            Tag::String => return None,
            Tag::Whole(data_type) => Content::Whole(data_type, all(data_type, Packed::of(put.value).items)),
            Tag::Part(data_type) => {
                let Part { total, offset, packed } = Part::of(put.value);
                Content::Part { data_type, total, offset, elements: all(data_type, packed.items) }
            }
            Tag::Edit(data_type) => {
                let edit = Edit::of(data_type, put.value);
                let steps = Step::all(edit.steps).map(|step| EditStep::of(data_type, step)).collect();
                Content::Edit { data_type, base: edit.base, steps }
            }
        })
    }
}

impl<'a> EditStep<'a> {
    fn of(data_type: Option<DataType>, step: Step<'a>) -> Self {
        let data_type = || data_type.expect("a string has only patches");
        match step {
            Step::Insert(item) => EditStep::Insert(Element::of(data_type(), item)),
            Step::Remove(name) => EditStep::Remove(name),
            Step::Splice { at, removed, items } => {
                EditStep::Splice { at, removed, elements: all(data_type(), items) }
            }
            Step::Patch { offset, bytes } => EditStep::Patch { offset, bytes },
            Step::Take { namespace, key } => EditStep::Take(Key { namespace, bytes: key }),
            Step::Move(bytes) => {
                EditStep::Move(crate::format::template::ranks(bytes).expect("checked by decode"))
            }
        }
    }
}

fn all(data_type: DataType, items: Items<'_>) -> Vec<Element<'_>> {
    items.map(|item| Element::of(data_type, item)).collect()
}
