//! `status`: the overview of a node, a replica set or a cluster, as text.

use std::{sync::mpsc, thread, time::Duration};

use emberkeep_client::internal::{Address, Connection};
use hyper::Method;

use super::{
    cluster,
    node::{ask, ask_status, read},
    progress::say,
};
use crate::{
    error::{Code, Error, Result},
    node::finding::{Finding, Severity},
    replies::{
        node::{AnyVerdict, Health},
        overview::{NodeRow, Overview, SetRows, Totals},
    },
    settings::units::show_bytes,
};

const ANSWER_MAX: Duration = Duration::from_secs(10);
const COLUMNS: [&str; 11] =
    ["set", "node", "role", "zone", "state", "behind", "memory", "disk room", "requests/s", "version", "url"];

/// The overview as text or as JSON, and how urgent it is.
///
/// # Errors
/// `Io` if the node does not answer in time; `InvalidArgument` with its reply if it refuses.
pub(crate) fn status(node: &Address, as_json: bool) -> Result<(String, Severity)> {
    let (asked, (sender, answer)) = (node.clone(), mpsc::channel());
    // The thread is not joined, because a frozen node accepts the connection and never replies.
    thread::spawn(move || sender.send(fetch(&asked, as_json)).ok());
    let late = |_| Error::new(Code::Io, format!("no answer from {node} within {} s", ANSWER_MAX.as_secs()));
    answer.recv_timeout(ANSWER_MAX).map_err(late)?
}

fn fetch(node: &Address, as_json: bool) -> Result<(String, Severity)> {
    let reply = match ask(node, Method::GET, "/cluster/overview", None) {
        Err(error) if error.code() != Code::Io && predates_overview(node) => {
            let verdict = ask_status(node)?.verdict;
            say(format_args!("{node} has no overview, so this is its `cluster status`"));
            return Ok((cluster::status(node, as_json)?.0, severity(verdict.as_ref())));
        }
        reply => reply?,
    };
    let overview: Overview = read(node, reply.clone())?;
    let text = if as_json { format!("{reply:#}\n") } else { describe(&overview, node) };
    Ok((text, severity(overview.verdict.as_ref())))
}

/// Sends no key, so a wrong one counts as only one guess.
fn predates_overview(node: &Address) -> bool {
    let reply =
        Connection::to(node, ANSWER_MAX).and_then(|mut open| open.request("GET", "/health", &[], b""));
    let health = reply.ok().and_then(|reply| serde_json::from_slice::<Health>(&reply.body).ok());
    health.is_some_and(|health| ["0.1.", "0.2."].iter().any(|old| health.version.starts_with(old)))
}

fn severity(verdict: Option<&AnyVerdict>) -> Severity {
    match verdict {
        Some(verdict) if verdict.refuses_writes() => Severity::Bad,
        Some(AnyVerdict::Known(verdict)) => verdict.level,
        _ => Severity::Warn,
    }
}

fn describe(overview: &Overview, node: &Address) -> String {
    let mut out = String::new();
    let verdict = overview.verdict.as_ref().and_then(AnyVerdict::known);
    for finding in verdict.iter().flat_map(|verdict| &verdict.findings) {
        let Finding { sentence, reason, next, run, .. } = finding.clone().run_at(Some(node));
        out += &format!("{sentence}\n");
        let details = [reason.map(|reason| format!("The reason: {reason}.")), next, run];
        out.extend(details.iter().flatten().map(|line| format!("  {line}\n")));
    }
    out += &format!("\n{}\n\n{}", totals(&overview.totals), table(&overview.sets));
    // All nodes without `--node-id` have the same name.
    let problem = |row: &NodeRow| {
        Some(format!(
            "{}: {}\n",
            row.name.as_ref().filter(|name| *name != "local").unwrap_or(&row.url),
            row.problem.as_ref()?
        ))
    };
    let mut notes = String::from_iter(overview.sets.iter().flat_map(|set| &set.nodes).filter_map(problem));
    notes.extend(overview.operations.iter().map(|running| format!("operation: {running}\n")));
    notes.extend(overview.spares.iter().map(|spare| format!("spare: {spare}\n")));
    if notes.is_empty() { out } else { format!("{out}\n{notes}") }
}

fn totals(totals: &Totals) -> String {
    let Totals { nodes, answering, keys, connections, requests_per_second, .. } = totals;
    let memory = memory(totals.bytes, totals.max_bytes);
    let note = if totals.partial {
        "\nThese totals are partial, because the figures of some nodes are missing."
    } else {
        ""
    };
    format!(
        "nodes up: {answering} of {nodes}, keys: {keys}, data: {memory}, requests/s: {requests_per_second}, \
         connections: {connections}{note}"
    )
}

fn memory(bytes: u64, max: Option<u64>) -> String {
    show_bytes(bytes) + &max.map(|max| format!(" of {}", show_bytes(max))).unwrap_or_default()
}

/// Leaves out the columns without any value.
fn table(sets: &[SetRows]) -> String {
    let mut rows = vec![COLUMNS.map(|name| Some(name.to_owned()))];
    rows.extend(sets.iter().flat_map(|set| set.nodes.iter().map(|row| cells(set.number, row))));
    let mut lines = vec![String::new(); rows.len()];
    for column in (0..COLUMNS.len()).filter(|column| rows[1..].iter().any(|row| row[*column].is_some())) {
        let texts = rows.iter().map(|row| row[column].as_deref().unwrap_or("-"));
        let width = texts.clone().map(str::len).max().unwrap_or(0);
        lines.iter_mut().zip(texts).for_each(|(line, text)| *line += &format!("{text:<width$}  "));
    }
    lines.iter().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

fn cells(set: Option<u16>, row: &NodeRow) -> [Option<String>; COLUMNS.len()] {
    let figures = &row.figures;
    [
        set.map(|number| number.to_string()),
        row.name.clone(),
        row.role.clone(),
        row.zone.clone(),
        Some(row.state.clone()),
        row.lag_ms.filter(|ms| *ms > 0).map(|ms| format!("{ms} ms")),
        figures.bytes.map(|bytes| match figures.resident_bytes {
            Some(resident) => {
                format!("{}, with the SSD {}", show_bytes(resident), memory(bytes, figures.max_bytes))
            }
            None => memory(bytes, figures.max_bytes),
        }),
        figures.disk_room_bytes.map(show_bytes),
        figures.requests_per_second.map(|rate| rate.to_string()),
        figures.version.clone(),
        Some(row.url.clone()),
    ]
}
