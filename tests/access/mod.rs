//! Access to the real binary over both protocols, and what clients without it get.

mod channels;
mod first_use;
mod keys;
mod scripts;
mod settings;
mod tls;
mod user_settings;
pub mod users;

use emberkeep_client::internal::{http1::Reply, resp::Value};

use crate::support::{Node, Run, client::Connection, security::ADMIN_KEY};

/// A node with an admin key, but no peer key. Its clients send no key unless a test gives one.
fn with_key() -> Node {
    let mut node = Node::new(&[]).with_variables(&[("EMBERKEEP_ADMIN_KEY", ADMIN_KEY)]);
    node.serve();
    node
}

/// Creates an API key, and returns its secret.
#[track_caller]
fn add(node: &Node, flags: &str) -> String {
    run_as(node, ADMIN_KEY, &format!("key add {flags}")).is(0, &[]).text().trim().to_owned()
}

/// Runs a tool with this key.
fn run_as(node: &Node, key: &str, line: &str) -> Run {
    Run::of(node.site.tool(line).args(["--url", &node.url()]).env("EMBERKEEP_KEY", key))
}

#[test]
fn a_tool_tells_a_wrong_key_from_a_missing_one() {
    let node = with_key();
    run_as(&node, "wrong", "status").is(2, &["does not accept"]);
    Run::of(node.site.tool("status").arg(node.url()).env_remove("EMBERKEEP_KEY"))
        .is(2, &["set it in EMBERKEEP_KEY"]);
}

/// Sends a request with this bearer token.
#[track_caller]
fn request_as(node: &Node, key: Option<&str>, method: &str, target: &str, body: &[u8]) -> Reply {
    let bearer = key.map(|key| format!("Bearer {key}"));
    let header = bearer.as_deref().map(|bearer| ("authorization", bearer));
    node.ask(method, target, header.as_slice(), body).unwrap()
}

/// The reply to a command, or the text of its error.
fn ask(connection: &mut Connection, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    match connection.command(&words).unwrap() {
        Value::Error(text) => text,
        value => value.to_string(),
    }
}
