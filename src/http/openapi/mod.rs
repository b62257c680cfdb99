//! The description of the API in OpenAPI 3.1. Its paths are the rows of the table, which name its `parameters`, `bodies` and `schemas`.

mod bodies;
mod parameters;
mod schemas;
#[cfg(test)]
mod tests;

use serde_json::{Value, json};

use super::{endpoint::Route, message::error::Dialect};
use crate::{name, node::access::Right, service::call::Kind};

pub(super) fn document(routes: &[Route]) -> Value {
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Emberkeep",
            "version": name::VERSION,
            "description": "A distributed cache with a write-ahead log. Any node takes any request. x-role is the role that an API \
                            key needs, if the server asks for keys.",
        },
        "security": [{ "bearer": [] }, { "header": [] }, {}],
        "paths": {},
        "components": {
            "securitySchemes": {
                "bearer": { "type": "http", "scheme": "bearer" },
                "header": { "type": "apiKey", "in": "header", "name": "X-API-Key" },
            },
            "parameters": parameters::all(),
            "requestBodies": bodies::requests(),
            "responses": bodies::responses(),
            "schemas": schemas::all(),
        },
    });
    define_response(&mut document["components"], "Error");
    for route in routes.iter().filter(|route| route.policy.kind != Kind::Peer) {
        let path = route.path.replace("{*", "{");
        let mut operation = operation(route, &path);
        let method = route.method.as_str().to_ascii_lowercase();
        if route.summary.is_empty() {
            operation["description"] =
                document["paths"][path.replace("64", "")][&method]["description"].clone();
        }
        route.replies.iter().for_each(|(_, name)| define_response(&mut document["components"], name));
        document["paths"][path][method] = operation;
    }
    document
}

/// Defines a JSON response for the schema of this name, if there is one.
fn define_response(components: &mut Value, name: &str) {
    let Some(defined) = components["schemas"].get(name) else { return };
    let content = json!({ "application/json": { "schema": schema(name) } });
    components["responses"][name] = json!({ "description": defined["description"], "content": content });
}

fn part(kind: &str, name: &str) -> Value {
    json!({ "$ref": format!("#/components/{kind}/{name}") })
}

fn schema(name: &str) -> Value {
    part("schemas", name)
}

fn operation(route: &Route, path: &str) -> Value {
    let policy = route.policy;
    let in_path = path.split_once('{').map(|(prefix, name)| {
        format!("path_{}{}", name.trim_end_matches('}'), if prefix.ends_with("64/") { "64" } else { "" })
    });
    let levels: &[&str] = match policy.kind {
        Kind::Read => &["consistency", "min_seq"],
        Kind::Write => &["consistency", "durability"],
        _ => &[],
    };
    let names = in_path.as_deref().into_iter().chain(route.parameters.iter().chain(levels).copied());
    let error = part("responses", if policy.errors == Dialect::Compat { "Error" } else { "Problem" });
    let mut operation = json!({
        "operationId": route.name,
        "description": route.summary,
        "tags": [route.group],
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
