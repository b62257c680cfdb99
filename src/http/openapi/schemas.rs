//! The schemas of JSON bodies, derived from the types that the handlers read and write.
//!
//! Generated clients name their classes after the schemas, so a schema keeps its name when its type is renamed. The doc comments of
//! the types and of their fields become descriptions.

use schemars::{Schema, generate::SchemaSettings, transform::RecursiveTransform};
use serde_json::{Map, Value, json};

use super::schema;
use crate::{
    http::{
        admin::{api_keys, counters, durability, exports, history, hot_keys, replica_set, snapshots, stats},
        api::{batch, compat, explain, listing},
        message::error,
    },
    metrics::Histogram,
    node::{DataType, Level, key_rules::PREFIXES_MAX, level_name, store::page::PageJson},
    replies::{cluster, node, overview},
    service::call::Consistency,
    settings::live::http_example,
};

/// The schemas of these types, and of all types in them.
macro_rules! derived {
    ($settings:expr; $($type:ty),* $(,)?) => {{
        let mut generator = $settings.into_generator();
        $(generator.subschema_for::<$type>();)*
        generator.take_definitions(true)
    }};
}

pub(super) fn all() -> Map<String, Value> {
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .with_transform(RecursiveTransform(simplify));
    let mut schemas = derived!(settings.clone().for_deserialize();
        api_keys::Wanted, batch::Batch, compat::KeyBody<'_>, compat::SetBody<'_>, exports::FileBody<'_>,
    );
    schemas.extend(derived!(settings.for_serialize();
        error::CompatError<'_>, error::Problem<'_>,
        batch::Results<'_>, compat::Deleted, compat::Stored<'_>, explain::Explanation<'_>, listing::Keys<'_>, PageJson<'_>,
        exports::Loaded, exports::Saved<'_>, snapshots::Snapshot, node::Config,
        counters::FlatStats, stats::Stats, durability::Durability, Histogram,
        history::Series, history::SlowRequests, hot_keys::HotKeys<'_>,
        node::ApiKeys, node::CreatedKey, api_keys::Revoked, node::Health, node::Promotion, node::Replication,
        overview::Overview, cluster::Recovery, cluster::Status,
        replica_set::Added<'_>, replica_set::Removed<'_>, replica_set::Transferred<'_>,
        cluster::Forgotten, cluster::Upgraded, cluster::Weight,
    ));
    schemas.extend(untyped().map(|(name, schema)| (name.to_owned(), schema)));
    schemas
}

/// The schemas of parameters, and of bodies whose fields no type lists.
fn untyped() -> [(&'static str, Value); 7] {
    let one_of = |names: &[&str]| json!({ "type": "string", "enum": names });
    let metric = json!([
        { "type": "number" },
        { "type": "null" },
        schema("Histogram"),
        { "type": "array", "items": schema("Sample") },
    ]);
    let map = |description: &str, values: Value| json!({ "description": description, "type": "object", "additionalProperties": values });
    [
        ("ConfigChange", config_change()),
        ("ConsistencyLevel", one_of(&Consistency::ALL.map(Consistency::as_str))),
        ("DurabilityLevel", one_of(&[Level::Memory, Level::Os, Level::Disk].map(level_name))),
        ("DataType", one_of(&[&["string"][..], &DataType::ALL.map(DataType::as_str)[..]].concat())),
        ("Document", json!({ "description": "An OpenAPI 3.1 document.", "type": "object" })),
        (
            "Metrics",
            map(
                "Each metric by its name: a number, a histogram, or a list of samples with their labels.",
                json!({ "oneOf": metric }),
            ),
        ),
        (
            "Sample",
            map(
                "The labels, and either value or the fields of a histogram.",
                json!({ "type": ["string", "number", "null"] }),
            ),
        ),
    ]
}

/// The table of live settings has an example for each field, which shows its type.
fn config_change() -> Value {
    let schema_of = |example: Value| match example {
        Value::Number(_) => json!({ "type": "integer", "minimum": 0 }),
        Value::Bool(_) => json!({ "type": "boolean" }),
        Value::Array(_) => json!({ "type": "array", "items": { "type": "string" } }),
        _ => json!({ "type": "string" }),
    };
    let mut fields =
        Value::from_iter(http_example().into_iter().map(|(name, example)| (name, schema_of(example))));
    fields["never_evict"]["maxItems"] = PREFIXES_MAX.into();
    json!({ "type": "object", "properties": fields, "additionalProperties": false })
}

/// Rewrites a derived schema in the forms that the generators of clients understand.
fn simplify(schema: &mut Schema) {
    let Some(schema) = schema.as_object_mut() else { return };
    // A default of serde is for reading other releases. A client would send it, or take it for a value of the server.
    schema.shift_remove("default");
    // OpenAPI has no unsigned formats, and for an unknown one generators choose 32 bits.
    if schema.shift_remove("format").is_some_and(|format| format != "int32" && format != "double") {
        schema.insert("format".to_owned(), "int64".into());
    }
    if schema.get("required").and_then(Value::as_array).is_some_and(Vec::is_empty) {
        schema.shift_remove("required");
    }
    // An enum whose variants have comments would become a class for each variant.
    if let Some(names) = schema.get("oneOf").and_then(variant_names) {
        schema.shift_remove("oneOf");
        schema.extend([("type".to_owned(), "string".into()), ("enum".to_owned(), names.into())]);
    }
    // Only an `Option` has `anyOf`, and its choices exclude each other.
    if let Some(choices) = schema.shift_remove("anyOf") {
        schema.insert("oneOf".to_owned(), choices);
    }
}

/// The names in a list of choices, if it has nothing else.
fn variant_names(choices: &Value) -> Option<Vec<Value>> {
    let mut names = Vec::new();
    for choice in choices.as_array()? {
        match choice.get("const") {
            Some(name) => names.push(name.clone()),
            None => names.extend_from_slice(choice.get("enum")?.as_array()?),
        }
    }
    Some(names)
}
