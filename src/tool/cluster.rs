//! The requests of `cluster` to a running node: replica sets and their members.

use emberkeep_client::internal::Address;
use hyper::Method;

use super::{
    members::change,
    node::{ask, ask_status, read},
    waiting::with_progress,
    zone_commands,
};
use crate::{
    error::{Error, Result},
    node::upgrade::describe_format,
    replies::{
        cluster::{Autoscale, Cluster, ListedNode, ListedSet, Member, SlotMove, Status},
        node::{AnyVerdict, Lag},
    },
    settings::units::show_bytes,
};

/// The members of a node's replica set, as a table or as JSON, and whether every set takes writes.
///
/// # Errors
/// `Io` if the node does not answer; `InvalidArgument` with its reply if it refuses.
pub(crate) fn status(node: &Address, as_json: bool) -> Result<(String, bool)> {
    let reply = ask(node, Method::GET, "/cluster/status", None)?;
    let status: Status = match read(node, reply.clone()) {
        // A script may understand the reply of a later release.
        Err(_) if as_json => return Ok((format!("{reply:#}\n"), false)),
        status => status?,
    };
    let set = &status.set;
    // A set of one node has no election.
    let has_primary = set.primary.is_some() || set.nodes.is_none();
    let is_writable = has_primary
        && set.writable != Some(false)
        && !status.verdict.as_ref().is_some_and(AnyVerdict::refuses_writes);
    if as_json {
        return Ok((format!("{reply:#}\n"), is_writable));
    }
    if let Some(problem) = set.problem.as_ref().filter(|_| set.removed) {
        return Ok((format!("{problem}\n"), false));
    }
    if set.nodes.is_none() {
        let sets = sets(status.cluster.as_ref().unwrap_or(&Cluster::default()));
        return Ok((sets + &summary(&status, node), is_writable));
    }
    let mut out = members(&status);
    if !has_primary {
        let voters = Vec::from_iter(status.members().filter(|member| member.votes != Some(false)));
        let answering = voters.iter().filter(|member| member.state != "silent").count();
        let (of, needed) = (voters.len(), voters.len() / 2 + 1);
        let what = if answering < needed { "NOTHING CAN BE WRITTEN" } else { "A PRIMARY IS BEING ELECTED" };
        out += &format!("\n{what}: {answering} of {of} nodes answer, {needed} are needed\n");
    } else if let Some(problem) = &set.problem {
        out += &format!("\nWRITES DO NOT COMMIT: {problem}\n");
    }
    for table in [status.cluster.as_ref().map(sets), zone_commands::describe(&status)].into_iter().flatten() {
        out += &format!("\n{table}");
    }
    out.extend(status.spares.iter().map(|spare| format!("spare: {spare} replaces a node that fails\n")));
    Ok((out + &summary(&status, node), is_writable))
}

/// The table of the members, and their problems.
fn members(status: &Status) -> String {
    let mut out = format!("{:<20}  {:<8}  {:<9}  {:<32}  behind\n", "name", "role", "state", "url");
    for Member { id, role, state, url, lag, .. } in status.members() {
        let behind = match *lag {
            Some(Lag { frames, bytes, ms: Some(ms) }) => {
                let writes = if frames == 1 { "write" } else { "writes" };
                format!("{frames} {writes}, {}, {ms} ms", show_bytes(bytes))
            }
            _ => "-".to_owned(),
        };
        let url = url.as_deref().unwrap_or_default();
        out += &format!("{id:<20}  {role:<8}  {state:<9}  {url:<32}  {behind}\n");
    }
    out.extend(
        status.members().filter_map(|member| Some(format!("{}: {}\n", member.id, member.problem.as_ref()?))),
    );
    out
}

/// The verdict, and the format version of the set that has answered. Earlier releases may report neither.
fn summary(status: &Status, node: &Address) -> String {
    let mut out =
        String::from_iter(status.operations().iter().map(|running| format!("operation: {running}\n")));
    if let Some(Autoscale { automatic, wanted_nodes, reason, .. }) = &status.autoscale {
        let mode = if *automatic { "" } else { " (advice only)" };
        out += &format!("wanted nodes: {wanted_nodes}{mode}. {reason}\n");
    }
    if let Some(verdict) = status.verdict.as_ref().and_then(AnyVerdict::known) {
        out += &format!("verdict: {verdict}\n");
        let notes = verdict
            .findings
            .iter()
            .skip(1)
            .filter(|finding| finding.level == crate::node::finding::Severity::Ok);
        out.extend(notes.map(|finding| format!("note: {finding}\n")));
        out.extend(verdict.findings.iter().filter_map(|finding| {
            let run = finding.run.as_ref()?.replace("THIS-NODE", &node.to_string());
            Some(format!("next: {} {run}\n", finding.next.as_ref()?))
        }));
    }
    format!("{out}format {}\n", describe_format(status.format_version.unwrap_or(1)))
}

/// The replica sets of a cluster, and the slots that are moving.
fn sets(cluster: &Cluster) -> String {
    let mut out = format!(
        "{:<4}  {:>6}  {:>5}  {:<16}  {:>9}  {:>8}  nodes, the primary first\n",
        "set", "weight", "slots", "copies of a key", "data", "reads/s"
    );
    for ListedSet { number, weight, slots, nodes, .. } in &cluster.sets {
        let url = |node: &ListedNode| {
            let silent = if node.state.as_deref() == Some("silent") { " (SILENT)" } else { "" };
            format!("{}{silent}", node.url)
        };
        let urls = Vec::from_iter(nodes.iter().map(url)).join(" ");
        // All nodes of a set have the same data, and share the reads.
        let data =
            nodes.iter().filter_map(|node| node.bytes).max().map_or_else(|| "-".to_owned(), show_bytes);
        let reads: u64 = nodes.iter().filter_map(|node| node.reads_per_second).sum();
        let copies = if nodes.len() > 1 { nodes.len().to_string() } else { "1: NO COPY".to_owned() };
        let number = format!("{number}{}", if *number == cluster.own { "*" } else { "" });
        out +=
            &format!("{number:<4}  {weight:>6}  {slots:>5}  {copies:<16}  {data:>9}  {reads:>8}  {urls}\n");
    }
    for SlotMove { from, to, slots } in &cluster.moves {
        out += &format!("moving {slots} slots from set {from} to set {to}\n");
    }
    out.extend(cluster.problem.iter().map(|problem| format!("WARNING: {problem}\n")));
    out
}

/// Changes the share of a replica set in the keys of its cluster.
///
/// # Errors
/// As [`status`].
pub(crate) fn weigh(node: &Address, set: u16, weight: u32) -> Result<String> {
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
pub(crate) fn forget(node: &Address, set: u16) -> Result<String> {
    ask(node, Method::DELETE, &format!("/cluster/sets/{set}"), None)?;
    Ok(format!("set {set} was removed from the cluster, and its entries are lost\n"))
}

/// Upgrades the format of all replica sets, or of a single node.
pub(crate) fn upgrade(node: &Address, version: u16) -> Result<String> {
    with_progress(node, || ask(node, Method::POST, &format!("/cluster/upgrade?to={version}"), None))?;
    Ok(format!("all data has format version {version} or later\n"))
}

/// Adds a node, or puts it in the place of the one with its name or address.
///
/// # Errors
/// As [`status`].
pub(crate) fn add(node: &Address, new: &[Address]) -> Result<String> {
    if !ask_status(node)?.replica_set {
        let target =
            format!("/cluster/nodes?url={}", Vec::from_iter(new.iter().map(Address::to_string)).join(","));
        with_progress(node, || ask(node, Method::POST, &target, None))?;
        return Ok(format!(
            "{node} is in a replica set now, and all its members have the data\n\
             put all members into the --peers of each node, so that one that loses its disk does not begin alone\n"
        ));
    }
    let add = |new| {
        let status = change(node, Some(new), None)?;
        Ok(format!(
            "{new} is a member of the replica set now: it has all data, and {}\n",
            vote_of(&status, new)
        ))
    };
    new.iter().map(add).collect()
}

/// Puts a new node in the place of the one with this name.
///
/// # Errors
/// As [`status`].
pub(crate) fn replace(node: &Address, name: &str, new: &Address) -> Result<String> {
    let status = change(node, Some(new), Some(plain(name)?))?;
    Ok(format!(
        "{new} has replaced {name} in the replica set: it has all data, and {}. Stop {name}\n",
        vote_of(&status, new)
    ))
}

/// Says whether a new member votes.
fn vote_of(status: &Status, new: &Address) -> &'static str {
    let is_remote = |member: &Member| member.url == Some(new.to_string()) && member.votes == Some(false);
    if status.members().any(is_remote) { "follows without a vote" } else { "votes" }
}

/// Makes the node of this name the primary.
///
/// # Errors
/// As [`status`].
pub(crate) fn transfer(node: &Address, name: &str) -> Result<String> {
    ask(node, Method::POST, &format!("/cluster/primary?name={}", plain(name)?), None)?;
    Ok(format!("{name} is the primary now\n"))
}

/// Removes a node.
///
/// # Errors
/// As [`status`].
pub(crate) fn remove(node: &Address, name: &str) -> Result<String> {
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
