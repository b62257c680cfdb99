//! A read of a collection: one page as JSON. `?cursor=` and `?limit=` choose it, and `Link` names the next one.
//!
//! Each page has the version of the whole collection as its ETag, so `If-Match` makes pages fit together. Pages are never
//! compressed.

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, StatusCode, Uri, header},
    response::Response,
};

use super::conditional::{self, Precondition};
use crate::{
    error::{Error, Result as NodeResult},
    http::{
        App,
        message::{error::Result, headers, query::Query, reply, representation},
    },
    node::{
        Entry,
        store::page::{Page, PageCursor, Paging},
    },
};

pub(super) const PARAMETERS: [&str; 3] = ["db", "cursor", "limit"];

/// A read of one key, by GET or HEAD.
#[derive(Clone, Copy)]
pub(super) struct Read<'r> {
    pub uri: &'r Uri,
    pub headers: &'r HeaderMap,
    pub paging: &'r Paging,
    pub is_head: bool,
}

pub(super) fn paging_of(query: &Query) -> NodeResult<Paging> {
    Paging::parse(query.text("cursor")?, query.text("limit")?)
}

/// Whether the entry is a collection, or the client takes it for one.
pub(super) fn applies(entry: &Entry, paging: &Paging) -> bool {
    entry.data_type().is_some() || paging.cursor.is_some()
}

/// The reply to a read that this module [`applies`] to.
pub(super) async fn answer(app: &App, read: Read<'_>, entry: &Entry) -> Result<Response> {
    let precondition = conditional::judge_read(read.headers, Some(entry.version()))?;
    if precondition == Precondition::Failed {
        return Err(Error::precondition_failed(Some(entry.version())).into());
    }
    let page = app.node.page(entry, read.paging).await?.expect("a cursor for a string is an error");
    representation::choose(read.headers, None)?;
    let mut response = if precondition == Precondition::NotModified && !page.is_newer_than_version() {
        let mut response = reply(StatusCode::NOT_MODIFIED, Body::empty());
        headers::put_version(response.headers_mut(), entry, None, &app.node);
        response
    } else {
        with_page(app, read, entry, page).await?
    };
    representation::put_vary(response.headers_mut());
    Ok(response)
}

async fn with_page(app: &App, read: Read<'_>, entry: &Entry, page: Page) -> Result<Response> {
    let mut response = reply(StatusCode::OK, Body::empty());
    let map = response.headers_mut();
    headers::put_entry(map, entry, None, &app.node);
    map.extend(page.next.as_ref().and_then(|next| link(read.uri, next)).map(|link| (header::LINK, link)));
    if read.is_head {
        map.insert(header::CONTENT_LENGTH, HeaderValue::from(page.len));
    } else {
        *response.body_mut() = Body::from(app.service.json(page).await?);
    }
    Ok(response)
}

/// A link that repeats the request with the next cursor (RFC 8288). It has no path, which a proxy may have changed.
fn link(uri: &Uri, next: &PageCursor) -> Option<HeaderValue> {
    let pairs = uri.query().unwrap_or_default().split('&');
    let kept = pairs.filter(|pair| !pair.is_empty() && !pair.starts_with("cursor="));
    let kept: String = kept.flat_map(|pair| [pair, "&"]).collect();
    HeaderValue::try_from(format!("<?{kept}cursor={next}>; rel=\"next\"")).ok()
}
