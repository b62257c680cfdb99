//! `cluster zones`, `cluster switch` and `cluster recover --zone`. Each waits until all sets follow the new policy.

use std::{collections::BTreeMap, thread, time::Duration};

use emberkeep_client::internal::Address;
use emberkeep_storage::UnixMillis;
use hyper::Method;
use tokio::time::Instant;

use super::{
    node::{ask_for, ask_status},
    progress::say,
    waiting::with_progress,
};
use crate::{
    date,
    error::{Code, Error, Result},
    node::operations::Kind,
    placement::zone_policy::ZonePolicy,
    replies::cluster::{ListedNode, Member, Recovery, Seat, SeatLag, SetReport, Status, Zones},
    settings::units::show_bytes,
};

const POLL: Duration = Duration::from_millis(200);
const SAY_EVERY: Duration = Duration::from_secs(2);
/// The wait ends when the reason for it has not changed for this time. That of a startup changes with its progress.
const STALLED_AFTER: Duration = Duration::from_secs(90);
/// A member that reports no recovery for this time has stayed in its old set.
const UNDONE_AFTER: Duration = Duration::from_secs(5);

pub(crate) fn show(node: &Address) -> Result<String> {
    Ok(describe(&ask_status(node)?)
        .unwrap_or_else(|| "no node has a zone: start them with --zone\n".to_owned()))
}

pub(crate) fn set(node: &Address, primary: Option<&str>, voting: &[String]) -> Result<String> {
    let voting = (!voting.is_empty()).then(|| format!("voting={}", voting.join(",")));
    let query = Vec::from_iter(primary.map(|zone| format!("primary={zone}")).into_iter().chain(voting));
    change(node, &format!("/cluster/zones?{}", query.join("&")))
}

pub(crate) fn switch(node: &Address, zone: &str) -> Result<String> {
    change(node, &format!("/cluster/switch?zone={zone}"))
}

fn change(node: &Address, target: &str) -> Result<String> {
    let stored: Zones = ask_for(node, Method::POST, target)?;
    with_progress(node, || until_followed(node, &stored.policy, &Recovery::default()))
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
    let recovery: Recovery = with_progress(node, || ask_for(node, Method::POST, &target))?;
    let kept: String = recovery.sets.iter().map(describe_remains).collect();
    if !accepts_loss {
        return Ok(
            kept + "Nothing was changed. To continue from these writes, and lose later ones, add --accept-data-loss\n"
        );
    }
    let wanted =
        ZonePolicy { revision: recovery.revision, primary: Some(zone.to_owned()), ..ZonePolicy::default() };
    let warning = "Keep clients away from the other nodes: they take writes until they reach this zone.";
    match with_progress(node, || until_followed(node, &wanted, &recovery)) {
        Ok(zones) => Ok(format!("{kept}{zones}Zone {zone} takes writes now. {warning}\n")),
        Err(error) => {
            Err(Error::new(error.code(), format!("{}\nThe plan was:\n{kept}{warning}", error.detail())))
        }
    }
}

fn describe_remains(report: &SetReport) -> String {
    let SetReport { set, members, answering, last_contact_age_ms: contact, .. } = report;
    let problem = report.problem.as_deref();
    let (Some(source), Some(lsn), Some(at)) = (&report.source, &report.last_seq, report.last_write_ms) else {
        let problem = problem.unwrap_or_default();
        return format!(
            "set {set}: LOST, because {problem}; after a recovery, remove it with `cluster forget`\n"
        );
    };
    format!(
        "set {set}: {answering} of {members} members answer; last write at {} on {source}, lsn {lsn}; last contact with a primary {}{}\n",
        date::time(UnixMillis(at)),
        contact.map_or_else(|| "before their restart".to_owned(), |ms| format!("{} s ago", ms / 1000)),
        problem.map(|problem| format!("; WARNING: {problem}")).unwrap_or_default(),
    )
}

/// Waits until all sets follow the policy, except those that the recovery has lost.
fn until_followed(node: &Address, wanted: &ZonePolicy, recovery: &Recovery) -> Result<String> {
    let lost = Vec::from_iter(
        recovery.sets.iter().filter(|set| set.source.is_none()).map(|set| Zones::label(set.set)),
    );
    let (mut reason, mut since, mut recovering_at) = (String::new(), Instant::now(), Instant::now());
    let mut said_at = Instant::now();
    while since.elapsed() < STALLED_AFTER {
        let status = ask_status(node);
        let running = status.as_ref().map(Status::operations).unwrap_or_default();
        if running.iter().any(|operation| operation.kind == Kind::Copy && !operation.stalled) {
            since = Instant::now();
        }
        if status.is_err()
            || running.iter().any(|operation| matches!(operation.kind, Kind::Recovery | Kind::Copy))
        {
            recovering_at = Instant::now();
        }
        let now = match &status {
            Ok(status @ Status { zones: Some(zones), .. }) if zones.policy.revision >= wanted.revision => {
                check_not_replaced(wanted, &zones.policy, recovery)?;
                let pending =
                    zones.pending.iter().find(|why| !lost.iter().any(|label| why.starts_with(label)));
                let Some(why) = pending.cloned().or_else(|| uninvited(recovery, status)) else {
                    return Ok(describe(status).unwrap_or_default());
                };
                why
            }
            Ok(_) if recovery.recovered && recovering_at.elapsed() > UNDONE_AFTER => {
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

/// Fails if a later command has replaced the policy with a different one.
fn check_not_replaced(wanted: &ZonePolicy, stored: &ZonePolicy, recovery: &Recovery) -> Result<()> {
    if wanted.primary == stored.primary && (wanted.voting == stored.voting || recovery.recovered) {
        return Ok(());
    }
    Err(Error::new(Code::Behind, format!("a later command has replaced the setting with this one: {stored}")))
}

/// Names a recovered set in which not all survivors vote yet. At first, its founder is its only member.
fn uninvited(recovery: &Recovery, status: &Status) -> Option<String> {
    seats(status).into_iter().find_map(|(number, seats)| {
        let planned =
            recovery.sets.iter().find(|planned| planned.set == number && planned.source.is_some())?;
        let voters = seats.iter().filter(|(_, seat)| seat.votes).count();
        (voters < planned.answering).then(|| format!("set {number}: not all survivors vote yet"))
    })
}

/// The number of each set, with the name and the seat of each of its nodes.
fn seats(status: &Status) -> Vec<(u16, Vec<(String, Seat)>)> {
    let listed = |node: &ListedNode| (node.url.clone(), node.seat.clone().unwrap_or_default());
    let member = |member: &Member| {
        let lag = member.lag.and_then(|lag| Some(SeatLag { ms: lag.ms?, bytes: lag.bytes }));
        (member.id.clone(), Seat { zone: member.zone.clone(), votes: member.votes == Some(true), lag })
    };
    match &status.cluster {
        Some(cluster) => {
            cluster.sets.iter().map(|set| (set.number, set.nodes.iter().map(listed).collect())).collect()
        }
        None => vec![(1, status.members().map(member).collect())],
    }
}

/// The table of the zones, if there are any.
pub(super) fn describe(status: &Status) -> Option<String> {
    let Zones { policy, pending } = status.zones.as_ref()?;
    let mut rows = BTreeMap::<(String, u16), Vec<(String, Seat)>>::new();
    for (number, seats) in seats(status) {
        for (name, seat) in seats {
            rows.entry((seat.zone.as_deref().unwrap_or("-").to_owned(), number))
                .or_default()
                .push((name, seat));
        }
    }
    let mut out = format!("{:<16}  {:<4}  {:<7}  {:<20}  nodes\n", "zone", "set", "votes", "behind");
    for ((zone, set), nodes) in rows {
        let (names, seats): (Vec<_>, Vec<_>) = nodes.into_iter().unzip();
        let votes = format!("{} of {}", seats.iter().filter(|seat| seat.votes).count(), seats.len());
        let lag = seats.iter().filter_map(|seat| seat.lag).min().map_or_else(
            || "-".to_owned(),
            |SeatLag { ms, bytes }| format!("{:.2} s, {}", ms as f64 / 1e3, show_bytes(bytes)),
        );
        out += &format!("{zone:<16}  {set:<4}  {votes:<7}  {lag:<20}  {}\n", names.join(" "));
    }
    out += &format!("{policy}\n");
    out.extend(pending.iter().map(|why| format!("not followed yet by {why}\n")));
    Some(out)
}
