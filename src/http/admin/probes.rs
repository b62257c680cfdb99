//! `/livez` and `/readyz`: whether to restart this process, and whether to send clients to it.
//!
//! Both also answer while the data is loaded: the process is then alive, but not ready. `/livez` succeeds even if the log has
//! stopped or the disk is full: the process exits by itself if a restart helps.

use std::fmt::Write;

use axum::{
    extract::{Request, State},
    http::{self, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};

use crate::{
    error::Error,
    http::{
        Shared,
        message::{
            error::{Failure, Result},
            query::Query,
            text,
        },
        peer::links,
    },
    node::Greeting,
    node::authority::News,
    sync::Mutex,
};

/// Seconds until the client may ask again.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("1");

/// Always succeeds: any reply proves that the process is alive.
pub(crate) async fn livez(request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    Ok(text("ok\n"))
}

pub(crate) async fn readyz(State(app): Shared, request: Request) -> Result<Response> {
    let is_verbose = Query::parse(request.uri().query(), &["verbose"])?.bytes("verbose").is_some();
    let readiness = app.node.monitor().readiness();
    let mut response = match (readiness.refusal, is_verbose) {
        (None, false) => text("ok\n"),
        (_, true) => {
            lines(readiness.checks.iter().map(|(name, passes, text)| (*name, *passes, text.as_str())))
        }
        (Some(code), false) => {
            let why = readiness.checks.iter().find(|(_, passes, _)| !passes);
            let why = why.map_or("", |(_, _, text)| text.as_str());
            Failure(Error::new(code, format!("this node is not ready: {why}"))).into_response()
        }
    };
    if readiness.refusal.is_some() {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        response.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER);
    }
    Ok(response)
}

/// A line for each check: whether it passes, its name, and a sentence. Line breaks in a sentence become spaces.
fn lines<'a>(checks: impl Iterator<Item = (&'a str, bool, &'a str)>) -> Response {
    let mut out = String::new();
    for (name, passes, text) in checks {
        let sign = if passes { '+' } else { '-' };
        let text = text.replace(['\r', '\n'], " ");
        writeln!(out, "[{sign}]{name} {text}").expect("writing to a string does not fail");
    }
    text(out)
}

/// Replies while the server loads its data.
#[derive(Debug, Default)]
pub struct Loading {
    progress: Mutex<String>,
    /// For nodes that want to form a replica set with this one.
    pub greeting: Greeting,
    /// The highest incarnation of this node's set, as stored or as heard since. `None` until the startup has read it.
    pub(crate) news: Mutex<Option<News>>,
}

impl Loading {
    /// Sets the progress, such as `log, 412 MiB of 998 MiB`.
    pub fn set(&self, progress: String) {
        *self.progress.lock() = progress;
    }

    /// The progress of loading the data.
    pub(crate) fn progress(&self) -> String {
        let progress = self.progress.lock();
        if progress.is_empty() { "starting to read the data".to_owned() } else { progress.clone() }
    }

    /// Keeps the news of a higher incarnation, until the node can store it.
    pub(crate) fn hear(&self, news: News) {
        let mut known = self.news.lock();
        if known.as_ref().is_some_and(|own| own.is_outdated_by(&news)) {
            *known = Some(news);
        }
    }

    /// The reply to a probe or a greeting while the data is loaded; `None` for any other request.
    pub(crate) fn answer<B>(&self, request: &http::Request<B>) -> Option<Response> {
        let mut response = match (request.uri().path(), request.uri().query()) {
            ("/livez", None) => text("ok\n"),
            ("/v1/set/hello", _) => {
                links::greet(&self.greeting, "this node is still starting").into_response()
            }
            ("/readyz", Some(query)) if Query::parse(Some(query), &["verbose"]).is_ok() => {
                let mut response = lines([("loading", false, &*self.progress())].into_iter());
                *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                response.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER);
                response
            }
            _ => return None,
        };
        // Another server answers the next request.
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        Some(response)
    }
}
