//! `GET /v1/explain/{key}`: why a key is gone.

use axum::{
    extract::{Request, State},
    response::Response,
};
use serde_json::{Map, Value};

use super::values::Named;
use crate::{
    http::{
        Shared,
        message::{
            error::Result,
            json::{json_reply, put_text},
        },
    },
    node::{Explained, State as Fate, limit_name},
};

pub(crate) async fn explain(State(app): Shared, request: Request) -> Result<Response> {
    let (_, named) = Named::of(&request, &["db"])?;
    let Explained { state, text, last, since } = app.node.explain_in(named.key()).await?;
    let (name, limit) = match state {
        Fate::Present => ("present", None),
        Fate::Expired => ("expired", None),
        Fate::Evicted(limit) => ("evicted", Some(limit_name(limit))),
        Fate::Deleted => ("deleted", None),
        Fate::NeverSeen => ("never_seen", None),
    };
    let mut fields = Map::new();
    put_text(&mut fields, "key", &named.bytes);
    let mut put = |name: &str, value: Value| drop(fields.insert(name.to_owned(), value));
    put("state", name.into());
    put("limit", limit.into());
    put("explanation", text.into());
    put("seq", last.map(|(lsn, _)| lsn.to_string()).into());
    put("at", last.map(|(_, at)| at.0).into());
    put("oldest_seq", since.map(|(lsn, _)| lsn.to_string()).into());
    put("oldest_at", since.map(|(_, at)| at.0).into());
    Ok(json_reply(Value::Object(fields)))
}
