//! The description of the API in OpenAPI 3.1. Its paths are the rows of the table; `openapi.json` has the parts that they name.

use serde_json::{Value, json};

use super::{endpoint::Route, message::error::Dialect};
use crate::{name, node::access::Right, service::call::Kind};

pub(super) fn document(routes: &[Route]) -> Value {
    let mut document: Value = serde_json::from_str(include_str!("openapi.json")).expect("a test reads it");
    document["info"]["version"] = name::VERSION.into();
    for route in routes.iter().filter(|route| route.policy.kind != Kind::Peer) {
        let path = route.path.replace("{*", "{");
        let mut operation = operation(route, &path);
        let method = route.method.as_str().to_ascii_lowercase();
        if route.summary.is_empty() {
            operation["description"] =
                document["paths"][path.replace("64", "")][&method]["description"].clone();
        }
        document["paths"][path][method] = operation;
    }
    document
}

fn operation(route: &Route, path: &str) -> Value {
    let part = |kind: &str, name: &str| json!({ "$ref": format!("#/components/{kind}/{name}") });
    let Route { method, policy, .. } = route;
    let in_path = path.split_once('{').map(|(prefix, name)| {
        format!("path_{}{}", name.trim_end_matches('}'), if prefix.ends_with("64/") { "64" } else { "" })
    });
    let levels: &[&str] = match policy.kind {
        Kind::Read => &["consistency", "min_seq"],
        Kind::Write => &["consistency", "durability"],
        _ => &[],
    };
    let names = in_path.as_deref().into_iter().chain(route.parameters.iter().chain(levels).copied());
    let words = path.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let id = words.fold(method.as_str().to_ascii_lowercase(), |id, word| format!("{id}_{word}"));
    let is_cache = matches!(policy.kind, Kind::Read | Kind::Write) && policy.needs < Right::Admin;
    let error = part("responses", if policy.errors == Dialect::Compat { "Error" } else { "Problem" });
    let mut operation = json!({
        "operationId": id,
        "description": route.summary,
        "tags": [if is_cache { "cache" } else { "administration" }],
        "parameters": names.map(|name| part("parameters", name)).collect::<Vec<_>>(),
        "responses": { "4XX": error, "5XX": error },
        "x-role": policy.needs.name(),
    });
    for (status, name) in route.replies {
        operation["responses"][status.to_string()] = part("responses", name);
    }
    if !route.body.is_empty() {
        operation["requestBody"] = part("requestBodies", route.body);
    }
    if policy.needs == Right::Anyone {
        operation["security"] = json!([]);
    }
    operation
}
