//! Shows a collection as JSON, one page at a time, to protocols that know only values.
//!
//! Lists and sorted sets are paged by rank, so their pages fit together only if they have the same version. Hashes and sets are
//! paged by name or by its hash: an element that exists from the first page to the last is on at least one of them. The entries of a
//! stream are paged by id; from the cursor `newest` they go backwards, and the first page also has the consumer groups.

use std::{borrow::Cow, fmt, io};

use emberkeep_storage::{
    Collection, DataType, Element, Entry, Key,
    internal::{
        Moment,
        stream::{Group, Stream, StreamId},
    },
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Serialize, Serializer, ser::SerializeMap};

use crate::{
    error::{Code, Error, Result},
    export::RecordJson,
    node::{Node, run_for},
    text::{Base64, Text, decode64, encode64},
};

/// Default number of elements in a page.
const LIMIT: usize = 100;
const LIMIT_MAX: usize = 1000;
/// Bytes of the elements in a page, unless it has only one. Escaped, they still fit into the 4 MiB that gRPC clients accept.
const BYTES_MAX: usize = 512 << 10;
/// The consumer groups in a page, and the bytes of each name.
const GROUPS_MAX: usize = 100;
const GROUP_NAME_MAX: usize = 256;
const NEWEST: &str = "newest";

/// The page that a client asks for. The default is the first one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paging {
    pub cursor: Option<PageCursor>,
    pub limit: Option<usize>,
}

impl Paging {
    /// # Errors
    /// `InvalidArgument`.
    pub(crate) fn parse(cursor: Option<&str>, limit: Option<&str>) -> Result<Paging> {
        let cursor = cursor.map(|text| {
            PageCursor::parse(text).ok_or_else(|| {
                Error::invalid(format!("the cursor must be that of the previous page, got={text:?}"))
            })
        });
        let limit = limit.map(|text| {
            let limit = text.parse().ok().filter(|limit| (1..=LIMIT_MAX).contains(limit));
            limit.ok_or_else(|| Error::invalid(format!("limit must be a number from 1 to {LIMIT_MAX}")))
        });
        Ok(Paging { cursor: cursor.transpose()?, limit: limit.transpose()? })
    }
}

/// The start of a page, valid on any node. As text: `TYPE.PLACE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PageCursor(DataType, PageStart);

#[derive(Clone, Debug, PartialEq, Eq)]
enum PageStart {
    /// A rank in a list or a sorted set.
    Rank(usize),
    /// The first name of a small hash or set, or the first id of a stream, that is not less than this.
    Name(Vec<u8>),
    /// The scan cursor in a large hash or set.
    Scan(u32),
    /// The last entry of a stream whose id is not greater than this. Paging goes backwards.
    Back(StreamId),
}

impl PageCursor {
    fn parse(text: &str) -> Option<PageCursor> {
        if text == NEWEST {
            return Some(PageCursor(DataType::Stream, PageStart::Back(StreamId::MAX)));
        }
        let (name, place) = text.split_once('.')?;
        let data_type = DataType::ALL.into_iter().find(|known| known.as_str() == name)?;
        let place = match (is_ranked(data_type), place.split_at_checked(1)?) {
            (true, ("r", rank)) => PageStart::Rank(rank.parse().ok()?),
            (false, ("n", name)) => PageStart::Name(decode64(name)?),
            (false, ("b", id)) if data_type == DataType::Stream => {
                PageStart::Back(StreamId::from_bytes(decode64(id)?.try_into().ok()?))
            }
            (false, ("s", cursor)) => PageStart::Scan(cursor.parse().ok()?),
            _ => return None,
        };
        Some(PageCursor(data_type, place))
    }
}

impl fmt::Display for PageCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let data_type = self.0.as_str();
        match &self.1 {
            PageStart::Rank(rank) => write!(f, "{data_type}.r{rank}"),
            PageStart::Name(name) => write!(f, "{data_type}.n{}", encode64(name)),
            PageStart::Back(id) => write!(f, "{data_type}.b{}", encode64(&id.to_bytes())),
            PageStart::Scan(cursor) => write!(f, "{data_type}.s{cursor}"),
        }
    }
}

fn length(collection: Collection<'_>) -> usize {
    collection.stream().map_or_else(|| collection.len(), |stream| stream.len())
}

fn is_ranked(data_type: DataType) -> bool {
    matches!(data_type, DataType::List | DataType::SortedSet)
}

/// A page that is measured, so that a reply can reserve its memory before the JSON is written.
#[derive(Debug)]
pub(crate) struct Page {
    source: Source,
    /// The length of the page's JSON, in bytes.
    pub len: usize,
    /// `None` after the last page.
    pub next: Option<PageCursor>,
}

/// A page of a collection. The elements come last, so that a reader who sees only the beginning knows what is missing.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Page")]
pub(crate) struct PageJson<'a> {
    #[schemars(extend("enum" = DataType::ALL.map(DataType::as_str)))]
    r#type: &'static str,
    #[schemars(with = "i32")]
    length: usize,
    version: String,
    /// This page has all elements.
    complete: bool,
    cursor: Option<String>,
    /// The consumer groups of a stream, on the page of the cursor `newest`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<GroupJson>")]
    groups: Option<Vec<GroupJson>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    more_groups: bool,
    elements: Vec<Shown<'a>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ConsumerGroup")]
struct GroupJson {
    name: String,
    consumers: usize,
    pending: usize,
    lag: usize,
}

/// The inputs that determine a page.
#[derive(Debug)]
struct Source {
    entry: Entry,
    moment: Moment,
    paging: Paging,
}

impl Node {
    /// A page of the collection in an entry; `None` for a string.
    ///
    /// # Errors
    /// `WrongType` if the cursor comes from a value of another type.
    pub(crate) async fn page(&self, entry: &Entry, paging: &Paging) -> Result<Option<Page>> {
        let found = entry.data_type();
        if let Some(PageCursor(wanted, _)) = paging.cursor
            && found != Some(wanted)
        {
            let (wanted, found) = (wanted.as_str(), found.map_or("string", DataType::as_str));
            let what = format!("the cursor is that of a {wanted}, and the key holds a {found}: begin again");
            return Err(Error::new(Code::WrongType, what));
        }
        if found.is_none() {
            return Ok(None);
        }
        let source = Source {
            entry: self.loaded(entry.clone()).await?,
            moment: self.engine.moment(),
            paging: paging.clone(),
        };
        let measure = move || {
            let mut counted = Counter(0);
            let next = source.write(&mut counted);
            Ok(Some(Page { source, len: counted.0, next }))
        };
        run_for(entry.value_len(), measure).await
    }

    /// The number of elements of the collection in an entry; `None` for a string.
    pub(crate) fn length_of(&self, entry: &Entry) -> Option<usize> {
        entry.data_type()?;
        entry.cold_len().or_else(|| entry.collection(self.engine.now()).map(length))
    }

    /// Refuses to replace a collection by a page: a client that writes back what it has read would destroy it.
    pub(super) async fn refuse_written_back(&self, key: Key<'_>) -> Result<()> {
        let Some(data_type) = self.peek_in(key).await?.and_then(|entry| entry.data_type()) else {
            return Ok(());
        };
        Err(Error::invalid(format!(
            "the key holds a {}, and this value is a page of a collection, which cannot be written back: change \
             elements on the Redis port",
            data_type.as_str()
        )))
    }
}

/// Whether a value begins as a page does.
pub(super) fn is_page(value: &[u8]) -> bool {
    value.strip_prefix(br#"{"type":""#).is_some_and(|rest| {
        let mut after_type = DataType::ALL.iter().filter_map(|of| rest.strip_prefix(of.as_str().as_bytes()));
        after_type.any(|rest| rest.starts_with(br#"","length":"#))
    })
}

/// Refuses a string with the media type of a collection: readers would take it for one.
pub(crate) fn check_media_type(content_type: Option<&str>) -> Result<()> {
    let Some(essence) = content_type.and_then(|text| text.split(';').next()) else { return Ok(()) };
    if DataType::ALL.iter().any(|of| of.media_type().eq_ignore_ascii_case(essence.trim())) {
        return Err(Error::invalid(format!(
            "this content type is reserved for collections, which are written on the Redis port, got={essence:?}"
        )));
    }
    Ok(())
}

impl Page {
    /// Whether fields have expired, and the version does not show it yet.
    pub(crate) fn is_newer_than_version(&self) -> bool {
        let now = self.source.moment.engine_now();
        self.source.collection().earliest_deadline().is_some_and(|deadline| deadline <= now)
    }

    /// Renders the page as JSON of `len` bytes.
    pub(crate) async fn json(self) -> Result<Vec<u8>> {
        run_for(self.len, move || {
            let mut json = Vec::with_capacity(self.len);
            self.source.write(&mut json);
            Ok(json)
        })
        .await
    }
}

impl Source {
    fn collection(&self) -> Collection<'_> {
        self.entry.collection(self.moment.engine_now()).expect("only a collection has pages")
    }

    /// Writes the JSON, and returns the next cursor.
    fn write(&self, out: impl io::Write) -> Option<PageCursor> {
        let (collection, moment) = (self.collection(), self.moment);
        let data_type = collection.data_type();
        let mut chosen = Chosen { elements: Vec::new(), bytes: 0, limit: self.paging.limit.unwrap_or(LIMIT) };
        let from = self.paging.cursor.as_ref().map(|cursor| &cursor.1);
        let next = chosen.fill(collection, from).map(|place| PageCursor(data_type, place));
        let is_newest = from == Some(&PageStart::Back(StreamId::MAX));
        let stream = collection.stream().filter(|_| is_newest);
        let json = PageJson {
            r#type: data_type.as_str(),
            length: length(collection),
            version: self.entry.version().to_string(),
            groups: stream.as_ref().map(groups),
            more_groups: stream.is_some_and(|stream| stream.groups().nth(GROUPS_MAX).is_some()),
            complete: (from.is_none() || is_newest) && next.is_none(),
            cursor: next.as_ref().map(PageCursor::to_string),
            elements: chosen
                .elements
                .into_iter()
                .map(|element| Shown { data_type, element, moment })
                .collect(),
        };
        serde_json::to_writer(out, &json).expect("it is written to memory");
        next
    }
}

/// The lag is the number of entries that the group has not been given.
fn groups(stream: &Stream<'_>) -> Vec<GroupJson> {
    let about = |group: Group<'_>| GroupJson {
        name: String::from_utf8_lossy(&group.name[..group.name.len().min(GROUP_NAME_MAX)]).into_owned(),
        consumers: stream.consumer_ranks(group.name).len(),
        pending: stream.pending_ranks(group.name).len(),
        lag: stream.len() - stream.ranks(StreamId::MIN, group.last_id).len(),
    };
    stream.groups().take(GROUPS_MAX).map(about).collect()
}

/// The elements of a page.
struct Chosen<'a> {
    elements: Vec<Element<'a>>,
    bytes: usize,
    limit: usize,
}

impl<'a> Chosen<'a> {
    /// Adds elements starting at `from`, and returns the next start. A hash or set that has changed its encoding begins again.
    fn fill(&mut self, collection: Collection<'a>, from: Option<&PageStart>) -> Option<PageStart> {
        if let Some(stream) = collection.stream() {
            // Short fields grow more in JSON than any escaped byte does.
            self.bytes = BYTES_MAX / 2;
            match from {
                Some(PageStart::Back(id)) => self.backwards(collection, &stream, *id),
                Some(PageStart::Name(id)) => self.by_id(collection, &stream, id),
                _ => self.by_id(collection, &stream, &[]),
            }
        } else if is_ranked(collection.data_type()) {
            let rank = if let Some(PageStart::Rank(rank)) = from { *rank } else { 0 };
            collection.range(rank..usize::MAX).find(|element| !self.take(&[*element]))?;
            Some(PageStart::Rank(rank + self.elements.len()))
        } else if collection.is_small() {
            self.by_name(collection, if let Some(PageStart::Name(name)) = from { name } else { &[] })
        } else {
            self.by_scan(collection, if let Some(PageStart::Scan(cursor)) = from { *cursor } else { 0 })
        }
    }

    fn by_id(&mut self, collection: Collection<'a>, stream: &Stream<'a>, from: &[u8]) -> Option<PageStart> {
        let rank = stream.rank_of(from.try_into().map_or(StreamId::MIN, StreamId::from_bytes));

        collection.range(rank..stream.len()).find(|element| !self.take(&[*element]))?;
        Some(PageStart::Name(stream.id_at(rank + self.elements.len())?.to_bytes().into()))
    }

    fn backwards(
        &mut self,
        collection: Collection<'a>,
        stream: &Stream<'a>,
        from: StreamId,
    ) -> Option<PageStart> {
        let is_left = |rank: &usize| collection.range(*rank..rank + 1).any(|element| !self.take(&[element]));
        stream.id_at(stream.ranks(StreamId::MIN, from).rfind(is_left)?).map(PageStart::Back)
    }

    fn by_name(&mut self, collection: Collection<'a>, from: &[u8]) -> Option<PageStart> {
        let mut rest = Vec::from_iter(collection.iter().filter(|element| element.name >= from));
        rest.sort_unstable_by_key(|element| element.name);
        let next = rest.into_iter().find(|element| !self.take(&[*element]))?.name;
        // The shortest name that separates the pages keeps the cursor short.
        let common = self.elements.last()?.name.iter().zip(next).take_while(|(a, b)| a == b).count();
        Some(PageStart::Name(next[..=common].to_vec()))
    }

    fn by_scan(&mut self, collection: Collection<'a>, mut cursor: u32) -> Option<PageStart> {
        let mut same_hash = Vec::new();
        // Expired fields count too, which bounds the work.
        for _ in 0..self.limit {
            same_hash.clear();
            let next = collection.scan(cursor.into(), 1, |element| same_hash.push(element));
            if !self.take(&same_hash) {
                break;
            }
            cursor = u32::try_from(next).ok().filter(|next| *next != 0)?;
        }
        Some(PageStart::Scan(cursor))
    }

    /// Adds all of these elements, or none. The first ones always fit, so that paging advances.
    fn take(&mut self, elements: &[Element<'a>]) -> bool {
        let bytes = self.bytes + elements.iter().map(|one| one.name.len() + one.value.len()).sum::<usize>();
        let fits = self.elements.len() + elements.len() <= self.limit && bytes <= BYTES_MAX;
        if !fits && !self.elements.is_empty() {
            return false;
        }
        self.elements.extend(elements);
        self.bytes = bytes;
        true
    }
}

/// An element in JSON.
struct Shown<'a> {
    data_type: DataType,
    element: Element<'a>,
    moment: Moment,
}

impl Serialize for Shown<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Element { name, value, score, deadline } = self.element;
        if self.data_type == DataType::Stream {
            return RecordJson::of(self.element).serialize(serializer);
        }
        let mut map = serializer.serialize_map(None)?;
        let mut put_text = |plain: &str, encoded: &str, bytes: &[u8]| match Text::from(bytes) {
            Text::Plain(text) => map.serialize_entry(plain, text),
            Text::Encoded(text) => map.serialize_entry(encoded, &text),
        };
        match self.data_type {
            DataType::List => put_text("value", "value64", name)?,
            DataType::Set => put_text("member", "member64", name)?,
            DataType::Hash | DataType::Stream => {
                put_text("field", "field64", name)?;
                put_text("value", "value64", value)?;
                if let Some(deadline) = deadline {
                    map.serialize_entry("expires_at", &self.moment.to_system(deadline).0)?;
                }
            }
            DataType::SortedSet => {
                put_text("member", "member64", name)?;
                // JSON has no number for an infinity.
                match score {
                    f64::INFINITY => map.serialize_entry("score", "inf")?,
                    f64::NEG_INFINITY => map.serialize_entry("score", "-inf")?,
                    _ => map.serialize_entry("score", &score)?,
                }
            }
        }
        map.end()
    }
}

impl JsonSchema for Shown<'_> {
    fn schema_name() -> Cow<'static, str> {
        "Element".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let (text, encoded) = (generator.subschema_for::<String>(), generator.subschema_for::<Base64>());
        json_schema!({
            "type": "object",
            "properties": {
                "id": text,
                "fields": {
                    "type": "array",
                    "items": { "type": "object" },
                    "description": "Of an entry of a stream: each as an element of a hash.",
                },
                "field": text,
                "field64": encoded,
                "member": text,
                "member64": encoded,
                "value": text,
                "value64": encoded,
                "score": { "oneOf": [{ "type": "number" }, { "type": "string", "enum": ["inf", "-inf"] }] },
                "expires_at": generator.subschema_for::<u64>(),
            },
        })
    }
}

/// Counts the bytes that are written to it.
struct Counter(usize);

impl io::Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_names_a_type_and_a_place_that_the_type_has() {
        for text in ["list.r7", "zset.r0", "hash.n_wA", "set.s4294967295"] {
            assert_eq!(PageCursor::parse(text).unwrap().to_string(), text);
        }
        for text in ["", "7", "list.", "list.r", "list.s7", "set.r7", "set.s4294967296", "hash.n_", "set.é"]
        {
            assert_eq!(PageCursor::parse(text), None, "{text}");
        }
    }
}
