//! Elements of a collection outside the engine, in the layout of the binary export.
//!
//! ```text
//! list, set    length, element
//! hash         length, field, length, value, deadline in ms since 1970 or 0
//! sorted set   length, member, f64 score
//! stream       length, name, length, value: those of a record in the log
//! ```
//!
//! Lengths and deadlines have 7 bits in each byte, the lowest first; the high bit says that another byte follows.

use emberkeep_storage::{
    DataType, Editor, Element, UnixMillis,
    internal::{Moment, limits::DEADLINE_MAX, stream::Record},
};

/// The size of a part. One transaction takes several times as much, whatever the settings.
pub(super) const PART_BYTES: usize = 512 << 10;
/// Bytes that a part counts for each element besides its content: more than the element needs in the log, in a command or in JSON.
const ELEMENT_OVERHEAD: usize = 64;

/// A sequence of elements. Deadlines refer to the system clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Elements {
    data_type: DataType,
    bytes: Vec<u8>,
    len: usize,
}

impl Elements {
    pub(crate) fn new(data_type: DataType) -> Elements {
        Elements { data_type, bytes: Vec::new(), len: 0 }
    }

    /// Parses what [`bytes`](Self::bytes) has returned. `None` if it is malformed.
    pub(crate) fn parse(data_type: DataType, bytes: Vec<u8>) -> Option<Elements> {
        let (mut rest, mut len) = (&bytes[..], 0);
        while !rest.is_empty() {
            read(data_type, &mut rest)?;
            len += 1;
        }
        Some(Elements { data_type, bytes, len })
    }

    pub(crate) fn data_type(&self) -> DataType {
        self.data_type
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The bytes of names and values.
    pub(crate) fn content_len(&self) -> u64 {
        self.iter().map(|element| (element.name.len() + element.value.len()) as u64).sum()
    }

    /// The length of the longest name or value.
    pub(crate) fn longest(&self) -> usize {
        self.iter().map(|element| element.name.len().max(element.value.len())).max().unwrap_or(0)
    }

    /// Whether this element still fits into the part. An element that is longer than a part gets a part of its own.
    pub(crate) fn has_room(&self, element: &Element<'_>) -> bool {
        let bytes = self.bytes.len() + element.name.len() + element.value.len();
        // An empty field of an entry has 2 bytes here, and 24 in JSON.
        let weight = if self.data_type == DataType::Stream { 4 } else { 1 };
        self.is_empty() || weight * bytes + (self.len + 1) * ELEMENT_OVERHEAD <= PART_BYTES
    }

    /// Returns the elements, and keeps none.
    pub(crate) fn take(&mut self) -> Elements {
        std::mem::replace(self, Elements::new(self.data_type))
    }

    /// Appends an element, whose score is not NaN.
    pub(crate) fn push(&mut self, element: &Element<'_>) {
        self.len += 1;
        self.put_bytes(element.name);
        match self.data_type {
            DataType::List | DataType::Set => {}
            DataType::Stream => self.put_bytes(element.value),
            DataType::SortedSet => self.bytes.extend(element.score.to_le_bytes()),
            DataType::Hash => {
                self.put_bytes(element.value);
                self.put_number(element.deadline.map_or(0, |at| at.0.clamp(1, DEADLINE_MAX)));
            }
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Element<'_>> + Clone {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || read(self.data_type, &mut rest))
    }

    /// Adds the elements to a collection, at the end for a list. Fields that have expired are left out.
    pub(crate) fn add_to(&self, editor: &mut Editor<'_>, moment: Moment) {
        if self.data_type == DataType::List {
            let end = editor.view().len();
            return editor.splice(end, 0, self.iter().map(|element| element.name));
        }
        let expired_until = editor.expired_until();
        self.iter()
            .map(|element| Element { deadline: element.deadline.map(|at| moment.to_engine(at)), ..element })
            .filter(|element| element.deadline.is_none_or(|at| at > expired_until))
            .for_each(|element| editor.insert(element));
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.put_number(bytes.len() as u64);
        self.bytes.extend_from_slice(bytes);
    }

    fn put_number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.bytes.push(number as u8);
    }
}

fn read<'a>(data_type: DataType, rest: &mut &'a [u8]) -> Option<Element<'a>> {
    let mut element = Element::new(read_bytes(rest)?);
    match data_type {
        DataType::List | DataType::Set => {}
        DataType::Stream => {
            element.value = read_bytes(rest)?;
            Record::decode(element.name, element.value)?;
        }
        DataType::SortedSet => element.score = f64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?),
        DataType::Hash => {
            element.value = read_bytes(rest)?;
            element.deadline = Some(read_number(rest)?).filter(|at| *at > 0).map(UnixMillis);
        }
    }
    Some(element).filter(|element| !element.score.is_nan())
}

fn read_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(read_number(rest)?).ok()?;
    rest.split_off(..len)
}

/// Reads a number of up to 49 bits.
fn read_number(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..49).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
