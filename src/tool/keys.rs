//! The API keys of clients: the requests of `key` to a running node.

use std::fmt::Write;

use emberkeep_client::internal::Address;
use hyper::Method;
use serde_json::json;

use super::node::{ask, read};
use crate::{
    error::{Error, Result},
    replies::node::{ApiKey, ApiKeys, CreatedKey},
};

const TARGET: &str = "/v1/api-keys";

/// Creates a key. Returns it, with a newline.
///
/// # Errors
/// `Io` if the node does not answer; `InvalidArgument` with its reply if it refuses.
pub(crate) fn add(node: &Address, name: &str, role: &str, prefix: &str, databases: &[u16]) -> Result<String> {
    let wanted = json!({ "name": name, "role": role, "prefix": prefix, "databases": databases });
    let created: CreatedKey = read(node, ask(node, Method::POST, TARGET, Some(&wanted))?)?;
    Ok(format!("{}\n", created.key))
}

/// The keys as a table or as JSON.
///
/// # Errors
/// As [`add`].
pub(crate) fn list(node: &Address, as_json: bool) -> Result<String> {
    let reply = ask(node, Method::GET, TARGET, None)?;
    if as_json {
        return Ok(format!("{reply:#}\n"));
    }
    let ApiKeys { keys } = read(node, reply)?;
    if keys.is_empty() {
        return Ok("there are no API keys\n".to_owned());
    }
    let mut out = format!("{:<24}  {:<8}  {:<5}  for\n", "name", "id", "role");
    for ApiKey { id, name, role, prefix, databases, .. } in keys {
        let databases = Vec::from_iter(databases.iter().map(u16::to_string));
        let mut part = Vec::new();
        if !prefix.is_empty() {
            part.push(format!("names that begin with {prefix}"));
        }
        if !databases.is_empty() {
            part.push(format!("databases {}", databases.join(",")));
        }
        let part = if part.is_empty() { "everything".to_owned() } else { part.join(", ") };
        writeln!(out, "{name:<24}  {id:<8}  {role:<5}  {part}").expect("writing to a string does not fail");
    }
    Ok(out)
}

/// Revokes a key.
///
/// # Errors
/// As [`add`].
pub(crate) fn revoke(node: &Address, name: &str) -> Result<String> {
    // Other characters could lead to another path.
    if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b)) {
        return Err(Error::invalid(format!(
            "a key has a name of letters, digits, dots and dashes, got={name:?}"
        )));
    }
    ask(node, Method::DELETE, &format!("{TARGET}/{name}"), None)?;
    Ok(format!("the key {name} is revoked\n"))
}
