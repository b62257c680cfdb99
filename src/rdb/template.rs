//! The compact hashes of Redis 8.10, whose field names are in a template that many hashes share.
//!
//! ```text
//! f2 in a file     length id, length { name }
//! 29 in a payload  names, listpack { id, values }        names: 0 listpack | 1 length { name }
//! 30 in a file     listpack { id, values }
//! 31 in a payload  names, { value }
//! 32 in a file     length id, { value }
//! ```

use std::{
    collections::HashMap,
    io::{self, Read},
    ops::RangeInclusive,
    sync::Arc,
};

use super::{
    packed::{Layout, PACKED_LEN, Packed},
    string::{self, read_length, wrong},
};

/// The types of these hashes.
pub(super) const KINDS: RangeInclusive<u8> = 29..=32;
/// The most memory for all templates of a file, and what each takes besides its names.
const BYTES_MAX: u64 = 256 << 20;
const OVERHEAD: u64 = 64;

/// The names of a template, as a sequence of strings.
type Names = Arc<[u8]>;

/// The templates of a file, by their ids.
#[derive(Debug, Default)]
pub(super) struct Templates {
    names: HashMap<u64, Names>,
    bytes: u64,
}

impl Templates {
    /// Reads the record of one template.
    pub(super) fn read(&mut self, input: &mut impl Read) -> io::Result<()> {
        let (id, names) = (read_length(input)?, plain_names(input)?);
        self.bytes += names.len() as u64 + OVERHEAD;
        if self.bytes > BYTES_MAX {
            return Err(wrong(format!("it has too many templates of hashes, bytes_max={BYTES_MAX}")));
        }
        let earlier = self.names.insert(id, names);
        earlier.map_or(Ok(()), |_| Err(wrong(format!("two templates of hashes have the same id, id={id}"))))
    }

    fn get(&self, id: u64) -> io::Result<Names> {
        self.names.get(&id).cloned().ok_or_else(|| wrong(format!("a hash has an unknown template, id={id}")))
    }
}

/// Reads the fields of one hash.
#[derive(Debug)]
pub(super) struct Fields {
    names: Names,
    /// The offset of the next name.
    at: usize,
    /// `None`: each value is a string of the input.
    values: Option<Packed>,
}

impl Fields {
    pub(super) fn begin(kind: u8, templates: &Templates, input: &mut impl Read) -> io::Result<Fields> {
        let own = matches!(kind, 29 | 31).then(|| own_names(input)).transpose()?;
        let mut values = matches!(kind, 29 | 30).then(|| listpack(input)).transpose()?;
        let packed_id = values.as_mut().map(first_number).transpose()?;
        let names = match (own, packed_id) {
            (Some(names), _) => names,
            (None, Some(id)) => templates.get(id)?,
            (None, None) => templates.get(read_length(input)?)?,
        };
        Ok(Fields { names, at: 0, values })
    }

    /// The next name and its value, or the length of one of them that exceeds `len_max`. `None` at the end.
    pub(super) fn next(
        &mut self,
        input: &mut impl Read,
        len_max: u64,
    ) -> io::Result<Option<Result<[Vec<u8>; 2], u64>>> {
        let (mut rest, mut value) = (&self.names[self.at..], Vec::new());
        if let Some(values) = &mut self.values
            && values.next(&mut value)? == rest.is_empty()
        {
            return Err(wrong("a hash and its template differ in their numbers of fields"));
        }
        if rest.is_empty() {
            self.values = None;
            return Ok(None);
        }
        let name = string::read_or_skip(&mut rest, len_max, u64::MAX)?;
        self.at = self.names.len() - rest.len();
        let value = match self.values {
            Some(_) if value.len() as u64 > len_max => Err(value.len() as u64),
            Some(_) => Ok(value),
            None => string::read_or_skip(input, len_max, u32::MAX.into())?,
        };
        Ok(Some(name.and_then(|name| Ok([name, value?]))))
    }
}

fn listpack(input: &mut impl Read) -> io::Result<Packed> {
    Packed::new(Layout::Listpack, string::read(input, PACKED_LEN)?)
}

fn first_number(values: &mut Packed) -> io::Result<u64> {
    let mut digits = Vec::new();
    values.next(&mut digits)?;
    let number = str::from_utf8(&digits).ok().and_then(|digits| digits.parse().ok());
    number.ok_or_else(|| wrong("a hash lacks the id of its template"))
}

fn own_names(input: &mut impl Read) -> io::Result<Names> {
    match read_length(input)? {
        0 => {
            let mut packed = listpack(input)?;
            collect(|| {
                let mut name = Vec::new();
                Ok(packed.next(&mut name)?.then_some(name))
            })
        }
        1 => plain_names(input),
        other => Err(wrong(format!("the names of a hash have an unknown form, form={other}"))),
    }
}

fn plain_names(input: &mut impl Read) -> io::Result<Names> {
    let mut left = 0..read_length(input)?;
    collect(|| left.next().map(|_| string::read(input, PACKED_LEN)).transpose())
}

fn collect(mut next: impl FnMut() -> io::Result<Option<Vec<u8>>>) -> io::Result<Names> {
    let mut names = Vec::new();
    while let Some(name) = next()? {
        string::write(&mut names, &name)?;
        if names.len() as u64 > PACKED_LEN {
            return Err(wrong(format!("the template of a hash is too long, max={PACKED_LEN}")));
        }
    }
    if names.is_empty() { Err(wrong("the template of a hash has no fields")) } else { Ok(names.into()) }
}
