//! Reads the headers of requests and writes those of replies, one function for each.

use std::{
    hash::{BuildHasher, RandomState},
    sync::atomic::{AtomicU64, Ordering},
};

use axum::{
    http::{HeaderMap, HeaderName, HeaderValue, Version, header},
    response::Response,
};

use super::representation::{self, Form};
use crate::{
    error::{Code, Error, Result},
    name,
    node::{Entry, Level, Node, UnixMillis, Written, level_name},
    service::{
        call::{BYTES, Consistency, Seq},
        local::{Effect, Pending},
    },
};

pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("request-id");
pub(crate) const CONSISTENCY: HeaderName = HeaderName::from_static(name::header::CONSISTENCY);
pub(crate) const SEQ: HeaderName = HeaderName::from_static(name::header::SEQ);
pub(crate) const DURABILITY: HeaderName = HeaderName::from_static(name::header::DURABILITY);
const TTL_MS: HeaderName = HeaderName::from_static(name::header::TTL_MS);
pub(crate) const EXPIRES_AT: HeaderName = HeaderName::from_static(name::header::EXPIRES_AT);
pub(crate) const STALENESS_MS: HeaderName = HeaderName::from_static(name::header::STALENESS_MS);
pub(crate) const ACKS: HeaderName = HeaderName::from_static(name::header::ACKS);
pub(crate) const MIN_SEQ: HeaderName = HeaderName::from_static(name::header::MIN_SEQ);
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// Values are untrusted content on our origin: no browser may run or sniff them.
const VALUE_FENCES: [(HeaderName, HeaderValue); 4] = [
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox; default-src 'none'")),
    (RESOURCE_POLICY, HeaderValue::from_static("same-origin")),
    (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
];

/// Ids for requests that bring none: unique within this run, and unlikely to repeat in another.
pub(crate) struct RequestIds {
    /// The prefix of all ids of this run.
    run: String,
    next: AtomicU64,
}

impl RequestIds {
    pub(crate) fn new() -> Self {
        // The standard library's hash keys are random; ids need no more than that.
        let run = RandomState::new().hash_one(0) as u32;
        RequestIds { run: format!("{run:08x}-"), next: AtomicU64::new(1) }
    }

    /// The prefix of the ids, which identifies this run.
    pub(crate) fn run(&self) -> &str {
        self.run.trim_end_matches('-')
    }

    /// The client's id if it is 1 to 128 bytes of visible ASCII, else a new one.
    pub(crate) fn of(&self, request: &HeaderMap) -> HeaderValue {
        if let Some(id) = request.get(REQUEST_ID) {
            let bytes = id.as_bytes();
            if (1..=128).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic) {
                return id.clone();
            }
        }
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let id = [&self.run, itoa::Buffer::new().format(number)].concat();
        HeaderValue::try_from(id).expect("digits are a valid header")
    }
}

/// Marks the reply to a read that may lack an acknowledged write.
pub(crate) fn mark_stale(reply: &mut HeaderMap, is_stale: bool) {
    if is_stale {
        reply.insert(HeaderName::from_static(name::header::POSSIBLY_STALE), HeaderValue::from_static("1"));
    }
}

/// The requested consistency level. A single node satisfies all of them.
pub(crate) fn consistency(request: &HeaderMap) -> Result<Option<Consistency>> {
    let Some(asked) = request.get(CONSISTENCY) else { return Ok(None) };
    let is_asked = |level: &Consistency| asked.as_bytes().eq_ignore_ascii_case(level.as_str().as_bytes());
    Consistency::ALL.into_iter().find(is_asked).map(Some).ok_or_else(|| {
        let asked = String::from_utf8_lossy(asked.as_bytes());
        let what = format!("x-consistency-level must be ONE, QUORUM or ALL, got={asked:?}");
        Error::new(Code::InvalidConsistencyLevel, what)
    })
}

/// Refuses messages that RFC 9112 forbids and hyper accepts. A proxy may parse them differently, which permits request
/// smuggling.
pub(crate) fn check_message(version: Version, request: &HeaderMap) -> Result<()> {
    let malformed = |what: String| Err(Error::new(Code::MalformedRequest, what));
    let hosts = request.get_all(header::HOST).iter().count();
    if hosts > 1 || hosts == 0 && version == Version::HTTP_11 {
        return malformed(format!("a request needs one host header, got={hosts}"));
    }
    let mut codings = request.get_all(header::TRANSFER_ENCODING).iter();
    match (codings.next(), codings.next()) {
        (None, _) => Ok(()),
        (Some(coding), None) if coding.as_bytes().eq_ignore_ascii_case(b"chunked") => Ok(()),
        (Some(coding), _) => {
            malformed(format!("transfer-encoding must be chunked and nothing else, got={coding:?}"))
        }
    }
}

/// The requested durability.
pub(crate) fn durability(request: &HeaderMap) -> Result<Option<Level>> {
    let Some(asked) = single(request, &DURABILITY)? else { return Ok(None) };
    match asked.to_ascii_lowercase().as_str() {
        "memory" => Ok(Some(Level::Memory)),
        "os" => Ok(Some(Level::Os)),
        "disk" => Ok(Some(Level::Disk)),
        _ => Err(Error::invalid(format!("{DURABILITY} must be memory, os or disk, got={asked:?}"))),
    }
}

/// The write that a reply must include, in the form that [`put_written`] returns.
pub(crate) fn min_seq(request: &HeaderMap) -> Result<Option<Seq>> {
    let Some(text) = single(request, &MIN_SEQ)? else { return Ok(None) };
    let seq = Seq::parse(text)
        .ok_or_else(|| Error::invalid(format!("{MIN_SEQ} must be a log sequence number, got={text:?}")));
    seq.map(Some)
}

/// The content type to store; `None` if none was given.
pub(crate) fn content_type(request: &HeaderMap) -> Result<Option<&str>> {
    Ok(single(request, &header::CONTENT_TYPE)?.filter(|text| !text.is_empty()))
}

/// Refuses bodies that are compressed: bytes are stored as they come.
pub(crate) fn refuse_encoded(request: &HeaderMap) -> Result<()> {
    let identity = |v: &HeaderValue| v.is_empty() || v.as_bytes().eq_ignore_ascii_case(b"identity");
    if request.get_all(header::CONTENT_ENCODING).iter().all(identity) {
        return Ok(());
    }
    Err(Error::new(
        Code::UnsupportedEncoding,
        "content-encoding must be identity: values are stored as they are sent",
    ))
}

/// A header that may come once and is text.
pub(crate) fn single<'h>(request: &'h HeaderMap, name: &HeaderName) -> Result<Option<&'h str>> {
    let mut values = request.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Error::invalid(format!("header given more than once, name={name}")));
    }
    value.to_str().map(Some).map_err(|_| Error::invalid(format!("header is not visible ASCII, name={name}")))
}

/// Whether the client accepts this media type explicitly.
pub(crate) fn accepts(request: &HeaderMap, media_type: &str) -> bool {
    request
        .get_all(header::ACCEPT)
        .iter()
        .filter_map(|accept| accept.to_str().ok())
        .flat_map(|accept| accept.split(','))
        .any(|part| part.split(';').next().is_some_and(|media| media.trim().eq_ignore_ascii_case(media_type)))
}

/// Adds the LSN and the durability of a write to its reply, which then waits for that durability.
pub(crate) fn put_written(mut reply: Response, written: &Written, node: &Node) -> Pending<Response> {
    let map = reply.headers_mut();
    let seq = match Seq::of(node, written.seq) {
        Seq { lsn, set: None } => HeaderValue::from(lsn),
        seq => HeaderValue::try_from(seq.to_string()).expect("digits are valid"),
    };
    map.insert(SEQ, seq);
    map.insert(DURABILITY, HeaderValue::from_static(level_name(written.level)));
    put_deadline(map, written.deadline, node);
    Pending { reply, effect: Effect::Wrote, barrier: Some(written.barrier) }
}

/// Adds the headers of a reply with the bytes of a value.
pub(crate) fn put_entry(map: &mut HeaderMap, entry: &Entry, form: Form, node: &Node) {
    let stored = entry.content_type().and_then(|text| HeaderValue::from_str(text).ok());
    let content_type = stored.unwrap_or(HeaderValue::from_static(BYTES));
    map.insert(header::CONTENT_TYPE, content_type);
    put_version(map, entry, form, node);
}

/// Adds the headers of a reply about an entry without its bytes (304, JSON).
pub(crate) fn put_version(map: &mut HeaderMap, entry: &Entry, form: Form, node: &Node) {
    map.insert(header::ETAG, representation::etag(entry.version(), form));
    put_deadline(map, entry.deadline(), node);
    for (name, value) in VALUE_FENCES {
        map.insert(name, value);
    }
}

fn put_deadline(map: &mut HeaderMap, deadline: Option<UnixMillis>, node: &Node) {
    if let Some(at) = deadline {
        let now = node.storage().now();
        map.insert(EXPIRES_AT, HeaderValue::from(at.0));
        map.insert(TTL_MS, HeaderValue::from(at.0.saturating_sub(now.0)));
    }
}
