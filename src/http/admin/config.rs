//! `/v1/config`: shows the settings that matter to a client, and changes some of them while the server runs. `settings::live` says
//! how long a change lasts.

use axum::{
    extract::{Extension, Request, State},
    response::Response,
};
use serde_json::{Map, Value};

use crate::{
    error::Error,
    http::{
        App, Shared,
        message::{
            error::Result,
            json::{json_bytes, json_reply},
            query::Query,
        },
    },
    node::{Node, access::Pass, policy_name},
    replies::node::Config,
    settings::live::{Change, http_example},
};

/// More than any valid change needs.
const BODY_MAX: u64 = 32 << 10;

pub(crate) async fn get(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    Ok(json_reply(config(&app)))
}

pub(crate) async fn patch(State(app): Shared, by: Extension<Pass>, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let (parts, body) = request.into_parts();
    let received = app.bodies.read(&parts, body, BODY_MAX, app.settings.body_deadline).await?;
    parse(&app.node, &received.bytes)?.apply(&app.node, &by.grant().name, Some(by.caller())).await?;
    Ok(json_reply(config(&app)))
}

fn config(app: &App) -> Config {
    let settings = app.node.storage().settings();
    let min_write_level =
        if app.node.log().replication().leader_lease().allows_one() { "one" } else { "quorum" };
    Config {
        eviction: policy_name(app.node.storage().eviction()),
        eviction_at_start: policy_name(settings.eviction),
        eviction_scope: app.node.storage().policy().scope_name(),
        never_evict: app.node.live().key_rules().never_evict.iter().cloned().collect(),
        max_bytes: app.node.storage().stats().max_bytes,
        max_items: app.node.storage().stats().max_items,
        max_key_bytes: app.node.engine().max_key_bytes(),
        max_value_bytes: app.node.engine().max_value_bytes(),
        rate_limit: app.node.access().rate_limit(),
        fsync: settings.fsync.as_str(),
        fsync_interval_ms: app.node.fsync_interval().map(|interval| interval.as_millis()),
        min_write_level: app.node.log().is_member().then_some(min_write_level),
    }
}

fn parse(node: &Node, body: &[u8]) -> Result<Change, Error> {
    let malformed = |why: &str| {
        let form = Value::from(http_example());
        Error::invalid(format!("{why}: the body must be JSON of this form, every field is optional: {form}"))
    };
    let fields: Map<String, Value> =
        serde_json::from_slice(json_bytes(body)?).map_err(|e| malformed(&e.to_string()))?;
    let mut change = Change::default();
    for (name, value) in &fields {
        let added = change.add_field(node, name, value);
        let added = added.ok_or_else(|| malformed(&format!("unknown field `{name}`")))?;
        added.map_err(|error| Error::invalid(format!("{name}: {}", error.detail())))?;
    }
    if fields.values().all(Value::is_null) { Err(malformed("the body changes nothing")) } else { Ok(change) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_what_is_wrong_and_what_would_be_right() {
        let node = Node::simulated();
        for (body, named) in [
            ("", "\"eviction\":\"lru\""),
            ("{}", "changes nothing"),
            ("{\"eviction\":null}", "changes nothing"),
            ("{\"eviction\":\"lru\",\"fsync\":\"never\"}", "fsync"),
            ("{\"max_bytes\":1}", "max_memory"),
            ("{\"max_memory\":\"lots\"}", "such as 60%"),
            ("{\"eviction\":\"arc\"}", "\"arc\" known=[s3fifo lru lfu"),
            ("{\"eviction\":\"custom\"}", "custom"),
            ("{\"eviction\":5}", "expected a string"),
        ] {
            let error = parse(&node, body.as_bytes()).err().unwrap();
            assert!(error.detail().contains(named), "{body} {error}");
        }
    }

    #[tokio::test]
    async fn one_body_changes_several_settings() {
        let node = Node::simulated();
        let body = br#"{"eviction":"wtinylfu","max_memory":"1MiB","rate_limit":7,"log_level":null}"#;
        node.committing(parse(&node, body).unwrap().apply(&node, "a test", None)).await.unwrap();
        assert_eq!(
            (policy_name(node.storage().eviction()), node.storage().stats().max_bytes),
            ("wtinylfu", Some(1 << 20))
        );
        assert_eq!(node.access().rate_limit(), Some(7));
        let lift = parse(&node, br#"{"max_memory":"none"}"#).unwrap();
        node.committing(lift.apply(&node, "a test", None)).await.unwrap();
        assert_eq!(node.storage().stats().max_bytes, None);
    }
}
