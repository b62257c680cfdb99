//! `GET /v1/hotkeys`: the keys that are read most on this node.

use axum::{
    extract::{Request, State},
    response::Response,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::http::{
    Shared,
    layers::caller::check_key,
    message::{
        error::Result,
        json::{KeyText, json_reply},
        query::Query,
    },
};

/// Maximum number of keys in a reply.
const LISTED_MAX: usize = 50;

/// The most frequently read keys.
#[derive(Serialize, JsonSchema)]
pub(crate) struct HotKeys<'a> {
    sample: u64,
    keys: Vec<HotKey<'a>>,
}

/// A key and its share of the sampled reads.
#[derive(Serialize, JsonSchema)]
struct HotKey<'a> {
    #[serde(flatten)]
    key: KeyText<'a>,
    db: u16,
    share: f64,
    error: f64,
    copied: bool,
}

pub(crate) async fn list(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    app.node.log().refuse_if_removed()?;
    let (keys, sample) = app.node.hot_keys();
    let may_see = |key: &&crate::node::traffic::HotKey| {
        check_key(request.extensions(), key.namespace, &key.key).is_ok()
    };
    let shown = keys.iter().filter(may_see).take(LISTED_MAX).map(|hot| HotKey {
        key: KeyText::from(&hot.key[..]),
        db: hot.namespace,
        share: rounded(hot.share),
        error: rounded(hot.error),
        copied: hot.namespace == 0 && app.service.hot_copies.has(&hot.key),
    });
    Ok(json_reply(HotKeys { sample, keys: shown.collect() }))
}

fn rounded(share: f64) -> f64 {
    (share * 1e4).round() / 1e4
}
