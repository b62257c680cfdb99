//! Reads the parts of another node's reply.

use std::str::FromStr;

use axum::{body::Body, http::HeaderMap};
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};

use super::call::Kind;
use crate::error::{Code, Error, Result};

pub(super) fn field<T: FromStr>(map: &HeaderMap, name: &str) -> Option<T> {
    map.get(name)?.to_str().ok()?.parse().ok()
}

pub(super) async fn read(body: Body, len_max: u64, kind: Kind) -> Result<Bytes> {
    let collected = Limited::new(body, len_max as usize).collect().await;
    collected.map(|body| body.to_bytes()).map_err(|e| incomplete(kind, e))
}

pub(super) fn incomplete(kind: Kind, why: impl std::fmt::Display) -> Error {
    let code = if kind.changes_state() { Code::OutcomeUnknown } else { Code::Behind };
    Error::new(code, format!("the reply of another node is not usable: {why}"))
}
