//! `cluster zones`, `cluster switch` and `cluster recover --zone`. Each waits until all sets follow the new policy.

use std::{collections::BTreeMap, thread, time::Duration};

use emberkeep_client::Address;
use emberkeep_storage::UnixMillis;
use hyper::Method;
use serde_json::Value;
use tokio::time::Instant;

use super::{
    node::ask,
    progress::say,
    waiting::{operations, with_progress},
};
use crate::{
    config::units::show_bytes,
    node::{
        date,
        error::{Code, Error, Result},
        operations::Kind,
    },
    placement::zone_policy::ZonePolicy,
};

const POLL: Duration = Duration::from_millis(200);
const SAY_EVERY: Duration = Duration::from_secs(2);
/// The wait ends when the reason for it has not changed for this time. That of a startup changes with its progress.
const STALLED_AFTER: Duration = Duration::from_secs(90);
/// A member that reports no recovery for this time has stayed in its old set.
const UNDONE_AFTER: Duration = Duration::from_secs(5);

pub(crate) fn show(node: &Address) -> Result<String> {
    let zones = describe(&ask(node, Method::GET, "/cluster/status", None)?);
    Ok(if zones.is_empty() { "no node has a zone: start them with --zone\n".to_owned() } else { zones })
}

pub(crate) fn set(node: &Address, primary: Option<&str>, voting: &[String]) -> Result<String> {
    let voting = (!voting.is_empty()).then(|| format!("voting={}", voting.join(",")));
    let query = Vec::from_iter(primary.map(|zone| format!("primary={zone}")).into_iter().chain(voting));
    until_followed(node, &ask(node, Method::POST, &format!("/cluster/zones?{}", query.join("&")), None)?)
}

pub(crate) fn switch(node: &Address, zone: &str) -> Result<String> {
    until_followed(node, &ask(node, Method::POST, &format!("/cluster/switch?zone={zone}"), None)?)
}

pub(crate) fn recover(
    node: &Address,
    zone: &str,
    accepts_loss: bool,
    allows_missing: bool,
) -> Result<String> {
    let target = format!(
        "/cluster/recover?zone={zone}&accept_data_loss={accepts_loss}&allow_missing={allows_missing}"
    );
    let mut reply = with_progress(node, || ask(node, Method::POST, &target, None))?;
    let kept: String = all(&reply["sets"]).map(describe_remains).collect();
    if !accepts_loss {
        return Ok(
            kept + "Nothing was changed. To continue from these writes, and lose later ones, add --accept-data-loss\n"
        );
    }
    reply["primary"] = zone.into();
    let warning = "Keep clients away from the other nodes: they take writes until they reach this zone.";
    match until_followed(node, &reply) {
        Ok(zones) => Ok(format!("{kept}{zones}Zone {zone} takes writes now. {warning}\n")),
        Err(error) => {
            Err(Error::new(error.code(), format!("{}\nThe plan was:\n{kept}{warning}", error.detail())))
        }
    }
}

fn describe_remains(set: &Value) -> String {
    let problem = set["problem"].as_str();
    let (Some(source), Some(lsn), Some(at)) =
        (set["source"].as_str(), set["last_seq"].as_str(), set["last_write_ms"].as_u64())
    else {
        return format!(
            "set {}: LOST, because {}; after a recovery, remove it with `cluster forget`\n",
            set["set"],
            problem.unwrap_or_default()
        );
    };
    let contact = set["last_contact_age_ms"].as_u64();
    format!(
        "set {}: {} of {} members answer; last write at {} on {source}, lsn {lsn}; last contact with a primary {}{}\n",
        set["set"],
        set["answering"],
        set["members"],
        date::time(UnixMillis(at)),
        contact.map_or_else(|| "before their restart".to_owned(), |ms| format!("{} s ago", ms / 1000)),
        problem.map(|problem| format!("; WARNING: {problem}")).unwrap_or_default(),
    )
}

/// Waits for the policy in the reply to a command.
fn until_followed(node: &Address, reply: &Value) -> Result<String> {
    with_progress(node, || poll(node, reply))
}

fn poll(node: &Address, reply: &Value) -> Result<String> {
    let lost: Vec<_> = all(&reply["sets"])
        .filter(|set| set["source"].is_null())
        .map(|set| format!("set {}:", set["set"]))
        .collect();
    let (mut reason, mut since, mut recovering_at) = (String::new(), Instant::now(), Instant::now());
    let mut said_at = Instant::now();
    while since.elapsed() < STALLED_AFTER {
        let status = ask(node, Method::GET, "/cluster/status", None);
        let running = status.as_ref().map(operations).unwrap_or_default();
        if running.iter().any(|operation| operation.kind == Kind::Copy && !operation.stalled) {
            since = Instant::now();
        }
        // Release 0.2.0 lists no operations.
        if !status.as_ref().is_ok_and(|status| status["operations"].is_array())
            || running.iter().any(|operation| matches!(operation.kind, Kind::Recovery | Kind::Copy))
        {
            recovering_at = Instant::now();
        }
        let now = match &status {
            Ok(status) if status["zones"]["revision"].as_u64() >= reply["revision"].as_u64() => {
                check_not_replaced(reply, &status["zones"])?;
                let mut pending = texts(&status["zones"]["pending"])
                    .filter(|why| !lost.iter().any(|set| why.starts_with(set)));
                let Some(why) = pending.next().or_else(|| uninvited(reply, status)) else {
                    return Ok(describe(status));
                };
                why
            }
            Ok(_) if reply["recovered"] == true && recovering_at.elapsed() > UNDONE_AFTER => {
                let what = "has stayed in its old set, because the recovery was interrupted or the other site is back: \
                            see `cluster status`";
                return Err(Error::new(Code::Behind, format!("{node} {what}")));
            }
            Ok(_) => format!("{node} does not have it yet"),
            Err(error) => error.detail().to_owned(),
        };
        if now != reason {
            // A node that loads its data lists no operations.
            if status.is_err() && said_at.elapsed() > SAY_EVERY {
                say(&now);
                said_at = Instant::now();
            }
            (reason, since) = (now, Instant::now());
        }
        thread::sleep(POLL);
    }
    Err(Error::new(
        Code::OutcomeUnknown,
        format!("the change is stored, and the nodes continue with it, but it is not complete: {reason}"),
    ))
}

/// A later command with the same setting does no harm.
fn check_not_replaced(wanted: &Value, zones: &Value) -> Result<()> {
    let (asked, stored) = (policy(wanted), policy(zones));
    if asked.primary == stored.primary && (asked.voting == stored.voting || wanted["recovered"] == true) {
        return Ok(());
    }
    Err(Error::new(Code::Behind, format!("a later command has replaced the setting with this one: {stored}")))
}

fn policy(zones: &Value) -> ZonePolicy {
    ZonePolicy {
        revision: zones["revision"].as_u64().unwrap_or_default(),
        primary: zones["primary"].as_str().map(str::to_owned),
        voting: texts(&zones["voting"]).collect(),
    }
}

/// The founder of a recovered set is its only member at first.
fn uninvited(reply: &Value, status: &Value) -> Option<String> {
    sets(status).find_map(|(number, set)| {
        let planned =
            all(&reply["sets"]).find(|planned| planned["set"] == number && !planned["source"].is_null())?;
        let voters = all(&set["nodes"]).filter(|node| node["votes"] == true).count() as u64;
        (voters < planned["answering"].as_u64()?).then(|| format!("set {number}: not all survivors vote yet"))
    })
}

/// The sets in a reply of `/cluster/status`, with their numbers.
fn sets(status: &Value) -> impl Iterator<Item = (u64, &Value)> {
    let only = status["cluster"].is_null().then_some(status);
    all(&status["cluster"]["sets"]).chain(only).map(|set| (set["number"].as_u64().unwrap_or(1), set))
}

/// The zones in a reply of `/cluster/status`. Empty if there are none.
pub(super) fn describe(status: &Value) -> String {
    let zones = &status["zones"];
    if zones["revision"].is_null() {
        return String::new();
    }
    let mut rows = BTreeMap::<(&str, u64), Vec<&Value>>::new();
    for (number, set) in sets(status) {
        for node in all(&set["nodes"]) {
            rows.entry((node["zone"].as_str().unwrap_or("-"), number)).or_default().push(node);
        }
    }
    let row = |((zone, set), nodes): ((&str, u64), Vec<&Value>)| {
        let votes =
            format!("{} of {}", nodes.iter().filter(|node| node["votes"] == true).count(), nodes.len());
        let lag = nodes
            .iter()
            .filter_map(|node| node["lag"]["ms"].as_u64().zip(node["lag"]["bytes"].as_u64()))
            .min();
        let lag = lag.map_or_else(
            || "-".to_owned(),
            |(ms, bytes)| format!("{:.2} s, {}", ms as f64 / 1e3, show_bytes(bytes)),
        );
        let names: Vec<_> =
            nodes.iter().filter_map(|node| node["id"].as_str().or(node["url"].as_str())).collect();
        format!("{zone:<16}  {set:<4}  {votes:<7}  {lag:<20}  {}\n", names.join(" "))
    };
    let head = format!("{:<16}  {:<4}  {:<7}  {:<20}  nodes\n", "zone", "set", "votes", "behind");
    let pending = texts(&zones["pending"]).map(|why| format!("not followed yet by {why}\n"));
    [head]
        .into_iter()
        .chain(rows.into_iter().map(row))
        .chain([format!("{}\n", policy(zones))])
        .chain(pending)
        .collect()
}

fn all(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn texts(array: &Value) -> impl Iterator<Item = String> {
    all(array).filter_map(Value::as_str).map(str::to_owned)
}
