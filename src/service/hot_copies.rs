//! Keeps the replies to forwarded reads of hot strings for a moment, for reads at the level `ONE`.
//!
//! No other node knows of a copy, so there is no invalidation protocol. A write through this node drops the copies of its key, and
//! those still being fetched. The next fetch has no level, so it sees that write on any member. The client's rights are checked before
//! a request gets here.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header},
};
use bytes::Bytes;
use tokio::{
    sync::{OnceCell, Semaphore},
    time::Instant,
};

use super::{
    call::{Context, Kind, Seq},
    reply::{field, read},
};
use crate::{
    error::Result,
    name::header::{ACCEPTS_STALE, CONSISTENCY, FORWARDED_BY, MIN_SEQ, POSSIBLY_STALE, STALENESS_MS, TTL_MS},
    net::budget::Share,
    sync::Mutex,
};

/// How long a copy is served after it has arrived.
const KEPT_FOR: Duration = Duration::from_millis(100);
/// The maximum memory of all copies, and the maximum length of one.
const BYTES_MAX: usize = 16 << 20;
const LEN_MAX: u32 = 4 << 20;
/// The most forms that are tracked, and how long each is kept after its last read.
const FORMS_MAX: usize = 256;
const FORM_IDLE_MAX: Duration = Duration::from_secs(10);
/// The prefix of the media type of every collection.
const COLLECTION: &str = "application/vnd.emberkeep.";
/// The headers on which a reply depends. The other node may judge an API key differently.
const VARYING: [&str; 3] = ["accept-encoding", "authorization", "x-api-key"];

/// A hot key, with the set that has it in the map of this epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Source {
    pub key: Bytes,
    pub set: u16,
    pub epoch: u64,
}

/// Requests of one form get the same reply.
#[derive(PartialEq, Eq, Hash)]
struct Form {
    source: Source,
    headers: [Vec<Vec<u8>>; VARYING.len()],
}

struct Tracked {
    /// The highest `Emberkeep-Min-Seq` that the set has met. Later fetches ask for it.
    reached: Arc<AtomicU64>,
    fetch: Arc<Fetch>,
    read_at: Instant,
    /// The fetch before this one made a copy.
    was_copied: bool,
}

impl Tracked {
    fn is_copied(&self) -> bool {
        self.fetch.outcome.get().map_or(self.was_copied, |(_, copy)| copy.is_some())
    }
}

/// One fetch, which all requests share until its copy is too old.
#[derive(Default)]
struct Fetch {
    covers: u64,
    /// When the fetch ended, and its copy if the reply could be copied.
    outcome: OnceCell<(Instant, Option<HotCopy>)>,
}

struct HotCopy {
    headers: HeaderMap,
    value: Bytes,
    asked_at: Instant,
}

pub(crate) struct HotCopies {
    forms: Mutex<HashMap<Form, Tracked>>,
    memory: Arc<Semaphore>,
}

impl Default for HotCopies {
    fn default() -> HotCopies {
        HotCopies { forms: Mutex::default(), memory: Arc::new(Semaphore::new(BYTES_MAX)) }
    }
}

/// Whether a request asks for a whole value without a condition, and comes from a client.
pub(super) fn is_plain_read(request: &Request<Body>) -> bool {
    let is_of_value = |uri: &Uri| {
        uri.query().is_none()
            && ["/v1/keys/", "/v1/keys64/"].iter().any(|route| uri.path().starts_with(route))
    };
    let is_special = |name: &header::HeaderName| name.as_str().starts_with("if-") || name == FORWARDED_BY;
    request.method() == Method::GET && is_of_value(request.uri()) && !request.headers().keys().any(is_special)
}

impl HotCopies {
    /// Whether this key was served from a copy lately.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        let is_copied = |tracked: &Tracked| tracked.read_at.elapsed() < FORM_IDLE_MAX && tracked.is_copied();
        self.forms.lock().iter().any(|(form, tracked)| form.source.key == key && is_copied(tracked))
    }

    /// Drops the copies of a key, or all, after a write.
    pub(super) fn invalidate(&self, key: Option<&Bytes>) {
        self.forms.lock().retain(|form, _| key.is_some_and(|key| form.source.key != key));
    }

    /// Answers a [plain read](is_plain_read) from a copy, or by `forward`.
    pub(super) async fn read<F: Future<Output = Result<Response<Body>>>>(
        &self,
        cx: Context,
        source: &Source,
        mut request: Request<Body>,
        forward: impl Fn(Request<Body>) -> F,
    ) -> Result<Response<Body>> {
        request.headers_mut().remove(CONSISTENCY);
        // The level `ONE` needs no primary.
        request.headers_mut().insert(ACCEPTS_STALE, HeaderValue::from_static("1"));
        // The key may have moved to that set.
        if cx.min_seq.and_then(|seq| seq.set).is_some_and(|set| set != source.set) {
            return forward(request).await;
        }
        let Some((fetch, reached)) = self.current_fetch(source, request.headers()) else {
            return forward(request).await;
        };
        let needed = cx.min_seq.map_or(0, |seq| seq.lsn);
        if needed > fetch.covers {
            let reply = forward(request).await?;
            reached.fetch_max(if reply.status() == StatusCode::OK { needed } else { 0 }, Relaxed);
            return Ok(reply);
        }
        let (parts, mut own) = (request.into_parts().0, None);
        let (_, copy) = fetch
            .outcome
            .get_or_init(|| async {
                let mut parts = parts.clone();
                let covered = Seq { lsn: fetch.covers, set: Some(source.set) }.to_string();
                parts.headers.insert(MIN_SEQ, covered.parse().expect("digits are a valid header"));

                let (reply, copy) = match self.fetch(forward(Request::from_parts(parts, Body::empty()))).await
                {
                    Ok((reply, copy)) => (Ok(reply), copy),
                    Err(error) => (Err(error), None),
                };
                own = Some(reply);
                (Instant::now(), copy)
            })
            .await;
        match own.or_else(|| copy.as_ref()?.reply().map(Ok)) {
            Some(reply) => reply,
            None => forward(Request::from_parts(parts, Body::empty())).await,
        }
    }

    fn current_fetch(&self, source: &Source, request: &HeaderMap) -> Option<(Arc<Fetch>, Arc<AtomicU64>)> {
        let headers =
            VARYING.map(|name| request.get_all(name).iter().map(|value| value.as_bytes().to_vec()).collect());
        let (form, mut forms, now) =
            (Form { source: source.clone(), headers }, self.forms.lock(), Instant::now());
        let is_over =
            |tracked: &Tracked| tracked.fetch.outcome.get().is_some_and(|(at, _)| now - *at >= KEPT_FOR);
        if forms.get(&form).is_none_or(is_over) {
            let idle_max = if forms.len() < FORMS_MAX && self.memory.available_permits() > LEN_MAX as usize {
                FORM_IDLE_MAX
            } else {
                KEPT_FOR
            };
            forms.retain(|_, tracked| now - tracked.read_at < idle_max);
            if forms.len() == FORMS_MAX && !forms.contains_key(&form) {
                return None;
            }
        }
        let tracked = forms.entry(form).or_insert_with(|| Tracked {
            reached: Arc::default(),
            fetch: Arc::default(),
            read_at: now,
            was_copied: false,
        });
        let covers = tracked.reached.load(Relaxed);
        // Also replaces an unfinished fetch that covers too little. If every reader needs more, none would ever start it.
        if is_over(tracked) || !tracked.fetch.outcome.initialized() && tracked.fetch.covers < covers {
            tracked.was_copied = tracked.is_copied();
            tracked.fetch = Arc::new(Fetch { covers, ..Fetch::default() });
        }
        tracked.read_at = now;
        Some((tracked.fetch.clone(), tracked.reached.clone()))
    }

    async fn fetch(
        &self,
        reply: impl Future<Output = Result<Response<Body>>>,
    ) -> Result<(Response<Body>, Option<HotCopy>)> {
        let asked_at = Instant::now();
        let (parts, body) = reply.await?.into_parts();
        // The fields of a hash may expire before its key.
        let media_type: String = field(&parts.headers, header::CONTENT_TYPE.as_str()).unwrap_or_default();
        let is_string = parts.status == StatusCode::OK && !media_type.starts_with(COLLECTION);
        let len =
            field(&parts.headers, header::CONTENT_LENGTH.as_str()).filter(|len| is_string && *len <= LEN_MAX);
        let Some(permit) = len.and_then(|len| self.memory.clone().try_acquire_many_owned(len).ok()) else {
            return Ok((Response::from_parts(parts, body), None));
        };
        let value = Share::from(permit).hold(read(body, LEN_MAX.into(), Kind::Read).await?.to_vec());
        let copy = HotCopy { headers: parts.headers.clone(), value: value.clone(), asked_at };
        Ok((Response::from_parts(parts, value.into()), Some(copy)))
    }
}

impl HotCopy {
    /// A reply from the copy; `None` if its key may have expired.
    fn reply(&self) -> Option<Response<Body>> {
        let (mut headers, age_ms) = (self.headers.clone(), self.asked_at.elapsed().as_millis() as u64 + 1);
        if let Some(ttl_ms) = field::<u64>(&headers, TTL_MS) {
            headers.insert(TTL_MS, ttl_ms.checked_sub(age_ms).filter(|left| *left > 0)?.into());
        }
        headers.insert(STALENESS_MS, (field(&headers, STALENESS_MS).unwrap_or(0) + age_ms).into());
        headers.insert(POSSIBLY_STALE, HeaderValue::from_static("1"));
        let mut reply = Response::new(Body::from(self.value.clone()));
        *reply.headers_mut() = headers;
        Some(reply)
    }
}

#[cfg(test)]
mod tests;
