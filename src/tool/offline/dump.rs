//! `wal dump`: one line per frame. Values are private data, so they are printed only on request, and then
//! uncompressed. Their length is that in the log, with codec and raw length if they are compressed. A collection shows its type
//! and the number of its elements, and an edit its steps.

use std::{borrow::Cow, ops::ControlFlow};

use emberkeep_storage::{
    Key, Lsn, UnixMillis,
    internal::{
        Reason, compress,
        offline::{
            Encoding, Op, Payload,
            content::Content,
            walk::{Seen, walk},
        },
    },
};
use serde_json::{Map, Value, json};

use super::{Tool, log::kind_name, say_in_use, text, typed, unwritten};
use crate::{
    date,
    error::{Error, Result},
};

/// Number of keys of one frame that the text shows. It only counts the others; JSON has them all.
const KEYS_SHOWN: usize = 3;

/// Which frames, and how much of them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    /// From this LSN on.
    pub from: Option<u64>,
    /// Up to this LSN.
    pub to: Option<u64>,
    /// Only frames that change this key, flushes included.
    pub key: Option<Vec<u8>>,
    /// The values too.
    pub values: bool,
}

/// What a frame does to one key.
struct Change<'a> {
    what: &'static str,
    key: Key<'a>,
    deadline: Option<UnixMillis>,
    value: Option<Stored<'a>>,
    /// What the value is, unless it is a whole string.
    content: Option<Content<'a>>,
}

/// A value as it is in the log.
#[derive(Clone, Copy)]
struct Stored<'a> {
    bytes: &'a [u8],
    encoding: Option<Encoding>,
}

impl<'a> Stored<'a> {
    /// By name, or by number if a newer release wrote it.
    fn codec(encoding: Encoding) -> String {
        let known = compress::codec_of(encoding).map(|codec| codec.as_str().to_owned());
        known.unwrap_or_else(|| encoding.codec.to_string())
    }

    /// The value, uncompressed.
    fn value(&self) -> Result<Cow<'a, [u8]>> {
        match self.encoding {
            None => Ok(Cow::Borrowed(self.bytes)),
            Some(encoding) => {
                compress::inflate(self.bytes, encoding).map(Cow::Owned).map_err(Error::from_engine)
            }
        }
    }
}

impl Tool<'_> {
    /// `wal dump`.
    ///
    /// # Errors
    /// As [`Tool::wal_ls`].
    pub(crate) fn wal_dump(&mut self, selection: &Selection) -> Result<u8> {
        let directory = self.directory()?;
        say_in_use(&directory);
        let (json, out) = (self.json, &mut *self.out);
        let mut outcome = Ok(());
        let mut one = |seen: &Seen<'_>| {
            if selection.to.is_some_and(|to| seen.frame.header.lsn > to) {
                return ControlFlow::Break(());
            }
            let changes = changes(seen.payload);
            if !selection.takes(seen, &changes) {
                return ControlFlow::Continue(());
            }
            let line = if json {
                as_json(seen, &changes, selection.values).to_string()
            } else {
                as_text(seen, &changes, selection.values)
            };
            outcome = writeln!(out, "{line}");
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let reads = walk(&directory, &mut one, &|_, _| {}).map_err(Error::from_engine)?;
        outcome.map_err(unwritten)?;
        self.code_after(&reads)
    }
}

impl Selection {
    fn takes(&self, seen: &Seen<'_>, changes: &[Change<'_>]) -> bool {
        let early = self.from.is_some_and(|from| seen.frame.header.lsn < from);
        let of_the_key = |key: &Vec<u8>| match seen.payload {
            _ if seen.payload.flushes().any(|namespace| namespace.is_none_or(|n| n == 0)) => true,
            Payload::EvictBefore(_) => true,
            _ => changes.iter().any(|c| c.key.namespace == 0 && c.key.bytes == key.as_slice()),
        };
        !early && self.key.as_ref().is_none_or(of_the_key)
    }
}

fn changes<'a>(payload: &Payload<'a>) -> Vec<Change<'a>> {
    match *payload {
        Payload::Op(op) => vec![change(op)],
        Payload::Txn(ops) | Payload::Move(ops) => ops.iter().map(change).collect(),
        Payload::Remove(reason, entries) => {
            let what = match reason {
                Reason::Expired => "expired",
                Reason::Evicted(_) => "evicted",
                Reason::Elsewhere => "moved",
            };
            entries
                .iter()
                .map(|(key, _)| Change { what, key, deadline: None, value: None, content: None })
                .collect()
        }
        Payload::EvictBefore(_)
        | Payload::Flush(_)
        | Payload::RunStart(_)
        | Payload::Config(_)
        | Payload::Mark(_) => Vec::new(),
    }
}

fn change(op: Op<'_>) -> Change<'_> {
    match op {
        Op::Put(put) => {
            let value = Stored { bytes: put.value, encoding: put.encoding };
            let content = Content::of(&put);
            let what = if let Some(Content::Edit { .. }) = content { "edit" } else { "put" };
            Change { what, key: put.key, deadline: put.deadline, value: Some(value), content }
        }
        Op::Delete(key) => Change { what: "delete", key, deadline: None, value: None, content: None },
        Op::Touch { key, deadline } => Change { what: "touch", key, deadline, value: None, content: None },
    }
}

/// LSN, time, kind, bytes on disk, and content. A Mark has no LSN of its own.
fn as_text(seen: &Seen<'_>, changes: &[Change<'_>], values: bool) -> String {
    let header = seen.frame.header;
    let lsn = if header.kind.is_replicated() { header.lsn.to_string() } else { "-".to_owned() };
    let (kind, bytes) = (kind_name(header.kind), seen.frame.disk_len());
    let mut line =
        format!("{lsn:>12}  {}  {kind:<10}  {bytes:>8}  {}", date::time(header.ts), about(seen.payload));
    let shown: Vec<String> = changes.iter().take(KEYS_SHOWN).map(|c| change_text(c, values)).collect();
    line += &shown.join(", ");
    if changes.len() > KEYS_SHOWN {
        line += &format!(", and {} more", changes.len() - KEYS_SHOWN);
    }
    line.trim_end().to_owned()
}

/// The content of a frame that changes no single key.
fn about(payload: &Payload<'_>) -> String {
    match payload {
        Payload::EvictBefore(Lsn::ZERO) => "no change, a new snapshot needed an LSN".to_owned(),
        Payload::EvictBefore(lsn) => format!("evicted all that was written before lsn={lsn}"),
        Payload::Flush(None) => "everything".to_owned(),
        Payload::Flush(Some(namespace)) => format!("namespace={namespace}"),
        Payload::RunStart(start) => format!("previous_lsn={}", start.prev_lsn),
        // It has the hashes of API keys, which must not be printed.
        Payload::Config(bytes) => format!("config_bytes={}", bytes.len()),
        Payload::Mark(mark) => format!("durable={}", mark.durable),
        Payload::Remove(Reason::Expired, _) => "expired ".to_owned(),
        Payload::Remove(Reason::Evicted(_), _) => "evicted ".to_owned(),
        Payload::Remove(Reason::Elsewhere, _) => "moved ".to_owned(),
        Payload::Txn(ops) => ops
            .flushes()
            .map(|namespace| ["flush ", &about(&Payload::Flush(namespace)), "; "].concat())
            .collect(),
        Payload::Op(_) | Payload::Move(_) => String::new(),
    }
}

fn change_text(change: &Change<'_>, values: bool) -> String {
    let mut out = text::shown_key(change.key.namespace, change.key.bytes);
    if let Some(value) = change.value {
        out += &format!(" value_bytes={}", value.bytes.len());
        if let Some(encoding) = value.encoding {
            out += &format!(" codec={} raw_bytes={}", Stored::codec(encoding), encoding.raw_len);
        }
    }
    if let Some(deadline) = change.deadline {
        out += &format!(" deadline={}", date::time(deadline));
    }
    if let Some(content) = &change.content {
        out += &typed::as_text(content, values);
    } else if let Some(value) = change.value.filter(|_| values) {
        out += &match value.value() {
            Ok(value) => format!(" value={}", text::format_bytes(&value)),
            Err(e) => format!(" problem={:?}", e.detail()),
        };
    }
    out
}

fn as_json(seen: &Seen<'_>, changes: &[Change<'_>], values: bool) -> Value {
    let header = seen.frame.header;
    let mut line = json!({
        "lsn": header.kind.is_replicated().then_some(header.lsn), "time_ms": header.ts.0,
        "kind": kind_name(header.kind), "bytes": seen.frame.disk_len(), "term": Lsn(header.lsn).term(),
        "segment": seen.segment, "offset": seen.offset,
    });
    let object = line.as_object_mut().expect("made as an object");
    match seen.payload {
        Payload::EvictBefore(lsn) => {
            object.insert("evicted_before_lsn".into(), json!(lsn.0));
        }
        Payload::Flush(namespace) => {
            object.insert("namespace".into(), json!(namespace));
        }
        Payload::RunStart(start) => {
            object.insert("previous_lsn".into(), json!(start.prev_lsn));
        }
        Payload::Config(bytes) => {
            object.insert("config_bytes".into(), json!(bytes.len()));
        }
        Payload::Mark(mark) => {
            let durable = json!({"segment": mark.durable.segment, "offset": mark.durable.offset});
            object.insert("durable".into(), durable);
        }
        Payload::Op(_) | Payload::Txn(_) | Payload::Move(_) | Payload::Remove(..) => {
            let changes: Vec<Value> = changes.iter().map(|c| change_json(c, values)).collect();
            object.insert("changes".into(), changes.into());
            let flushed = Vec::from_iter(seen.payload.flushes());
            if !flushed.is_empty() {
                object.insert("flushed_namespaces".into(), json!(flushed));
            }
        }
    }
    line
}

fn change_json(change: &Change<'_>, values: bool) -> Value {
    let mut object = Map::new();
    object.insert("change".into(), change.what.into());
    if change.key.namespace != 0 {
        object.insert("namespace".into(), change.key.namespace.into());
    }
    text::put_bytes(&mut object, "key", change.key.bytes);
    if let Some(value) = change.value {
        object.insert("value_bytes".into(), value.bytes.len().into());
        if let Some(encoding) = value.encoding {
            object.insert("codec".into(), Stored::codec(encoding).into());
            object.insert("raw_bytes".into(), encoding.raw_len.into());
        }
    }
    if let Some(deadline) = change.deadline {
        object.insert("deadline_ms".into(), deadline.0.into());
    }
    if let Some(content) = &change.content {
        object.extend(typed::as_json(content, values));
    } else if let Some(value) = change.value.filter(|_| values) {
        match value.value() {
            Ok(value) => text::put_bytes(&mut object, "value", &value),
            Err(e) => drop(object.insert("problem".into(), e.detail().into())),
        }
    }
    object.into()
}
