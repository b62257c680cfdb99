//! The values of collections: read in every encoding, and written in the plain ones.
//!
//! ```text
//! 1 list, 2 set    length { string }
//! 3, 5 sorted set  length { member, score }                     3: u8 length and digits; 5: f64
//! 4 hash           length { field, value }
//! 9-13, 16, 17, 20 string                                       see `packed`
//! 14 list          length { ziplist }
//! 18 list          length { 1 string | 2 listpack }
//! 22 of Valkey     length { field, value, i64 deadline or -1 }
//! 22 of Redis      length { length deadline or 0, field, value }
//! 23 of Redis      listpack of { field, value, deadline or 0 }
//! 24, 25 of Redis  u64 earliest deadline, then as 22 and 23     24: deadlines count from 1 at the earliest
//! 15, 19, 21, 26, 27  see `stream`
//! 29-32 of Redis   see `template`
//! ```
//!
//! Here the deadline of an [`Element`] is in milliseconds since 1970.

use std::io::{self, Read, Write};

use emberkeep_storage::{
    DataType, Element, UnixMillis,
    internal::{limits::DEADLINE_MAX, stream::Record},
};

use super::{
    packed::{Layout, PACKED_LEN, Packed},
    stream,
    string::{self, array, read_length, write_length, wrong},
    template::{self, Fields, Templates},
};

/// The encoding of a hash with field deadlines. Redis and Valkey cannot read each other's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// Redis 7.4 and later.
    Redis,
    /// Valkey 9.0 and later.
    Valkey,
}

#[derive(Clone, Copy, Debug)]
enum Form {
    Plain,
    /// Scores are decimal.
    TextScores,
    /// Each field is followed by its deadline.
    DeadlineAfter,
    /// Each field follows its deadline, which is stored as an offset from this base.
    DeadlineBefore(u64),
    /// Packed strings. `true`: with deadlines.
    Packed(Layout, bool),
    /// Each node is a listpack or a single element.
    Nodes,
}

/// The type of a collection with this encoding; `None` for all other values.
fn type_of(kind: u8, dialect: Dialect) -> Option<DataType> {
    match kind {
        1 | 10 | 14 | 18 => Some(DataType::List),
        2 | 11 | 20 => Some(DataType::Set),
        3 | 5 | 12 | 17 => Some(DataType::SortedSet),
        4 | 9 | 13 | 16 | 22 => Some(DataType::Hash),
        23..=25 | 29..=32 if dialect == Dialect::Redis => Some(DataType::Hash),
        15 | 19 | 21 => Some(DataType::Stream),
        26 | 27 if dialect == Dialect::Redis => Some(DataType::Stream),
        _ => None,
    }
}

/// Reads the elements of one value. Buffers only one element and one packed string.
#[derive(Debug)]
pub(crate) struct Decoder {
    pub(crate) data_type: DataType,
    form: Form,
    /// The number of elements or packed strings that are still unread.
    left: u64,
    packed: Option<Packed>,
    stream: Option<Box<stream::Decoder>>,
    /// Set for a hash with a template.
    fields: Option<Box<Fields>>,
    len_max: u64,
    skipped_len: Option<u64>,
    name: Vec<u8>,
    value: Vec<u8>,
    number: Vec<u8>,
}

impl Decoder {
    /// Begins a value of the type `kind`; `None`, without reading, if that is not a collection.
    pub(crate) fn begin(
        kind: u8,
        dialect: Dialect,
        input: &mut impl Read,
        len_max: u64,
    ) -> io::Result<Option<Decoder>> {
        Decoder::begin_with(kind, dialect, &Templates::default(), input, len_max)
    }

    /// As [`begin`](Self::begin), in a file that has these templates.
    pub(super) fn begin_with(
        kind: u8,
        dialect: Dialect,
        templates: &Templates,
        input: &mut impl Read,
        len_max: u64,
    ) -> io::Result<Option<Decoder>> {
        let Some(data_type) = type_of(kind, dialect) else { return Ok(None) };
        let stream = stream::version(kind)
            .map(|version| stream::Decoder::begin(version, input, len_max).map(Box::new))
            .transpose()?;
        let fields = template::KINDS.contains(&kind).then(|| Fields::begin(kind, templates, input));
        let fields = fields.transpose()?.map(Box::new);
        let earliest = if matches!(kind, 24 | 25) { u64::from_le_bytes(array(input)?) } else { 1 };
        let form = match kind {
            1 | 2 | 4 | 5 => Form::Plain,
            3 => Form::TextScores,
            9 => Form::Packed(Layout::Zipmap, false),
            11 => Form::Packed(Layout::Intset, false),
            10 | 12 | 13 | 14 => Form::Packed(Layout::Ziplist, false),
            18 => Form::Nodes,
            22 if dialect == Dialect::Valkey => Form::DeadlineAfter,
            22 | 24 => Form::DeadlineBefore(earliest.saturating_sub(1)),
            _ => Form::Packed(Layout::Listpack, kind >= 23),
        };
        let left = if matches!(form, Form::Packed(..)) && kind != 14 { 1 } else { read_length(input)? };
        let (name, value, number) = Default::default();
        Ok(Some(Decoder {
            data_type,
            form,
            left,
            packed: None,
            stream,
            fields,
            len_max,
            skipped_len: None,
            name,
            value,
            number,
        }))
    }

    /// The length of a string that was too long. Its elements are left out.
    pub(crate) fn skipped_len(&self) -> Option<u64> {
        self.stream.as_ref().map_or(self.skipped_len, |stream| stream.skipped_len)
    }

    /// The next element; `None` at the end of the value.
    pub(crate) fn next(&mut self, input: &mut impl Read) -> io::Result<Option<Element<'_>>> {
        if self.fields.is_some() {
            return self.next_field(input);
        }
        if self.stream.is_none() {
            return self.next_plain(input);
        }
        self.stream.as_mut().map_or(Ok(None), |stream| stream.next(input))
    }

    fn next_field(&mut self, input: &mut impl Read) -> io::Result<Option<Element<'_>>> {
        while let Some(fields) = &mut self.fields
            && let Some(field) = fields.next(input, self.len_max)?
        {
            match field {
                Ok([name, value]) => {
                    (self.name, self.value) = (name, value);
                    return Ok(Some(Element::field(&self.name, &self.value)));
                }
                Err(len) => self.skipped_len = Some(len),
            }
        }
        Ok(None)
    }

    fn next_plain(&mut self, input: &mut impl Read) -> io::Result<Option<Element<'_>>> {
        loop {
            let found = if self.packed.is_some() {
                self.unpack()?
            } else if self.left > 0 {
                self.left -= 1;
                self.read(input)?
            } else {
                return Ok(None);
            };
            match found {
                Some(element) if element.score.is_nan() => return Err(wrong("a score is not a number")),
                Some(element) => {
                    return Ok(Some(Element { name: &self.name, value: &self.value, ..element }));
                }
                None => {}
            }
        }
    }

    /// Reads an element, and returns its score and deadline. `None` if it opened a packed string, or the element is too long.
    fn read(&mut self, input: &mut impl Read) -> io::Result<Option<Element<'static>>> {
        let mut element = Element::default();
        match self.form {
            Form::Packed(layout, _) => return self.open(layout, input).map(|()| None),
            Form::Nodes => match read_length(input)? {
                1 => {}
                2 => return self.open(Layout::Listpack, input).map(|()| None),
                other => return Err(wrong(format!("a node of a list has an unknown form, form={other}"))),
            },
            Form::DeadlineBefore(base) => {
                let stored = read_length(input)?;
                element.deadline = (stored > 0).then(|| deadline(stored.saturating_add(base)));
            }
            Form::Plain | Form::TextScores | Form::DeadlineAfter => {}
        }
        let name = self.string(input, self.len_max)?;
        let value = match self.data_type {
            DataType::Hash => self.string(input, self.len_max)?,
            _ => Some(Vec::new()),
        };
        match self.form {
            Form::TextScores => element.score = text_score(input)?,
            Form::DeadlineAfter => {
                element.deadline = match i64::from_le_bytes(array(input)?) {
                    -1 => None,
                    at => Some(deadline(at.try_into().map_err(|_| invalid_deadline())?)),
                }
            }
            _ if self.data_type == DataType::SortedSet => element.score = f64::from_le_bytes(array(input)?),
            _ => {}
        }
        let Some(strings) = name.zip(value) else { return Ok(None) };
        (self.name, self.value) = strings;
        Ok(Some(element))
    }

    fn string(&mut self, input: &mut impl Read, len_max: u64) -> io::Result<Option<Vec<u8>>> {
        let read = string::read_or_skip(input, len_max, u32::MAX.into())?;
        Ok(read.map_err(|len| self.skipped_len = Some(len)).ok())
    }

    fn open(&mut self, layout: Layout, input: &mut impl Read) -> io::Result<()> {
        let bytes = self.string(input, self.len_max.saturating_mul(2).max(PACKED_LEN))?;
        self.packed = bytes.map(|bytes| Packed::new(layout, bytes)).transpose()?;
        Ok(())
    }

    /// As [`read`](Self::read), from the packed string. `None` at its end.
    fn unpack(&mut self) -> io::Result<Option<Element<'static>>> {
        let Some(packed) = &mut self.packed else { return Ok(None) };
        if !packed.next(&mut self.name)? {
            self.packed = None;
            return Ok(None);
        }
        let mut rest = |out: &mut Vec<u8>| match packed.next(out)? {
            true => Ok(()),
            false => Err(wrong("a packed collection ends within an element")),
        };
        let mut element = Element::default();
        match self.data_type {
            DataType::List | DataType::Set | DataType::Stream => {}
            DataType::Hash => rest(&mut self.value)?,
            DataType::SortedSet => {
                rest(&mut self.number)?;
                element.score = parsed(&self.number).unwrap_or(f64::NAN);
            }
        }
        if let Form::Packed(_, true) = self.form {
            rest(&mut self.number)?;
            let at = parsed(&self.number).ok_or_else(invalid_deadline)?;
            element.deadline = (at > 0).then(|| deadline(at));
        }
        let len = self.name.len().max(self.value.len()) as u64;
        if len > self.len_max {
            self.skipped_len = Some(len);
            return Ok(None);
        }
        Ok(Some(element))
    }
}

fn deadline(at: u64) -> UnixMillis {
    UnixMillis(at.clamp(1, DEADLINE_MAX))
}

fn invalid_deadline() -> io::Error {
    wrong("the expiry time of a field is invalid")
}

fn parsed<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

fn text_score(input: &mut impl Read) -> io::Result<f64> {
    let mut digits = [0; 252];
    Ok(match array(input)? {
        [253] => f64::NAN,
        [254] => f64::INFINITY,
        [255] => f64::NEG_INFINITY,
        [len] => {
            let digits = &mut digits[..len.into()];
            input.read_exact(digits)?;
            parsed(digits).unwrap_or(f64::NAN)
        }
    })
}

/// Writes the elements of one value. It must [count](Self::count) all of them first.
#[derive(Debug)]
pub(crate) struct Encoder {
    data_type: DataType,
    /// The number of elements.
    pub(crate) len: u64,
    /// The earliest deadline of a field.
    pub(crate) earliest: Option<UnixMillis>,
    pub(crate) dialect: Dialect,
    stream: Option<Box<stream::Encoder>>,
}

fn record_of<'a>(element: &Element<'a>) -> Record<'a> {
    Record::decode(element.name, element.value)
        .expect("the elements of a stream are checked where they are read")
}

impl Encoder {
    pub(crate) fn new(data_type: DataType, dialect: Dialect) -> Encoder {
        Encoder {
            data_type,
            len: 0,
            earliest: None,
            dialect,
            stream: (data_type == DataType::Stream).then(Box::default),
        }
    }

    /// Writes a stream as Redis 7.0 reads it. A consumer then counts as active when it was last seen.
    pub(crate) fn suit_redis_7_0(&mut self) {
        self.stream.iter_mut().for_each(|stream| stream.is_old = true);
    }

    /// Writes a stream for the few releases whose listpacks have shorter lengths.
    pub(crate) fn use_short_lengths(&mut self) {
        self.stream.iter_mut().for_each(|stream| stream.has_short_lengths = true);
    }

    pub(crate) fn count(&mut self, element: &Element<'_>) {
        self.len += 1;
        self.earliest = self.earliest.into_iter().chain(element.deadline).min();
        self.stream.iter_mut().for_each(|stream| stream.count(record_of(element)));
    }

    /// The type of the value.
    pub(crate) fn kind(&self) -> u8 {
        match (self.data_type, self.earliest, self.dialect) {
            (DataType::List, ..) => 1,
            (DataType::Set, ..) => 2,
            (DataType::SortedSet, ..) => 5,
            (DataType::Stream, ..) if self.stream.as_ref().is_some_and(|stream| stream.is_old) => {
                stream::OLD_KIND
            }
            (DataType::Stream, ..) => stream::KIND,
            (DataType::Hash, None, _) => 4,
            (DataType::Hash, Some(_), Dialect::Valkey) => 22,
            (DataType::Hash, Some(_), Dialect::Redis) => 24,
        }
    }

    /// Writes what precedes the elements.
    pub(crate) fn begin(&self, out: &mut impl Write) -> io::Result<()> {
        if let (Some(earliest), Dialect::Redis) = (self.earliest, self.dialect) {
            out.write_all(&deadline(earliest.0).0.to_le_bytes())?;
        }
        write_length(out, self.stream.as_ref().map_or(self.len, |stream| stream.nodes))
    }

    /// Writes what follows the elements.
    pub(crate) fn end(&mut self, out: &mut impl Write) -> io::Result<()> {
        self.stream.as_mut().map_or(Ok(()), |stream| stream.end(out))
    }

    pub(crate) fn element(&mut self, out: &mut impl Write, element: &Element<'_>) -> io::Result<()> {
        if let Some(stream) = &mut self.stream {
            return stream.record(out, record_of(element));
        }
        let at = element.deadline.map(|at| deadline(at.0).0);
        if let (Some(earliest), Dialect::Redis) = (self.earliest, self.dialect) {
            write_length(out, at.map_or(0, |at| at - deadline(earliest.0).0 + 1))?;
        }
        string::write(out, element.name)?;
        match self.data_type {
            DataType::List | DataType::Set | DataType::Stream => {}
            DataType::Hash => string::write(out, element.value)?,
            DataType::SortedSet => out.write_all(&element.score.to_le_bytes())?,
        }
        if let (Some(_), Dialect::Valkey) = (self.earliest, self.dialect) {
            out.write_all(&at.map_or(-1, u64::cast_signed).to_le_bytes())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Each element as `name=value/score@deadline`.
    fn read(bytes: &[u8], dialect: Dialect) -> io::Result<String> {
        let (input, mut all) = (&mut &bytes[1..], Vec::new());
        let mut decoder = Decoder::begin(bytes[0], dialect, input, 8)?.ok_or_else(|| wrong("other type"))?;
        while let Some(Element { name, value, score, deadline }) = decoder.next(input)? {
            let at = deadline.map_or(0, |at| at.0);
            all.push(format!("{}={}/{score}@{at}", name.escape_ascii(), value.escape_ascii()));
        }
        all.extend(decoder.skipped_len().map(|len| format!("skipped {len}")));
        if input.is_empty() { Ok(all.join(" ")) } else { Err(wrong("bytes are left")) }
    }

    /// `a`, `7`.
    const ZIPLIST: &[u8] = b"\x10\x10\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xf8\xff";
    const LISTPACK: &[u8] = b"\x0c\x0c\0\0\0\x02\0\x81a\x02\x07\x01\xff";
    /// `a`, `7`, `9`.
    const TRIPLE: &[u8] = b"\x0e\x0e\0\0\0\x03\0\x81a\x02\x07\x01\x09\x01\xff";
    const NINE: &[u8] = &9u64.to_le_bytes();

    #[test]
    fn every_encoding_is_read_and_refused_if_it_is_cut() {
        let (members, field, scored, timed) = ("a=/0@0 7=/0@0", "a=7/0@0", "a=/7@0", "a=7/0@9");
        let table: [(&[&[u8]], &str); 21] = [
            (&[b"\x01\x02\x01a\xc0\x07"], members),
            (&[b"\x02\x02\x01a\x017"], members),
            (&[b"\x03\x02\x01a\x031.5\x01b\xff"], "a=/1.5@0 b=/-inf@0"),
            (&[b"\x04\x01\x01a\x017"], field),
            (&[b"\x05\x01\x01a", &7f64.to_le_bytes()], scored),
            (&[b"\x09\x07\x01\x01a\x01\x007\xff"], field),
            (&[b"\x0a", ZIPLIST], members),
            (&[b"\x0b\x0a\x02\0\0\0\x01\0\0\0\x07\0"], "7=/0@0"),
            (&[b"\x0c", ZIPLIST], scored),
            (&[b"\x0d", ZIPLIST], field),
            (&[b"\x0e\x02", ZIPLIST, ZIPLIST], "a=/0@0 7=/0@0 a=/0@0 7=/0@0"),
            (&[b"\x10", LISTPACK], field),
            (&[b"\x11", LISTPACK], scored),
            (&[b"\x12\x02\x01\x01x\x02", LISTPACK], "x=/0@0 a=/0@0 7=/0@0"),
            (&[b"\x14", LISTPACK], members),
            (&[b"\x16\x01\x09\x01a\x017"], timed),
            (&[b"\x17", TRIPLE], timed),
            (&[b"\x18", NINE, b"\x02\x01\x01a\x017\0\x01b\0"], "a=7/0@9 b=/0@0"),
            (&[b"\x19", NINE, TRIPLE], timed),
            (&[b"\x04\x02\x01b\x09123456789\x01a\x017"], "a=7/0@0 skipped 9"),
            (&[b"\x01\0"], ""),
        ];
        for (parts, elements) in table {
            let bytes = parts.concat();
            assert_eq!(read(&bytes, Dialect::Redis).unwrap(), elements, "type {}", bytes[0]);
            assert!(
                (1..bytes.len()).all(|len| read(&bytes[..len], Dialect::Redis).is_err()),
                "type {}",
                bytes[0]
            );
        }
        assert_eq!(read(&[b"\x16\x01\x01a\x017", NINE].concat(), Dialect::Valkey).unwrap(), timed);
    }

    #[test]
    fn impossible_elements_are_refused() {
        let table: [(&[&[u8]], &str); 5] = [
            (&[b"\x05\x01\x01a", &f64::NAN.to_le_bytes()], "not a number"),
            (&[b"\x03\x01\x01a\x01x"], "not a number"),
            (&[b"\x10", TRIPLE], "ends within an element"),
            (&[b"\x12\x01\x03\x01a"], "form=3"),
            (&[b"\x16\x01\x01a\x017", &(-2i64).to_le_bytes()], "expiry time"),
        ];
        for (parts, words) in table {
            let error = read(&parts.concat(), Dialect::Valkey).unwrap_err().to_string();
            assert!(error.contains(words), "{words:?} is not in: {error}");
        }
    }

    #[test]
    fn field_deadlines_round_trip_in_both_dialects() {
        for dialect in [Dialect::Redis, Dialect::Valkey] {
            let mut encoder =
                Encoder { len: 3, earliest: Some(UnixMillis(9)), ..Encoder::new(DataType::Hash, dialect) };
            let mut out = vec![encoder.kind()];
            encoder.begin(&mut out).unwrap();
            for (name, at) in [(b"a", Some(u64::MAX)), (b"b", None), (b"c", Some(9))] {
                let field = Element { deadline: at.map(UnixMillis), ..Element::field(name, b"v") };
                encoder.element(&mut out, &field).unwrap();
            }
            assert_eq!(read(&out, dialect).unwrap(), format!("a=v/0@{DEADLINE_MAX} b=v/0@0 c=v/0@9"));
        }
    }

    proptest! {
        #[test]
        fn a_corrupted_packed_string_causes_no_panic(
            kind in 9u8..33,
            sample in prop::sample::select(&[ZIPLIST, LISTPACK, TRIPLE][..]),
            changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..3),
        ) {
            let mut bytes = sample.to_vec();
            changes.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
            drop(read(&[&[kind], &bytes[..]].concat(), Dialect::Redis));
        }
    }
}
