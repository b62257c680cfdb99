//! The requests of `cluster` to a running node: replica sets and their members.

use std::fmt::Write;

use emberkeep_client::Address;
use hyper::Method;
use serde::Deserialize;
use serde_json::Value;

use super::{
    members::{change, members},
    node::ask,
    waiting::{operations, with_progress},
    zone_commands,
};
use crate::node::upgrade::{FORMAT_COLLECTIONS, describe_format};
use crate::{
    config::units::show_bytes,
    node::{
        error::{Error, Result},
        verdict::Verdict,
    },
};

/// The members of a node's replica set, as a table or as JSON, and whether every set takes writes.
///
/// # Errors
/// `Io` if the node does not answer; `InvalidArgument` with its reply if it refuses.
pub fn status(node: &Address, as_json: bool) -> Result<(String, bool)> {
    let reply = ask(node, Method::GET, "/cluster/status", None)?;
    // A set of one node has no election.
    let has_primary = !reply["primary"].is_null() || reply["nodes"].is_null();
    let is_writable = has_primary && reply["writable"] != false && reply["verdict"]["writes"] != false;
    if as_json {
        return Ok((format!("{reply:#}\n"), is_writable));
    }
    if let Some(problem) = reply["problem"].as_str().filter(|_| reply["removed"] == true) {
        return Ok((format!("{problem}\n"), false));
    }
    if reply["nodes"].is_null() {
        return Ok((sets(&reply["cluster"]) + &summary(&reply, node), is_writable));
    }
    let mut out = format!("{:<20}  {:<8}  {:<9}  {:<32}  behind\n", "name", "role", "state", "url");
    for node in reply["nodes"].as_array().into_iter().flatten() {
        let text = |name: &str| node[name].as_str().unwrap_or_default();
        let lag = &node["lag"];
        let behind = match (lag["frames"].as_u64(), lag["bytes"].as_u64(), lag["ms"].as_u64()) {
            (Some(frames), Some(bytes), Some(ms)) => {
                let writes = if frames == 1 { "write" } else { "writes" };
                format!("{frames} {writes}, {}, {ms} ms", show_bytes(bytes))
            }
            _ => "-".to_owned(),
        };
        let (name, role, state, url) = (text("id"), text("role"), text("state"), text("url"));
        writeln!(out, "{name:<20}  {role:<8}  {state:<9}  {url:<32}  {behind}")
            .expect("writing to a string does not fail");
    }
    for node in reply["nodes"].as_array().into_iter().flatten() {
        if let (Some(name), Some(problem)) = (node["id"].as_str(), node["problem"].as_str()) {
            writeln!(out, "{name}: {problem}").expect("writing to a string does not fail");
        }
    }
    if let Some(problem) = reply["problem"].as_str().filter(|_| has_primary) {
        writeln!(out, "\nWRITES DO NOT COMMIT: {problem}").expect("writing to a string does not fail");
    }
    if !has_primary {
        let nodes: Vec<_> =
            reply["nodes"].as_array().into_iter().flatten().filter(|node| node["votes"] != false).collect();
        let answering = nodes.iter().filter(|node| node["state"] != "silent").count();
        let (of, needed) = (nodes.len(), nodes.len() / 2 + 1);
        let what = if answering < needed { "NOTHING CAN BE WRITTEN" } else { "A PRIMARY IS BEING ELECTED" };
        writeln!(out, "\n{what}: {answering} of {of} nodes answer, {needed} are needed")
            .expect("writing to a string does not fail");
    }
    if !reply["cluster"].is_null() {
        out = out + "\n" + &sets(&reply["cluster"]);
    }
    if !reply["zones"].is_null() {
        out = out + "\n" + &zone_commands::describe(&reply);
    }
    for spare in reply["spares"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        writeln!(out, "spare: {spare} replaces a node that fails")
            .expect("writing to a string does not fail");
    }
    Ok((out + &summary(&reply, node), is_writable))
}

/// The verdict, and the format version of the set that has answered. Earlier releases may report neither.
fn summary(status: &Value, node: &Address) -> String {
    let verdict = Verdict::deserialize(&status["verdict"])
        .map(|verdict| {
            let commands = verdict.findings.iter().filter_map(|finding| {
                let run = finding.run.as_ref()?.replace("THIS-NODE", &node.to_string());
                Some(format!("next: {} {run}\n", finding.next.as_ref()?))
            });
            format!("verdict: {verdict}\n{}", commands.collect::<String>())
        })
        .unwrap_or_default();
    let version = status["format_version"].as_u64().unwrap_or(1);
    let autoscale = &status["autoscale"];
    let mode = if autoscale["automatic"] == true { "" } else { " (advice only)" };
    let size = autoscale["reason"]
        .as_str()
        .map(|reason| format!("wanted nodes: {}{mode}. {reason}\n", autoscale["wanted_nodes"]))
        .unwrap_or_default();
    let running = operations(status)
        .iter()
        .map(|running| format!("operation: {running}\n"))
        .collect::<Vec<_>>()
        .concat();
    format!("{running}{size}{verdict}format {}\n", describe_format(version.try_into().unwrap_or(u16::MAX)))
}

/// The replica sets of a cluster, and the slots that are moving.
fn sets(cluster: &Value) -> String {
    let mut out = format!(
        "{:<4}  {:>6}  {:>5}  {:<16}  {:>9}  {:>8}  nodes, the primary first\n",
        "set", "weight", "slots", "copies of a key", "data", "reads/s"
    );
    let line = |out: &mut String, text: std::fmt::Arguments<'_>| {
        out.write_fmt(format_args!("{text}\n")).expect("writing to a string does not fail");
    };
    let all = |of: &Value, name: &str| of[name].as_array().cloned().unwrap_or_default();
    for set in all(cluster, "sets") {
        let (nodes, own) = (all(&set, "nodes"), if set["number"] == cluster["own"] { "*" } else { "" });
        let url = |node: &Value| {
            let silent = if node["state"] == "silent" { " (SILENT)" } else { "" };
            format!("{}{silent}", node["url"].as_str().unwrap_or_default())
        };
        let urls: Vec<String> = nodes.iter().map(url).collect();
        // All nodes of a set have the same data, and share the reads.
        let data = nodes.iter().filter_map(|node| node["bytes"].as_u64()).max();
        let data = data.map_or_else(|| "-".to_owned(), show_bytes);
        let reads: u64 = nodes.iter().filter_map(|node| node["reads_per_second"].as_u64()).sum();
        let copies = if nodes.len() > 1 { nodes.len().to_string() } else { "1: NO COPY".to_owned() };
        let (number, weight, slots) = (&set["number"], set["weight"].to_string(), set["slots"].to_string());
        let number = format!("{number}{own}");
        line(
            &mut out,
            format_args!(
                "{number:<4}  {weight:>6}  {slots:>5}  {copies:<16}  {data:>9}  {reads:>8}  {}",
                urls.join(" ")
            ),
        );
    }
    for listed in all(cluster, "moves") {
        let (slots, from, to) = (&listed["slots"], &listed["from"], &listed["to"]);
        line(&mut out, format_args!("moving {slots} slots from set {from} to set {to}"));
    }
    if let Some(problem) = cluster["problem"].as_str() {
        line(&mut out, format_args!("WARNING: {problem}"));
    }
    out
}

/// Changes the share of a replica set in the keys of its cluster.
///
/// # Errors
/// As [`status`].
pub fn weigh(node: &Address, set: u16, weight: u32) -> Result<String> {
    ask(node, Method::POST, &format!("/cluster/sets/{set}?weight={weight}"), None)?;
    Ok(match weight {
        0 => format!(
            "the keys of set {set} move to the other sets; stop its nodes when `cluster status` no longer shows it\n"
        ),
        _ => format!("set {set} now has the weight {weight}, and keys move until the shares match\n"),
    })
}

/// Removes a replica set that is lost for good from its cluster.
///
/// # Errors
/// As [`status`].
pub fn forget(node: &Address, set: u16) -> Result<String> {
    ask(node, Method::DELETE, &format!("/cluster/sets/{set}"), None)?;
    Ok(format!("set {set} was removed from the cluster, and its entries are lost\n"))
}

/// Upgrades the format of all replica sets, or of a single node.
pub(crate) fn upgrade(node: &Address, to: Option<u16>) -> Result<String> {
    let query = to.map(|version| format!("?to={version}")).unwrap_or_default();
    with_progress(node, || ask(node, Method::POST, &format!("/cluster/upgrade{query}"), None))?;
    Ok(format!("all data has format version {} or later\n", to.unwrap_or(FORMAT_COLLECTIONS)))
}

/// Adds a node, or puts it in the place of the one with its name or address.
///
/// # Errors
/// As [`status`].
pub fn add(node: &Address, new: &Address) -> Result<String> {
    let status = change(node, Some(new), None)?;
    Ok(format!("{new} is a member of the replica set now: it has all data, and {}\n", vote_of(&status, new)))
}

/// Puts a new node in the place of the one with this name.
///
/// # Errors
/// As [`status`].
pub fn replace(node: &Address, name: &str, new: &Address) -> Result<String> {
    let status = change(node, Some(new), Some(plain(name)?))?;
    Ok(format!(
        "{new} has replaced {name} in the replica set: it has all data, and {}. Stop {name}\n",
        vote_of(&status, new)
    ))
}

/// Says whether a new member votes.
fn vote_of(status: &Value, new: &Address) -> &'static str {
    let is_remote = |member: &Value| member["url"] == *new.to_string() && member["votes"] == false;
    if members(status).any(is_remote) { "follows without a vote" } else { "votes" }
}

/// Makes the node of this name the primary.
///
/// # Errors
/// As [`status`].
pub fn transfer(node: &Address, name: &str) -> Result<String> {
    ask(node, Method::POST, &format!("/cluster/primary?name={}", plain(name)?), None)?;
    Ok(format!("{name} is the primary now\n"))
}

/// Removes a node.
///
/// # Errors
/// As [`status`].
pub fn remove(node: &Address, name: &str) -> Result<String> {
    change(node, None, Some(plain(name)?))?;
    Ok(format!("{name} was removed from the replica set: stop it\n"))
}

/// A name that leads to no other route.
fn plain(name: &str) -> Result<&str> {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"._-:".contains(&b);
    match !name.is_empty() && name.bytes().all(is_plain) {
        true => Ok(name),
        false => Err(Error::invalid(format!(
            "a node has a name of letters, digits, dots, colons and dashes, got={name:?}"
        ))),
    }
}
