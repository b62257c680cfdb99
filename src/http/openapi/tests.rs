use serde_json::{Value, json};

use super::document;
use crate::http::routes::ROUTES;

/// Generated clients have a class for each of these.
const RELEASED: &str = "
    Added ApiKey ApiKeyRequest ApiKeys Autoscale Base64 Batch Check Cluster ClusterStatus CodecStats CompressionStats
    Config ConfigChange ConsistencyLevel DataType DatabaseStats DeleteRequest Deleted Document Durability
    DurabilityLevel Element EntryStats Error Explanation FileRequest Finding FlatStats Forgotten Health Histogram
    History HotKey HotKeys Keys Lag ListedKey ListedNode ListedSet Loaded LogStats Member MemoryStats Metrics NewApiKey
    NodeRow Operation Overview Page PredictedHits Prediction Primary Problem Promotion ReadStats Recovery Removed
    ReplayEstimate Replica Replication Result Results Revoked RunningOperation Sample Saved ScrubStats ServerStats
    SetReport SetRequest SetRows SlotMove SlowRequest SlowRequests Snapshot SnapshotStats Stats Stored Totals
    Transferred Upgraded Verdict Weight Zones";

/// Visits every object in a document.
fn visit(value: &Value, check: &mut impl FnMut(&Value)) {
    match value {
        Value::Object(fields) => {
            check(value);
            fields.values().for_each(|field| visit(field, check));
        }
        Value::Array(items) => items.iter().for_each(|item| visit(item, check)),
        _ => {}
    }
}

#[test]
fn schemas_keep_their_names() {
    let document = document(ROUTES);
    let schemas = document["components"]["schemas"].as_object().unwrap();
    for name in RELEASED.split_whitespace() {
        assert!(schemas.contains_key(name), "{name}");
    }
    // schemars numbers the types that have the same name, in the order in which it meets them.
    assert_eq!(schemas.keys().find(|name| name.ends_with('2')), None);
}

#[test]
fn every_reference_resolves() {
    let (document, mut count) = (document(ROUTES), 0);
    visit(&document, &mut |object| {
        if let Some(target) = object["$ref"].as_str() {
            assert!(document.pointer(&target[1..]).is_some(), "{target}");
            count += 1;
        }
    });
    assert!(count > ROUTES.len());
}

#[test]
fn every_response_has_a_description() {
    for (name, response) in document(ROUTES)["components"]["responses"].as_object().unwrap() {
        assert!(response["description"].is_string(), "{name}");
    }
}

#[test]
fn schemas_have_the_forms_that_generators_understand() {
    let document = document(ROUTES);
    let schemas = &document["components"]["schemas"];
    visit(schemas, &mut |schema| {
        assert!(schema.get("default").is_none() && schema.get("anyOf").is_none(), "{schema}");
        assert!(schema.get("format").is_none_or(|format| format == "int64"), "{schema}");
    });
    assert_eq!(schemas["Verdict"]["properties"]["level"]["enum"], json!(["ok", "note", "warn", "bad"]));
    assert_eq!(
        schemas["Operation"]["properties"]["op"]["enum"],
        json!(["get", "put", "delete", "incr", "touch"])
    );
}

#[test]
fn only_fields_that_are_always_present_are_required() {
    let document = document(ROUTES);
    for (name, required) in [
        ("Operation", json!(["op"])),
        ("SetRequest", Value::Null),
        ("Result", json!(["status"])),
        ("ListedKey", json!(["bytes", "version", "expires_at", "content_type"])),
        ("ListedNode", json!(["url", "redis", "state", "epoch", "reads_per_second", "bytes"])),
        (
            "ClusterStatus",
            json!(["self", "replica_set", "verdict", "operations", "format_version", "autoscale", "spares"]),
        ),
    ] {
        assert_eq!(document["components"]["schemas"][name]["required"], required, "{name}");
    }
}
