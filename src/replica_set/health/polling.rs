//! Asks the other members for their reports.

use std::{collections::BTreeMap, sync::Arc};

use emberkeep_storage::{Lsn, UnixMillis};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::Instant,
};

use super::report::{Report, unspent};
use crate::{
    node::skew::Skew,
    replica_set::{
        handlers::PeerHandlers,
        timing::{CONNECT_DEADLINE, REPORT_EVERY, RESERVE_WANTED_FOR, tick, ticks},
        transport::{kinds::REPORT, link::LinkError, links::Lane},
    },
};

/// Asks all other members for their reports, each at its own pace.
pub(crate) async fn collect(handlers: Arc<PeerHandlers>) {
    let (mut tasks, mut asking) = (JoinSet::new(), BTreeMap::<u64, AbortHandle>::new());
    let mut withdrawn_at = Instant::now();
    loop {
        let others = handlers.consensus.others();
        asking.extract_if(.., |id, _| !others.contains_key(id)).for_each(|(_, task)| task.abort());
        handlers.links.reports.retain(|id| others.contains_key(id));
        if handlers.node.engine().tier().is_some() {
            let limits = handlers
                .links
                .reports
                .all()
                .into_values()
                .filter_map(|answered| answered.report?.max_resident);
            handlers.node.engine().set_peers_resident(limits.min());
        }
        if let Some(bytes) = handlers.node.engine().wanted_reserve() {
            handlers.reserve(bytes);
        }
        limit_to_quorum(&handlers);
        if withdrawn_at.elapsed() >= RESERVE_WANTED_FOR {
            withdrawn_at = Instant::now();
            handlers.node.engine().withdraw_wanted_reserve();
        }
        while tasks.try_join_next().is_some() {}
        for id in others.into_keys() {
            asking.entry(id).or_insert_with(|| tasks.spawn(ask(handlers.clone(), id)));
        }
        tick().await;
    }
}

/// Makes the engine refuse producers before its followers are full, and hold them back while the followers lag. So the followers
/// still take deletes.
fn limit_to_quorum(handlers: &PeerHandlers) {
    let (voters, progress) = (handlers.consensus.voters(), handlers.consensus.progress());
    let is_copying = |id: &u64| progress.get(id).is_some_and(|known| known.answers && known.behind.is_none());
    let able = voters.iter().copied().filter(|id| !is_copying(id));
    // This member is part of the quorum, so half of the voters are enough.
    let capacity = handlers.links.reports.capacity_of(voters.len() / 2, able.clone());
    handlers.node.engine().set_peers_capacity(capacity);
    let last_long = handlers.consensus.last_long();
    let reserve = handlers.links.reports.reserved_by(voters.len() / 2, able.clone(), last_long);
    let (durable, own) = (handlers.consensus.durable_entry().index, handlers.consensus.reserved());
    let possible = handlers.links.reports.reservable_by(voters.len() / 2, able.clone());
    handlers.node.engine().set_possible_reserve(possible.min(handlers.reservable()));
    handlers.node.engine().set_quorum_reserve(reserve.min(unspent(durable, own, last_long)));
    // This comes last, so that producers that were held for full followers are refused.
    handlers.data.apply_lag.note_applied(handlers.links.reports.applied_by(voters.len() / 2, able).map(Lsn));
}

/// Decodes a report that was made between two readings of the system clock.
fn read(bytes: &[u8], asked: UnixMillis, answered: UnixMillis) -> Result<Report, String> {
    let report: Report = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    let skew = report.clock_ms.map(|remote| Skew::measure(asked, UnixMillis(remote), answered));
    Ok(Report { skew: skew.unwrap_or_default(), ..report })
}

async fn ask(handlers: Arc<PeerHandlers>, id: u64) {
    let (links, within) = (&handlers.links, handlers.consensus.timing().election);
    let clock = || handlers.node.engine().moment().now();
    let mut run = None;
    loop {
        let (asked_at, mut has_answered) = (Instant::now(), false);
        if let Some(member) = handlers.consensus.members().remove(&id) {
            let (http, asked) = (links.address(id, &member), clock());
            let wanted = handlers.node.engine().wanted_reserve();
            let request = wanted.map_or(vec![], |bytes| bytes.to_le_bytes().to_vec());
            let reply = links.call((id, &member), Lane::Reports, REPORT, request, within).await;
            // A quick failure to connect counts as a refusal. A timeout does not: a slow link or a busy machine may cause it.
            // Nor does a failure at an address that the member has left.
            let is_refused = matches!(reply, Err(LinkError::NotSent(_)))
                && links.address(id, &member) == http
                && asked_at.elapsed() < within.min(CONNECT_DEADLINE) / 2;
            let answer = match reply {
                Ok(bytes) => read(&bytes, asked, clock()).map(Some),
                Err(LinkError::Refused(_)) => Ok(None),
                Err(error) => Err(error.to_string()),
            };
            let report = answer.as_ref().ok().and_then(Option::as_ref);
            if let Some(report) = report.filter(|report| !report.recovered_by.is_empty()) {
                handlers.yield_to(&report.recovered_by).await;
            }
            if let Some(sizing) =
                report.and_then(|report| report.sizing.clone()).filter(|_| !handlers.is_primary())
            {
                handlers.node.topology().set_sizing(sizing);
            }
            let has_restarted = report
                .is_some_and(|report| run.replace(report.run).is_some_and(|before| before != report.run));
            if is_refused || has_restarted {
                handlers.consensus.note_gone(id);
            }
            has_answered = answer.is_ok();
            if has_answered {
                // A connection takes up to five round trips, which an election has no time for.
                [Lane::Signals, Lane::Entries]
                    .into_iter()
                    .for_each(|lane| links.network.connect((id, &http), lane));
            }
            links.reports.note(id, http, asked_at, answer);
            limit_to_quorum(&handlers);
        }
        tokio::select! {
            biased;
            () = ticks(REPORT_EVERY.saturating_sub(asked_at.elapsed())) => {}
            () = handlers.data.apply_lag.wants_report(), if has_answered => {}
        }
    }
}
