//! A string, or a part of a collection, as one JSON object.
//!
//! ```json
//! {"key":"user:1","value":"John","content_type":"text/plain","expires_at":1767225600000}
//! {"database":3,"key64":"_wA","value64":"AAEC"}
//! {"key":"h","type":"hash","elements":[{"field":"f","value":"v","expires_at":1767225600000}]}
//! {"key":"z","type":"zset","elements":[{"member":"a","score":1.5},{"member":"b","score":"inf"}]}
//! {"key":"s","type":"set","elements":[{"member":"a"}]}
//! {"key":"l","type":"list","more":true,"elements":[{"value":"a"}]}
//! {"key":"l","type":"list","offset":1,"elements":[{"value64":"_w"}]}
//! ```
//!
//! The elements of a stream are in `stream`. A name that ends in `64` has base64url without padding, for bytes that are not UTF-8. `database` is the one that a Redis
//! client selects. Fields that do not apply are left out, and so are a `database` and an `offset` of 0.

use std::{
    borrow::Cow,
    io::{self, Write},
};

use emberkeep_storage::{DataType, Element, UnixMillis};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::{Elements, Item, Part, Record, stream::RecordJson};
use crate::{
    error::{Code, Error, Result},
    text::{bytes_of, either},
};

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    database: Option<u16>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    key64: Option<Cow<'a, str>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'a, str>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    value64: Option<Cow<'a, str>>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    content_type: Option<Cow<'a, str>>,
    #[serde(borrow, rename = "type", skip_serializing_if = "Option::is_none")]
    data_type: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    more: Option<bool>,
    /// Stays text until the type is known: parsed elements would take a hundred times as much memory as the shortest do here.
    #[serde(skip_serializing_if = "Option::is_none")]
    elements: Option<Box<RawValue>>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Object<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field64: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member64: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value64: Option<Cow<'a, str>>,
    /// Kept as text, because the parser of JSON may round a number to a neighbour.
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

/// Writes a record as one JSON object, without the end of the line.
///
/// # Errors
/// The errors of `out`.
pub fn write_line(out: &mut impl Write, record: &Record<'_>) -> io::Result<()> {
    let (value, value64) = either(&record.value);
    let content_type = record.content_type.as_deref().map(Cow::Borrowed);
    let line =
        Line { value, value64, content_type, ..Line::of(record.database, &record.key, record.deadline) };
    Ok(serde_json::to_writer(out, &line)?)
}

/// Writes a part of a collection as one JSON object, without the end of the line.
pub(crate) fn write_part(out: &mut impl Write, part: &Part) -> io::Result<()> {
    let data_type = part.elements.data_type();
    let elements = match data_type {
        DataType::Stream => to_raw_value(&Vec::from_iter(part.elements.iter().map(RecordJson::of))),
        _ => {
            to_raw_value(&Vec::from_iter(part.elements.iter().map(|element| Object::of(data_type, element))))
        }
    };
    let line = Line {
        data_type: Some(data_type.as_str().into()),
        offset: Some(part.offset).filter(|offset| *offset > 0),
        more: part.has_more.then_some(true),
        elements: Some(elements?),
        ..Line::of(u16::try_from(part.database).map_err(io::Error::other)?, &part.key, part.deadline)
    };
    Ok(serde_json::to_writer(out, &line)?)
}

/// An element as it is in a line.
pub(crate) fn element_json(data_type: DataType, element: Element<'_>) -> serde_json::Value {
    if data_type == DataType::Stream {
        return serde_json::json!(RecordJson::of(element));
    }
    let mut json = serde_json::json!(Object { score: None, ..Object::of(data_type, element) });
    if data_type == DataType::SortedSet {
        json["score"] = score_json(element.score);
    }
    json
}

/// Reads the record of a string from one JSON object.
///
/// # Errors
/// `CorruptExport`, saying what is wrong. Also for a collection, which no record can hold.
pub fn read_line(line: &[u8]) -> Result<Record<'_>> {
    match read_item(line)? {
        Item::String(record) => Ok(record),
        Item::Part(_) => Err(Error::new(Code::CorruptExport, "the entry is a collection, not a string")),
    }
}

/// Reads a string, or a part of a collection.
pub(crate) fn read_item(line: &[u8]) -> Result<Item<'_>> {
    // The error of serde counts lines from this one, so only its column is useful.
    let parsed: Line<'_> = serde_json::from_slice(line).map_err(|error| {
        Error::new(Code::CorruptExport, format!("{}, column={}", without_place(&error), error.column()))
    })?;
    parsed.into_item().map_err(|what| Error::new(Code::CorruptExport, what))
}

fn without_place(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.rsplit_once(" at line ").map_or(&*text, |(what, _)| what).replace(char::is_control, "?")
}

impl<'a> Line<'a> {
    fn of(database: u16, key: &'a [u8], deadline: Option<UnixMillis>) -> Line<'a> {
        let (key, key64) = either(key);
        let database = Some(database).filter(|database| *database != 0);
        Line { database, key, key64, expires_at: deadline.map(|at| at.0), ..Line::default() }
    }

    pub(super) fn into_item(self) -> Result<Item<'a>, String> {
        let (database, deadline) = (self.database.unwrap_or(0), self.expires_at.map(UnixMillis));
        let key = bytes_of(self.key, self.key64).ok_or_else(|| needs("an entry", "key"))?;
        let Some(name) = self.data_type else {
            if self.elements.is_some() || self.offset.is_some() || self.more.is_some() {
                return Err("an entry with elements, offset or more needs a type".to_owned());
            }
            let value = bytes_of(self.value, self.value64).ok_or_else(|| needs("an entry", "value"))?;
            return Ok(Item::String(Record {
                database,
                key,
                value,
                content_type: self.content_type,
                deadline,
            }));
        };
        let data_type = DataType::ALL.into_iter().find(|data_type| data_type.as_str() == name);
        let data_type =
            data_type.ok_or("a type must be hash, list, set, zset or stream; a string has none")?;
        let (Some(json), None) = (self.elements, self.value.or(self.value64).or(self.content_type)) else {
            return Err("a collection needs elements, and has neither value nor content_type".to_owned());
        };
        let array = &mut serde_json::Deserializer::from_str(json.get());
        let elements = serde::Deserializer::deserialize_seq(array, Collect(Elements::new(data_type)));
        Ok(Item::Part(Part {
            database: database.into(),
            key: key.into_owned(),
            deadline,
            offset: self.offset.unwrap_or(0),
            elements: elements.map_err(|error| without_place(&error))?,
            has_more: self.more.unwrap_or(false),
        }))
    }
}

/// Reads an array of elements.
struct Collect(Elements);

impl<'de> serde::de::Visitor<'de> for Collect {
    type Value = Elements;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an array of elements")
    }

    fn visit_seq<A: serde::de::SeqAccess<'de>>(mut self, mut seq: A) -> Result<Elements, A::Error> {
        if self.0.data_type() == DataType::Stream {
            while let Some(record) = seq.next_element::<RecordJson<'_>>()? {
                record.add_to(&mut self.0).map_err(serde::de::Error::custom)?;
            }
            return Ok(self.0);
        }
        while let Some(object) = seq.next_element::<Object<'_>>()? {
            object.add_to(&mut self.0).map_err(serde::de::Error::custom)?;
        }
        Ok(self.0)
    }
}

impl<'a> Object<'a> {
    fn of(data_type: DataType, element: Element<'a>) -> Object<'a> {
        let (mut object, name) = (Object::default(), either(element.name));
        match data_type {
            DataType::List => (object.value, object.value64) = name,
            DataType::Set => (object.member, object.member64) = name,
            DataType::SortedSet => {
                (object.member, object.member64) = name;
                object.score = to_raw_value(&score_json(element.score)).ok();
            }
            DataType::Hash | DataType::Stream => {
                (object.field, object.field64) = name;
                (object.value, object.value64) = either(element.value);
                object.expires_at = element.deadline.map(|at| at.0);
            }
        }
        object
    }

    fn add_to(mut self, elements: &mut Elements) -> Result<(), String> {
        let data_type = elements.data_type();
        let take = |name, plain: &mut Option<_>, encoded: &mut Option<_>| {
            bytes_of(plain.take(), encoded.take()).ok_or_else(|| needs("an element", name))
        };
        let name = match data_type {
            DataType::List => take("value", &mut self.value, &mut self.value64)?,
            DataType::Hash | DataType::Stream => take("field", &mut self.field, &mut self.field64)?,
            DataType::Set | DataType::SortedSet => take("member", &mut self.member, &mut self.member64)?,
        };
        let mut element = Element::new(&name);
        let value;
        if data_type == DataType::Hash {
            value = take("value", &mut self.value, &mut self.value64)?;
            (element.value, element.deadline) = (&value, self.expires_at.take().map(UnixMillis));
        } else if data_type == DataType::SortedSet {
            let score = self.score.take().and_then(|text| text.get().trim_matches('"').parse().ok());
            element.score = score
                .filter(|score: &f64| !score.is_nan())
                .ok_or("a member of a sorted set needs a score: a number, \"inf\" or \"-inf\"")?;
        }
        let texts = [self.field, self.field64, self.member, self.member64, self.value, self.value64];
        if texts.iter().any(Option::is_some) || self.score.is_some() || self.expires_at.is_some() {
            return Err(format!("an element has a field that a {} does not have", data_type.as_str()));
        }
        elements.push(&element);
        Ok(())
    }
}

/// JSON has no infinite numbers.
fn score_json(score: f64) -> serde_json::Value {
    if score.is_finite() { score.into() } else { score.to_string().into() }
}

fn needs(what: &str, name: &str) -> String {
    format!("{what} needs either {name} or {name}64 (base64url without padding)")
}
