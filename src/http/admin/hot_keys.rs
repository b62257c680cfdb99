//! `GET /v1/hotkeys`: the keys that are read most on this node.

use axum::{
    extract::{Request, State},
    response::Response,
};
use serde_json::{Map, Value, json};

use crate::http::{
    Shared,
    layers::caller::check_key,
    message::{
        error::Result,
        json::{json_reply, put_text},
        query::Query,
    },
};

/// Maximum number of keys in a reply.
const LISTED_MAX: usize = 50;

pub(crate) async fn list(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    app.node.log().refuse_if_removed()?;
    let (keys, sample) = app.node.hot_keys();
    let may_see = |key: &&crate::node::traffic::HotKey| {
        check_key(request.extensions(), key.namespace, &key.key).is_ok()
    };
    let shown = keys.iter().filter(may_see).take(LISTED_MAX).map(|hot| {
        let mut fields = Map::new();
        put_text(&mut fields, "key", &hot.key);
        fields.insert("db".into(), hot.namespace.into());
        fields.insert("share".into(), rounded(hot.share));
        fields.insert("error".into(), rounded(hot.error));
        fields.insert("copied".into(), (hot.namespace == 0 && app.service.hot_copies.has(&hot.key)).into());
        Value::Object(fields)
    });
    Ok(json_reply(json!({ "sample": sample, "keys": shown.collect::<Vec<_>>() })))
}

fn rounded(share: f64) -> Value {
    ((share * 1e4).round() / 1e4).into()
}
