//! `GET /v1/keys`: lists the keys, one page per request.
//!
//! A key that exists from the first page to the last is listed at least once. A key that is added or removed meanwhile may or
//! may not be listed. In a cluster, the pages cover one replica set after the other, so a key that moves between two sets
//! meanwhile can be missing.

use axum::{
    extract::{Request, State},
    response::Response,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    error::{Error, Result as NodeResult},
    glob::{PATTERN_LEN_MAX, literal_prefix},
    http::{
        App, Shared,
        layers::caller::check_key,
        message::{
            error::Result,
            json::{KeyText, json_reply},
            query::Query,
        },
    },
    node::{Cursor, DataType, Entry, store::search::Search},
    service::local::{Effect, Pending},
    text::decode64,
};

/// Default number of keys in a page.
const LIMIT: usize = 100;
const LIMIT_MAX: usize = 1000;
pub(crate) const PARAMETERS: [&str; 9] =
    ["db", "prefix", "prefix64", "key", "match", "type", "largest", "limit", "cursor"];

/// One page.
#[derive(Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(crate) struct Keys<'a> {
    keys: Vec<ListedKey<'a>>,
    cursor: Option<String>,
}

/// A key and its metadata.
#[derive(Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
struct ListedKey<'a> {
    #[serde(flatten)]
    key: KeyText<'a>,
    #[schemars(with = "i32")]
    bytes: usize,
    version: String,
    expires_at: Option<u64>,
    content_type: Option<&'a str>,
    /// The elements of a collection.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "i32")]
    length: Option<usize>,
}

/// Where the next page begins. As text: `SET-RUN-PLACE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Page<'a> {
    /// The replica set; 0 without a cluster.
    pub(crate) set: u16,
    /// The process that returned the cursor: another process has its entries in other places. Empty at the start of a set.
    run: &'a str,
    place: u64,
}

impl<'a> Page<'a> {
    /// # Errors
    /// `InvalidArgument` if the text is not a cursor.
    pub(crate) fn parse(text: &'a str) -> NodeResult<Page<'a>> {
        let parse = || {
            let mut parts = text.split('-');
            let page = Page {
                set: parts.next()?.parse().ok()?,
                run: parts.next()?,
                place: parts.next()?.parse().ok()?,
            };
            parts.next().is_none().then_some(page)
        };
        parse().ok_or_else(|| {
            Error::invalid(format!("the cursor must be that of the previous reply, got={text:?}"))
        })
    }
}

pub(crate) async fn list(State(app): Shared, request: Request) -> Result<Pending<Response>> {
    let query = Query::parse(request.uri().query(), &PARAMETERS)?;
    let search = search_of(&query)?;
    check_key(request.extensions(), search.database, &search.prefix)?;
    if query.bytes("key").is_some() {
        let found = app.node.peek_in(search.prefix()).await?.filter(|entry| search.matches(entry));
        let keys = found.iter().map(|entry| about(&app, entry)).collect();
        let reply = json_reply(Keys { keys, cursor: None });
        return Ok(Pending { reply, effect: Effect::Read, barrier: None });
    }
    let page = query.text("cursor")?.map(Page::parse).transpose()?;
    let run = app.edge.ids.run();
    let cursor = match page {
        Some(page) if !page.run.is_empty() && page.run != run => {
            let what =
                "this cursor comes from another node, or from before a restart: begin again without it";
            return Err(Error::invalid(what).into());
        }
        Some(page) => Cursor(page.place),
        None => Cursor::START,
    };
    let (found, barrier) = app.node.search(search, cursor).await?;
    let own = app.node.topology().placement().map_or(0, |placement| placement.own);
    let next = match found.next {
        Some(Cursor(place)) => Some(format!("{own}-{run}-{place}")),
        None => set_behind(&app, own).map(|set| format!("{set}--0")),
    };
    let entries = Vec::from_iter(found.entries.into_iter().map(|entry| app.node.shown(entry)));
    let reply =
        json_reply(Keys { keys: entries.iter().map(|entry| about(&app, entry)).collect(), cursor: next });
    Ok(Pending { reply, effect: Effect::Read, barrier: Some(barrier) })
}

fn search_of(query: &Query) -> NodeResult<Search> {
    let limit = query.text("limit")?.map_or(Some(LIMIT), |limit| limit.parse().ok());
    let limit = limit.filter(|limit| (1..=LIMIT_MAX).contains(limit));
    if query.bytes("match").is_some_and(|pattern| pattern.len() > PATTERN_LEN_MAX) {
        return Err(Error::invalid(format!("match has at most {PATTERN_LEN_MAX} bytes")));
    }
    let data_type = |name| match DataType::ALL.into_iter().find(|known| known.as_str() == name) {
        None if name != "string" => {
            Err(Error::invalid("type must be string, list, hash, set, zset or stream"))
        }
        known => Ok(known),
    };
    Ok(Search {
        database: query.database()?,
        prefix: prefix_of(query)?,
        pattern: query.bytes("match").map(Vec::from),
        data_type: query.text("type")?.map(data_type).transpose()?,
        largest: query.flag("largest")?,
        limit: limit
            .ok_or_else(|| Error::invalid(format!("limit must be a number from 1 to {LIMIT_MAX}")))?,
    })
}

/// The key prefix of a request. Without `prefix`, that is its `key`, or its pattern up to the first wildcard.
///
/// # Errors
/// `InvalidArgument`.
pub(crate) fn prefix_of(query: &Query) -> NodeResult<Vec<u8>> {
    match (query.bytes("prefix"), query.bytes("prefix64")) {
        (Some(_), Some(_)) => Err(Error::invalid("only one of prefix and prefix64 may be given")),
        (None, None) => {
            Ok(query.bytes("key").or(query.bytes("match").map(literal_prefix)).unwrap_or_default().to_vec())
        }
        _ if query.bytes("key").is_some() => Err(Error::invalid("only one of key and prefix may be given")),
        (None, Some(text)) => {
            decode64(text).ok_or_else(|| Error::invalid("prefix64 must be base64url without padding"))
        }
        (Some(plain), None) => Ok(plain.to_vec()),
    }
}

fn set_behind(app: &App, own: u16) -> Option<u16> {
    app.node.topology().placement()?.map.sets.keys().copied().find(|set| *set > own)
}

fn about<'a>(app: &App, entry: &'a Entry) -> ListedKey<'a> {
    ListedKey {
        key: entry.key().bytes.into(),
        bytes: entry.value_len(),
        version: entry.version().to_string(),
        expires_at: entry.deadline().map(|at| at.0),
        content_type: entry.content_type(),
        length: app.node.length_of(entry),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_names_its_set_its_process_and_its_place() {
        assert_eq!(Page::parse("2-0badcafe-77").unwrap(), Page { set: 2, run: "0badcafe", place: 77 });
        assert_eq!(Page::parse("2--0").unwrap().run, "");
        for wrong in ["", "7", "1-a", "1-a-b", "1-a-2-3", "70000-a-1"] {
            assert!(Page::parse(wrong).is_err(), "{wrong}");
        }
    }
}
