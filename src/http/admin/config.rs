//! `/v1/config`: shows the settings that matter to a client, and changes some of them while the server runs. `node::live` says
//! how long a change lasts.

use std::collections::BTreeSet;

use axum::{
    extract::{Extension, Request, State},
    response::Response,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    config::{
        memory::MemoryLimit,
        units::{parse_bytes, parse_span},
    },
    http::{
        App, Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
    node::{
        Policy, Scope,
        access::Pass,
        error::Error,
        key_rules::{RulesChange, STORED_APART},
        live::Change,
        policy_name,
        size_limits::{KEY_SIZE, VALUE_SIZE},
    },
};

/// More than any valid change needs.
const BODY_MAX: u64 = 32 << 10;
const FORM: &str = "the body must be JSON of this form, every field is optional: \
                    {\"eviction\":\"lru\",\"max_memory\":\"2GiB\",\"fsync_interval\":\"50ms\",\"rate_limit\":1000,\"log_level\":\"debug\",\
                    \"never_evict\":[\"session:\"],\"max_key_size\":\"16KiB\",\"max_value_size\":\"64MiB\"}";

/// The body of `PATCH`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    eviction: Option<String>,
    max_memory: Option<String>,
    fsync_interval: Option<String>,
    rate_limit: Option<u32>,
    log_level: Option<String>,
    never_evict: Option<BTreeSet<String>>,
    max_key_size: Option<String>,
    max_value_size: Option<String>,
}

pub(crate) async fn get(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    Ok(json_reply(config(&app)))
}

pub(crate) async fn patch(State(app): Shared, by: Extension<Pass>, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let (parts, body) = request.into_parts();
    let received = app.bodies.read(&parts, body, BODY_MAX, app.settings.body_deadline).await?;
    let (change, scope, rules) = parse(&received.bytes)?;
    let engine = app.node.engine();
    rules.max_key_bytes.map(|bytes| KEY_SIZE.check_change(engine.max_key_bytes(), bytes)).transpose()?;
    rules
        .max_value_bytes
        .map(|bytes| VALUE_SIZE.check_change(engine.max_value_bytes(), bytes))
        .transpose()?;
    app.node.live().change_rules(rules, Some(by.caller())).await?;
    app.node.live().change_with(change, scope, None, (&by.grant().name, Some(by.caller()))).await?;
    Ok(json_reply(config(&app)))
}

fn config(app: &App) -> Value {
    let settings = app.node.settings();
    let min_write_level = if app.node.replication().leader_lease().allows_one() { "one" } else { "quorum" };
    json!({
        "eviction": policy_name(app.node.eviction()),
        "eviction_at_start": policy_name(settings.eviction),
        "eviction_scope": app.node.storage().policy().scope_name(),
        "never_evict": app.node.live().key_rules().never_evict,
        "max_bytes": app.node.stats().max_bytes,
        "max_items": app.node.stats().max_items,
        "max_key_bytes": app.node.engine().max_key_bytes(),
        "max_value_bytes": app.node.engine().max_value_bytes(),
        "rate_limit": app.node.rate_limit(),
        "fsync": settings.fsync,
        "fsync_interval_ms": app.node.fsync_interval().map(|interval| interval.as_millis()),
        "min_write_level": app.node.is_member().then_some(min_write_level),
    })
}

fn parse(body: &[u8]) -> Result<(Change, Scope, RulesChange), Error> {
    let wanted: Wanted = serde_json::from_slice(crate::http::message::json::json_bytes(body)?)
        .map_err(|e| Error::invalid(format!("{FORM}: {e}")))?;
    let Wanted {
        eviction,
        max_memory,
        fsync_interval,
        rate_limit,
        log_level,
        never_evict,
        max_key_size,
        max_value_size,
    } = wanted;
    let max_bytes = match max_memory {
        None => None,
        Some(text) => match MemoryLimit::parse(&text)?.bytes()? {
            Some(bytes) => Some(bytes),
            None => {
                return Err(Error::invalid(
                    "the memory limit can be changed, but not lifted, while the server runs",
                ));
            }
        },
    };
    let policy = eviction.map(|name| Policy::parse(&name)).transpose()?;
    let (eviction, scope) = policy.map(|policy| (policy.eviction, policy.scope)).unzip();
    let fsync_interval = fsync_interval.map(|text| parse_span(&text)).transpose()?;
    let change = Change { eviction, max_bytes, fsync_interval, rate_limit, log_level };
    let max_key_bytes = max_key_size.as_deref().map(parse_bytes).transpose()?;
    let max_value_bytes = max_value_size.as_deref().map(parse_bytes).transpose()?;
    let rules = RulesChange { never_evict, max_key_bytes, max_value_bytes, ..RulesChange::default() };
    match (change.is_empty(), rules.is_empty()) {
        (true, true) => Err(Error::invalid(format!("the body changes nothing: {FORM}"))),
        (false, false) => Err(Error::invalid(STORED_APART)),
        _ => Ok((change, scope.unwrap_or_default(), rules)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Eviction;

    #[test]
    fn an_error_names_what_is_wrong_and_what_would_be_right() {
        for (body, named) in [
            ("", "\"eviction\":\"lru\""),
            ("{}", "changes nothing"),
            ("{\"eviction\":null}", "changes nothing"),
            ("{\"eviction\":\"lru\",\"fsync\":\"never\"}", "fsync"),
            ("{\"max_bytes\":1}", "max_memory"),
            ("{\"max_memory\":\"lots\"}", "such as 60%"),
            ("{\"max_memory\":\"none\"}", "not lifted"),
            ("{\"eviction\":\"arc\"}", "\"arc\" known=[s3fifo lru lfu"),
            ("{\"eviction\":\"custom\"}", "custom"),
            ("{\"eviction\":5}", "expected a string"),
        ] {
            let error = parse(body.as_bytes()).unwrap_err();
            assert!(error.detail().contains(named), "{body} {error}");
        }
        let (change, ..) = parse(b"{\"eviction\":\"wtinylfu\",\"max_memory\":\"1MiB\"}").unwrap();
        assert_eq!((change.eviction, change.max_bytes), (Some(Eviction::WTinyLfu), Some(1 << 20)));
    }
}
