//! The records of a stream as JSON. The fields of a record show its kind.
//!
//! ```json
//! {"id":"5-0","fields":[{"field":"to","value":"ada"}]}
//! {"last_id":"7-0","max_deleted_id":"6-0","removed":2}
//! {"group":"mail","last_id":"5-0","entries_read":1}
//! {"group":"mail","consumer":"w1","seen_at":1767225600000,"active_at":1767225600000}
//! {"group":"mail","consumer":"w1","id":"5-0","delivered_at":1767225600000,"deliveries":1}
//! ```

use std::borrow::Cow;

use emberkeep_storage::{
    Element,
    internal::stream::{Consumer, Fields, Group, Header, Pending, Record, StreamId},
};
use serde::{Deserialize, Serialize};

use super::Elements;
use crate::text::{bytes_of, either};

type Word<'a> = Option<Cow<'a, str>>;

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RecordJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Word<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group64: Word<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consumer: Word<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consumer64: Word<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    fields: Vec<Field<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_deleted_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    removed: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    entries_read: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seen_at: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    active_at: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delivered_at: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deliveries: Option<u64>,
}

#[derive(Default, PartialEq, Serialize)]
struct Field<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Word<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field64: Word<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Word<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value64: Word<'a>,
}

/// Refuses an empty object at once: millions of them would take thirty times their length in memory.
impl<'de> Deserialize<'de> for Field<'_> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Default, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        struct Any<'a> {
            field: Word<'a>,
            field64: Word<'a>,
            value: Word<'a>,
            value64: Word<'a>,
        }
        let Any { field, field64, value, value64 } = Any::deserialize(deserializer)?;
        match field.is_some() != field64.is_some() && value.is_some() != value64.is_some() {
            true => Ok(Field { field, field64, value, value64 }),
            false => Err(serde::de::Error::custom("a field needs field or field64, and value or value64")),
        }
    }
}

impl<'a> RecordJson<'a> {
    /// Converts an element of a stream.
    pub(crate) fn of(element: Element<'a>) -> RecordJson<'a> {
        let (mut json, text) = (RecordJson::default(), |id: StreamId| Some(id.to_string()));
        match Record::decode(element.name, element.value)
            .expect("the elements of a stream are checked where they are read")
        {
            Record::Entry(id, fields) => {
                let field = |(name, value)| {
                    let ((field, field64), (value, value64)) = (either(name), either(value));
                    Field { field, field64, value, value64 }
                };
                (json.id, json.fields) = (text(id), fields.map(field).collect());
            }
            Record::Header(Header { last_id, max_deleted_id, removed }) => {
                (json.last_id, json.max_deleted_id, json.removed) =
                    (text(last_id), text(max_deleted_id), Some(removed));
            }
            Record::Group(Group { name, last_id, entries_read }) => {
                ((json.group, json.group64), json.last_id, json.entries_read) =
                    (either(name), text(last_id), entries_read);
            }
            Record::Consumer(Consumer { group, name, seen_at, active_at }) => {
                ((json.group, json.group64), (json.consumer, json.consumer64)) =
                    (either(group), either(name));
                (json.seen_at, json.active_at) = (Some(seen_at), active_at);
            }
            Record::Pending(Pending { group, id, consumer, delivered_at, deliveries }) => {
                ((json.group, json.group64), (json.consumer, json.consumer64)) =
                    (either(group), either(consumer));
                (json.id, json.delivered_at, json.deliveries) =
                    (text(id), Some(delivered_at), Some(deliveries));
            }
        }
        json
    }

    pub(super) fn add_to(self, elements: &mut Elements) -> Result<(), String> {
        let wrong = "an element of a stream must be an entry, the header, a group, a consumer or a pending entry, with all of its \
                     fields and no others";
        self.push(elements).ok_or_else(|| wrong.to_owned())
    }

    fn push(mut self, elements: &mut Elements) -> Option<()> {
        let name = |plain: &mut Word<'a>, encoded: &mut Word<'a>| match (plain.take(), encoded.take()) {
            (None, None) => Some(None),
            (plain, encoded) => bytes_of(plain, encoded).map(Some),
        };
        let id = |text: &mut Option<String>| StreamId::parse(&text.take()?);
        let (group, consumer) =
            (name(&mut self.group, &mut self.group64)?, name(&mut self.consumer, &mut self.consumer64)?);
        let (mut packed, mut bytes) = (Vec::new(), Vec::new());
        let record = match (group.as_deref(), consumer.as_deref(), self.id.is_some()) {
            (None, None, true) => {
                let words = self
                    .fields
                    .drain(..)
                    .flat_map(|of| [bytes_of(of.field, of.field64), bytes_of(of.value, of.value64)]);
                let words: Vec<_> = words.collect::<Option<_>>()?;
                Record::Entry(id(&mut self.id)?, Fields::pack(words.iter().map(|word| &**word), &mut packed)?)
            }
            (None, None, false) => Record::Header(Header {
                last_id: id(&mut self.last_id)?,
                max_deleted_id: id(&mut self.max_deleted_id)?,
                removed: self.removed.take()?,
            }),
            (Some(name), None, false) => Record::Group(Group {
                name,
                last_id: id(&mut self.last_id)?,
                entries_read: self.entries_read.take(),
            }),
            (Some(group), Some(name), false) => Record::Consumer(Consumer {
                group,
                name,
                seen_at: self.seen_at.take()?,
                active_at: self.active_at.take(),
            }),
            (Some(group), Some(consumer), true) => Record::Pending(Pending {
                group,
                id: id(&mut self.id)?,
                consumer,
                delivered_at: self.delivered_at.take()?,
                deliveries: self.deliveries.take()?,
            }),
            _ => return None,
        };
        let (name, value) = record.encode(&mut bytes);
        (self == RecordJson::default()).then(|| elements.push(&Element::field(name, value)))
    }
}
