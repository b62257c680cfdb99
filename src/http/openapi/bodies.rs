//! The bodies and replies that the rows of `routes` name. A reply in plain JSON is not here: it has the name of its schema.

use serde_json::{Map, Value, json};

use super::schema;
use crate::node::DataType;

pub(super) fn requests() -> Value {
    let body = |name, is_required: bool| json!({ "required": is_required, "content": { "application/json": { "schema": schema(name) } } });
    json!({
        "Value": {
            "required": true,
            "description": "Any bytes. Their Content-Type is stored with them.",
            "content": bytes(),
        },
        "Batch": body("Batch", true),
        "Set": body("SetRequest", true),
        "Key": body("DeleteRequest", false),
        "File": body("FileRequest", false),
        "Config": body("ConfigChange", true),
        "ApiKey": body("ApiKeyRequest", true),
    })
}

pub(super) fn responses() -> Value {
    let text = json!({ "schema": { "type": "string" } });
    let header = |description: &str, is_required: bool| json!({ "description": description, "required": is_required, "schema": { "type": "string" } });
    let mut any = bytes();
    any.insert("*/*".to_owned(), json!({}));
    let mut value = any.clone();
    value.extend(DataType::ALL.map(|of| (of.media_type().to_owned(), json!({ "schema": schema("Page") }))));
    json!({
        "Empty": { "description": "No body." },
        "Written": {
            "description": "The write has reached its levels.",
            "headers": {
                "Emberkeep-Seq": header("For Emberkeep-Min-Seq.", true),
                "Emberkeep-Durability": header("The level that was reached.", true),
                "ETag": header("The new version.", false),
            },
        },
        "Value": {
            "description": "The bytes, with their content type, or a page of a collection.",
            "headers": {
                "ETag": header("The version of an entry.", false),
                "Emberkeep-TTL-Ms": header("What is left of its TTL.", false),
            },
            "content": value,
        },
        "Text": { "description": "Text.", "content": { "text/plain": text } },
        "Events": { "description": "Server-sent events.", "content": { "text/event-stream": text } },
        "Problem": {
            "description": "An error (RFC 9457). After 503 with a `code` nothing was written; after 504, or a 5xx without a \
                            `code`, a write may have happened.",
            "content": { "application/problem+json": { "schema": schema("Problem") } },
        },
        "Asset": { "description": "A file of the dashboard.", "content": any },
        "Unready": { "description": "The reasons.", "content": { "text/plain": text, "*/*": {} } },
    })
}

/// Generators decode a reply by its first content type, so a reply with several begins with this one.
fn bytes() -> Map<String, Value> {
    let binary = json!({ "schema": { "type": "string", "format": "binary" } });
    Map::from_iter([("application/octet-stream".to_owned(), binary)])
}
