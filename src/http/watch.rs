//! `GET /v1/watch`: changes of entries as they happen, as server-sent events (WHATWG HTML, section 9.2).
//!
//! The id of an event is the log position after its change. A client that reconnects sends the last id that it has received, to
//! this node or another one with the same data, and misses nothing. Only durable changes are sent, and in a replica set only
//! those that a majority has. The log is the buffer for a slow client.

use std::{collections::VecDeque, convert::Infallible, fmt::Write, sync::Arc, time::Duration};

use axum::{
    body::{Body, Bytes},
    extract::{Request, State},
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use futures_util::stream::unfold;
use serde_json::{Map, Value, json};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

use super::{
    App, Shared, caller::check_key, compat::put_text, error::Result, headers, listing::prefix_of,
    query::Query, values::reply,
};
use crate::net::budget::Share;
use crate::node::{
    Fsync, Reason,
    access::Pass,
    changes::{Change, ChangePlace, Changes, Watched, What},
    error::{Code, Error, Result as NodeResult},
};

pub(super) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
pub(super) const PARAMETERS: [&str; 6] = ["prefix", "prefix64", "since", "events", "values", "set"];
const KINDS: [&str; 6] = ["put", "touch", "delete", "expire", "evict", "flush"];
/// Interval of the checks for a revoked key and for a shutdown.
const TICK: Duration = Duration::from_secs(1);
/// Maximum time between two messages, so that a client notices a broken connection.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// Approximate length of a piece of the stream, in bytes.
const PIECE_LEN: usize = 64 << 10;
/// Maximum number of watching clients.
pub(super) const WATCHES_MAX: usize = 256;

pub(super) async fn watch(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &PARAMETERS)?;
    let prefix = prefix_of(&query)?;
    check_key(request.extensions(), &prefix)?;
    let values = query.flag("values")?;
    let kinds = kinds_of(query.text("events")?)?;
    let since = match query.text("since")? {
        Some(since) => Some(since),
        None => headers::single(request.headers(), &LAST_EVENT_ID)?,
    };
    // In `Emberkeep-Seq` the replica set follows after a dot.
    let since = since.map(|since| since.split_once('.').map_or(since, |(seq, _)| seq).parse());
    let since = since.transpose().map_err(Error::from_engine)?;
    let place = app.watches.clone().try_acquire_owned().map_err(|_| {
        Error::new(
            Code::Overloaded,
            format!("this node has reached its limit of {WATCHES_MAX} watching clients: use another node"),
        )
    })?;
    let changes = app.node.changes(Watched { prefix, database: 0, values }, since).await?;
    let feed = Feed {
        app,
        changes,
        kinds,
        of_all_sets: query.bytes("set").is_none(),
        pass: request.extensions().get::<Pass>().cloned(),
        pending: VecDeque::new(),
        share: Share::default(),
        sent: None,
        heard_at: Instant::now(),
        has_ended: false,
        _place: place,
    };
    let pieces = unfold(feed, |mut feed| async {
        let piece = feed.next().await?;
        Some((Ok::<_, Infallible>(Bytes::from(piece)), feed))
    });
    let mut response = reply(StatusCode::OK, Body::from_stream(pieces));
    let map = response.headers_mut();
    map.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    map.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

fn kinds_of(text: Option<&str>) -> NodeResult<Vec<&'static str>> {
    let Some(text) = text else { return Ok(KINDS.to_vec()) };
    let known = |name: &str| KINDS.into_iter().find(|kind| *kind == name);
    let wrong = |name| Error::invalid(format!("events are {}, got={name:?}", KINDS.join(",")));
    text.split(',').map(|name| known(name).ok_or_else(|| wrong(name))).collect()
}

/// The event stream of one client.
struct Feed {
    app: Arc<App>,
    changes: Changes,
    kinds: Vec<&'static str>,
    /// The client has not named a replica set, because there was only one.
    of_all_sets: bool,
    /// Proof of the client's API key, which may be revoked while the client watches.
    pass: Option<Pass>,
    pending: VecDeque<Change>,
    /// Of the memory for requests.
    share: Share,
    /// The last id that was sent.
    sent: Option<ChangePlace>,
    heard_at: Instant,
    has_ended: bool,
    _place: OwnedSemaphorePermit,
}

impl Feed {
    /// The next piece of the stream; `None` at its end.
    async fn next(&mut self) -> Option<String> {
        if self.has_ended {
            return None;
        }
        let piece = match self.piece().await {
            Ok(piece) => piece,
            Err(error) => {
                self.has_ended = true;
                let end = json!({ "code": error.code().as_str(), "detail": error.detail() });
                format!("event: end\ndata: {end}\n\n")
            }
        };
        self.heard_at = Instant::now();
        Some(piece)
    }

    async fn piece(&mut self) -> NodeResult<String> {
        let mut piece = String::new();
        if self.sent.is_none() {
            // A client that is disconnected before the first change can resume from this place.
            piece.push_str("retry: 1000\n");
            self.put_place(&mut piece);
            return Ok(piece);
        }
        loop {
            while let Some(change) = self.pending.pop_front() {
                self.put_change(&change, &mut piece).await?;
                if piece.len() >= PIECE_LEN {
                    return Ok(piece);
                }
            }
            if !piece.is_empty() {
                return Ok(piece);
            }
            if self.heard_at.elapsed() >= HEARTBEAT {
                self.put_place(&mut piece);
                return Ok(piece);
            }
            self.check()?;
            let changes = self.changes.next(TICK).await?;
            self.take(changes);
        }
    }

    /// Keeps changes until the client takes them. Their values count as large requests do, and are left out if there is no room.
    fn take(&mut self, mut changes: Vec<Change>) {
        let value_len = |change: &Change| match &change.what {
            What::Put(written) if written.entry.is_some() => written.value_len as u64,
            _ => 0,
        };
        // Once as stored, and at worst six times as long in JSON.
        let bytes = 7 * changes.iter().map(value_len).sum::<u64>();
        self.share = Share::default();
        if !self.app.bodies.0.extend(&mut self.share, bytes) {
            for change in &mut changes {
                if let What::Put(written) = &mut change.what {
                    written.entry = None;
                }
            }
        }
        self.pending.extend(changes);
    }

    /// # Errors
    /// `ShuttingDown`; `Behind` on a member that is not ready; `Unauthenticated` if the client's key was revoked.
    fn check(&self) -> NodeResult<()> {
        let node = &self.app.node;
        if node.settings().fsync == Fsync::Never {
            // Otherwise nothing would be durable before a log file is full.
            node.request(node.barrier_now());
        }
        if node.is_closing() {
            return Err(Error::new(
                Code::ShuttingDown,
                "this server is shutting down: continue on another node",
            ));
        }
        // Otherwise the client could not tell a node that hears of no change from a quiet cache.
        if let Some(why) = &node.set_view().unready {
            return Err(Error::new(Code::Behind, format!("{why}; continue on another node, or later")));
        }
        let sets = node.placement().map_or(0, |placement| placement.map.sets.len());
        if self.of_all_sets && sets > 1 {
            let what = "another replica set has joined, and reports its changes itself: watch each set with &set=NUMBER";
            return Err(Error::new(Code::Misdirected, what));
        }
        if self.pass.as_ref().is_some_and(|pass| node.renewed(pass).is_none()) {
            return Err(Error::new(Code::Unauthenticated, "the API key of this client was revoked"));
        }
        Ok(())
    }

    /// Advances the client's place even without a change that it wants: the log after an old place may be pruned.
    fn put_place(&mut self, piece: &mut String) {
        self.sent = self.changes.place().or(self.sent);
        match self.sent {
            Some(place) => write!(piece, "id: {place}\n\n"),
            None => write!(piece, ":\n\n"),
        }
        .expect("strings do not fail");
    }

    async fn put_change(&mut self, change: &Change, piece: &mut String) -> NodeResult<()> {
        let mut fields = Map::new();
        let kind = match &change.what {
            What::Put(written) => {
                put_text(&mut fields, "key", &written.key);
                fields.insert("version".into(), written.version.to_string().into());
                fields.insert("bytes".into(), written.value_len.into());
                fields.insert("expires_at".into(), written.deadline.map(|at| at.0).into());
                fields.insert("content_type".into(), written.content_type.as_deref().into());
                if let Some(entry) = &written.entry {
                    put_text(&mut fields, "value", &self.app.node.value(entry).await?);
                }
                "put"
            }
            What::Touch(key, deadline) => {
                put_text(&mut fields, "key", key);
                fields.insert("expires_at".into(), deadline.map(|at| at.0).into());
                "touch"
            }
            What::Delete(key) => {
                put_text(&mut fields, "key", key);
                "delete"
            }
            What::Remove(key, reason) => {
                put_text(&mut fields, "key", key);
                if *reason == Reason::Expired { "expire" } else { "evict" }
            }
            What::EvictBefore(lsn) => {
                fields.insert("written_before".into(), lsn.to_string().into());
                "evict"
            }
            What::Flush => "flush",
        };
        if !self.kinds.contains(&kind) {
            return Ok(());
        }
        fields.insert("at".into(), change.at.0.into());
        let (place, data) = (change.place, Value::Object(fields));
        self.sent = Some(place);
        write!(piece, "id: {place}\nevent: {kind}\ndata: {data}\n\n").expect("strings do not fail");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_that_does_not_exist_is_named() {
        assert_eq!(kinds_of(Some("put,evict")).unwrap(), ["put", "evict"]);
        assert_eq!(kinds_of(None).unwrap(), KINDS);
        assert!(kinds_of(Some("put,set")).unwrap_err().detail().contains("\"set\""));
    }
}
