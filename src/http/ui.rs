//! `/ui`: the dashboard, a page for operators.
//!
//! Its files are part of the binary. The page uses the HTTP API with the rights of the key that its user enters. The headers
//! forbid it to load or send anything elsewhere, and to run text that came from the cache.

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    response::Response,
};

use super::message::{
    error::{self, Result},
    query::Query,
    reply,
};

const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! files {
    ($($name:literal $media_type:expr;)*) => {
        /// Name below `/ui/`, media type, text.
        const FILES: &[(&str, &str, &str)] = &[$(($name, $media_type, include_str!(concat!("ui/", $name)))),*];
    };
}

files! {
    "index.html" HTML;
    "style.css" CSS;
    "icon.svg" "image/svg+xml";
    "main.js" SCRIPT;
    "api.js" SCRIPT;
    "page.js" SCRIPT;
    "units.js" SCRIPT;
    "verdict.js" SCRIPT;
    "safety.js" SCRIPT;
    "nodes.js" SCRIPT;
    "totals.js" SCRIPT;
    "charts.js" SCRIPT;
    "load.js" SCRIPT;
    "sizing.js" SCRIPT;
    "dialog.js" SCRIPT;
    "keys.js" SCRIPT;
    "search.js" SCRIPT;
    "value.js" SCRIPT;
}

/// The page, and its files.
pub(super) async fn get(request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let found = file(request.uri().path());
    found.ok_or_else(|| error::no_route(request.uri()))
}

/// The reply to a path; `None` if the dashboard has no such file. Needs no data, so it can also be sent while they are loaded.
pub(super) fn file(path: &str) -> Option<Response> {
    let name = match path.strip_prefix("/ui")? {
        "" => "index.html",
        // The addresses in the page are relative to `/ui`.
        "/" => return Some(redirect("../ui")),
        name => name.strip_prefix('/')?,
    };
    let (_, media_type, text) = FILES.iter().find(|(known, ..)| *known == name)?;
    let mut response = reply(StatusCode::OK, Body::from(*text));
    let map = response.headers_mut();
    map.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    map.insert(header::CONTENT_SECURITY_POLICY, POLICY);
    map.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    map.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    // All files are of one build.
    map.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Some(response)
}

/// Sends a browser to an address relative to its own, so that a proxy may add a path.
pub(super) fn redirect(to: &'static str) -> Response {
    let mut response = reply(StatusCode::SEE_OTHER, Body::empty());
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static(to));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of all files, compressed.
    const SIZE_MAX: usize = 50_000;

    #[test]
    fn the_dashboard_stays_small() {
        let sizes =
            FILES.iter().map(|(name, _, text)| (*name, zstd::encode_all(text.as_bytes(), 0).unwrap().len()));
        let sizes: Vec<_> = sizes.collect();
        let all: usize = sizes.iter().map(|(_, size)| size).sum();
        assert!(all <= SIZE_MAX, "{all} bytes: {sizes:?}");
    }

    #[test]
    fn each_file_that_the_page_names_is_served() {
        let mut found = 0;
        for (name, _, text) in FILES {
            // `ui/main.js` in the page, `./api.js` in a module.
            let named = text
                .split(['"', '\''])
                .filter_map(|part| part.strip_prefix("ui/").or(part.strip_prefix("./")));
            for other in named {
                found += 1;
                assert!(file(&format!("/ui/{other}")).is_some(), "{name} names {other}");
            }
        }
        assert!(found > FILES.len(), "the search finds them");
        assert!(file("/ui").is_some() && file("/ui/none.js").is_none() && file("/ui2").is_none());
        assert_eq!(file("/ui/").unwrap().headers()[header::LOCATION], "../ui");
    }
}
