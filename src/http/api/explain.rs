//! `GET /v1/explain/{key}`: why a key is gone.

use axum::{
    extract::{Request, State},
    response::Response,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::values::Named;
use crate::{
    http::{
        Shared,
        message::{
            error::Result,
            json::{KeyText, json_reply},
        },
    },
    node::{Explained, State as Fate, limit_name},
};

/// The last change of the key.
#[derive(Serialize, JsonSchema)]
#[schemars(deny_unknown_fields, extend("required" = ["state", "explanation"]))]
pub(crate) struct Explanation<'a> {
    #[serde(flatten)]
    key: KeyText<'a>,
    state: KeyState,
    limit: Option<&'a str>,
    explanation: String,
    seq: Option<String>,
    at: Option<u64>,
    oldest_seq: Option<String>,
    oldest_at: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum KeyState {
    Present,
    Expired,
    Evicted,
    Deleted,
    NeverSeen,
}

pub(crate) async fn explain(State(app): Shared, request: Request) -> Result<Response> {
    let (_, named) = Named::of(&request, &["db"])?;
    let Explained { state, text, last, since } = app.node.explain_in(named.key()).await?;
    let (state, limit) = match state {
        Fate::Present => (KeyState::Present, None),
        Fate::Expired => (KeyState::Expired, None),
        Fate::Evicted(limit) => (KeyState::Evicted, Some(limit_name(limit))),
        Fate::Deleted => (KeyState::Deleted, None),
        Fate::NeverSeen => (KeyState::NeverSeen, None),
    };
    Ok(json_reply(Explanation {
        key: KeyText::from(&named.bytes[..]),
        state,
        limit,
        explanation: text,
        seq: last.map(|(lsn, _)| lsn.to_string()),
        at: last.map(|(_, at)| at.0),
        oldest_seq: since.map(|(lsn, _)| lsn.to_string()),
        oldest_at: since.map(|(_, at)| at.0),
    }))
}
