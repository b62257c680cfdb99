//! The parameters that the rows of `routes` name.

use serde_json::{Value, json};

use super::schema;

#[rustfmt::skip]
pub(super) fn all() -> Value {
    let (text, flag) = (|| json!({ "type": "string" }), || json!({ "type": "boolean" }));
    let tags = || json!({ "type": "string", "pattern": "^(\\*|(W/)?\"[!#-~]*\"(, *(W/)?\"[!#-~]*\")*)$" });
    Value::from_iter([
        ("path_key", path("key", json!({ "type": "string", "minLength": 1 }), "Percent-encoded bytes. It may contain slashes.")),
        ("path_key64", path("key", schema("Base64"), "The key in base64url.")),
        ("path_name", path("name", json!({ "type": "string", "minLength": 1 }), "The name of the API key or of the node.")),
        ("path_number", path("number", json!({ "type": "integer", "minimum": 1, "maximum": 65535 }), "The number of the replica set.")),
        ("path_file", path("file", json!({ "type": "string", "examples": ["style.css"] }), "A file of the dashboard.")),
        ("key", query("key", text(), "Either this or key64.")),
        ("key64", query("key64", schema("Base64"), "The key in base64url.")),
        ("value", query("value", text(), "Either this or value64.")),
        ("value64", query("value64", schema("Base64"), "The value in base64url.")),
        ("ttl", query("ttl", json!({ "type": "string", "pattern": "^(none|[0-9]+(\\.[0-9]+)?(ms|s|m|h|d)?)$" }), "Seconds, a duration such as 250ms or 2h, or none.")),
        ("expires_at", query("expires_at", json!({ "type": "integer", "minimum": 1 }), "A future time in milliseconds since 1970. Not with ttl.")),
        ("keepttl", query("keepttl", flag(), "Keeps the deadline of the old entry. Not with ttl or expires_at.")),
        ("prefix", query("prefix", text(), "Only keys that begin with this.")),
        ("db", query("db", json!({ "type": "integer", "minimum": 0, "maximum": 15, "default": 0 }), "The database.")),
        ("by", query("by", json!({ "type": "integer", "format": "int64", "default": 1 }), "What is added.")),
        ("only_key", query("key", text(), "Only this key.")),
        ("pattern", query("match", text(), "Only keys that match this pattern, as in SCAN.")),
        ("data_type", query("type", schema("DataType"), "Only keys of this type.")),
        ("largest", query("largest", flag(), "Only the largest keys of the part that this page has scanned.")),
        ("prefix64", query("prefix64", schema("Base64"), "The prefix in base64url.")),
        ("limit", query("limit", json!({ "type": "integer", "minimum": 1, "maximum": 1000, "default": 100 }), "Keys per page.")),
        ("cursor", query("cursor", text(), "From the previous page.")),
        ("page_limit", query("limit", json!({ "type": "integer", "minimum": 1, "maximum": 1000, "default": 100 }), "Elements per page of a collection.")),
        ("since", query("since", text(), "The id of the last event that was handled.")),
        ("events", query("events", text(), "Some of put, touch, delete, expire, evict and flush, separated by commas.")),
        ("values", query("values", flag(), "With the values of puts. Below the role `admin`, a put from before the connection has its value only if the key still holds it.")),
        ("set", query("set", json!({ "type": "integer", "minimum": 1, "maximum": 65535 }), "The replica set. Required in a cluster of several.")),
        ("file", query("file", text(), "The name of the export file.")),
        ("verbose", query("verbose", text(), "Lists each check.")),
        ("wait", query("wait", json!({ "type": "boolean", "const": true }), "The reply comes when the snapshot is complete.")),
        ("url", required("url", text(), "The address of the node, or of several with commas between them.")),
        ("replaces", query("replaces", text(), "The name of the node that it replaces.")),
        ("name", required("name", text(), "The name of the node.")),
        ("format_to", query("to", json!({ "type": "integer", "minimum": 2, "maximum": 5, "default": 5 }), "The format version.")),
        ("zone", required("zone", text(), "The name of a zone.")),
        ("primary", query("primary", text(), "The zone of the primaries.")),
        ("voting", query("voting", text(), "The zones that vote, separated by commas.")),
        ("accept_data_loss", query("accept_data_loss", flag(), "Confirms the loss of the writes that have not reached the zone.")),
        ("allow_missing", query("allow_missing", flag(), "Also if most members of a set in the zone do not answer.")),
        ("weight", required("weight", json!({ "type": "integer", "minimum": 0 }), "Its share of the keys.")),
        ("if_match", header("If-Match", tags(), "Only if the entry has this ETag; * for any.")),
        ("if_none_match", header("If-None-Match", tags(), "Only if the entry lacks this ETag; * for an absent key.")),
        ("last_event_id", header("Last-Event-ID", text(), "As since, and wins over it.")),
        ("consistency", header("X-Consistency-Level", schema("ConsistencyLevel"), "The nodes that must agree before the reply. Without it, a read in a replica set sees every acknowledged write, or gets 503.")),
        ("durability", header("Emberkeep-Durability", schema("DurabilityLevel"), "When the write is acknowledged.")),
        ("min_seq", header("Emberkeep-Min-Seq", json!({ "type": "string", "pattern": "^[0-9]+(\\.[0-9]+)?$" }), "The Emberkeep-Seq of a write that the reply must include.")),
    ])
}

fn path(name: &str, schema: Value, description: &str) -> Value {
    json!({ "name": name, "in": "path", "description": description, "schema": schema, "required": true })
}

fn query(name: &str, schema: Value, description: &str) -> Value {
    json!({ "name": name, "in": "query", "description": description, "schema": schema })
}

fn required(name: &str, schema: Value, description: &str) -> Value {
    json!({ "name": name, "in": "query", "description": description, "schema": schema, "required": true })
}

fn header(name: &str, schema: Value, description: &str) -> Value {
    json!({ "name": name, "in": "header", "description": description, "schema": schema })
}
