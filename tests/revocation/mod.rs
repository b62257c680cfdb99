//! Revoked access stays revoked on several nodes. The tests for a single node are in `access`.

#![cfg(target_os = "linux")]
#![expect(clippy::disallowed_methods, reason = "runs real processes on real files, in real time")]

mod lagging;
mod model;
mod settings;
mod upgrade;

use std::fs;

use crate::support::{
    Cluster, Node, ReplyExt, Security, Site,
    client::Connection,
    relays::Relays,
    security::PEER_KEY,
    wait::wait_for,
    wire::{Client, Value, words},
};

const ALL_RIGHTS: &str = "~* &* +@all";

/// A set of three behind relays, which does not run yet.
fn plan_set(security: Security, flags: &[&str]) -> (Cluster, Relays) {
    let (mut set, mut relays) = (Cluster::plan(&site(security), &[3], flags), Relays::default());
    relays.add(&mut set);
    (set, relays)
}

/// A site whose nodes have a peer key, which passwords need. `Plain` has no admin key, which would turn the user `default` off.
fn site(security: Security) -> Site {
    let mut site = Site::with(security);
    if security == Security::Plain {
        fs::write(site.path("peer-key"), PEER_KEY).unwrap();
        site.flags.push("--peer-key-file=peer-key".into());
    }
    site
}

/// Writes the node's own ACL file, and adds its flag. Each line is a name and rules, which follow `on` and all rights.
fn write_users(node: &mut Node, lines: &[impl AsRef<str>]) {
    let lines = lines.iter().map(|line| line.as_ref().split_once(' ').unwrap());
    let text = String::from_iter(lines.map(|(user, rules)| format!("user {user} on {ALL_RIGHTS} {rules}\n")));
    let file = format!("{}.acl", node.name);
    fs::write(node.site.path(&file), text).unwrap();
    node.flags.retain(|flag| !flag.starts_with("--aclfile"));
    node.flags.push(format!("--aclfile={file}"));
}

/// The reply to a command. A refusal and a closed connection are both errors.
fn ask(connection: &mut Connection, line: &str) -> Result<Value, String> {
    match connection.command(&words(line)) {
        Ok(Value::Error(refusal)) => Err(refusal),
        reply => reply.map_err(|e| e.to_string()),
    }
}

/// Logs in with the arguments of `AUTH`, or anonymously if there are none.
fn try_login(node: &Node, login: &str) -> Result<Client, String> {
    let mut client = node.connect_with(None).map_err(|e| e.to_string())?;
    ask(&mut client, &if login.is_empty() { "ACL WHOAMI".into() } else { format!("AUTH {login}") })?;
    Ok(client)
}

#[track_caller]
fn wait_login(node: &Node, login: &str) -> Client {
    wait_for(&format!("{} to accept {login:?}", node.name), || try_login(node, login))
}

/// Waits until a node calls this login wrong.
#[track_caller]
fn wait_refusal(node: &Node, login: &str) {
    wait_for(&format!("{} to refuse {login:?}", node.name), || match try_login(node, login) {
        Err(refusal) if refusal.starts_with("WRONGPASS") || refusal.starts_with("NOAUTH") => Ok(()),
        other => Err(other.err().unwrap_or("it is accepted".into())),
    });
}

/// A setup step: repeats a command on these nodes until it succeeds on one, which it returns.
#[track_caller]
fn insist(nodes: &[Node], login: &str, line: &str) -> usize {
    let mut turns = (0..nodes.len()).cycle();
    wait_for(line, || {
        let node = turns.next().unwrap();
        ask(&mut *try_login(&nodes[node], login)?, line).map(|_| node)
    })
}

/// Creates an API key with the role `admin`, and returns its secret.
fn add_key(node: &Node, name: &str) -> String {
    let created = node.insist("POST", "/v1/api-keys", key_request(name).as_bytes());
    created.json()["key"].as_str().unwrap().to_owned()
}

fn key_request(name: &str) -> String {
    format!(r#"{{"name":"{name}","role":"admin"}}"#)
}

/// Requires that all nodes accept and refuse these logins, once they have stored whatever their settings change.
#[track_caller]
fn expect_logins(nodes: &[Node], valid: &[&str], revoked: &[&str]) {
    for node in nodes {
        node.wait_ready();
        // Settings are applied in the background. A change of users through the same node gives them time.
        insist(std::slice::from_ref(node), valid[0], &format!("ACL SETUSER marker reset >{}", node.name));
    }
    for node in nodes {
        valid.iter().for_each(|login| drop(wait_login(node, login)));
        revoked.iter().for_each(|login| wait_refusal(node, login));
    }
}
