//! Finds members that have moved, and stores their new addresses in the membership.
//!
//! A member is its id, not its address. While one does not answer, the others ask every address that they know of who is there:
//! those in `--peers`, and those that have recently asked them. An unreachable member asks too, which tells the others
//! where it is. An address is given up only while it does not answer, or names another one, so a clone cannot displace its original.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use emberkeep_client::internal::Address;
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::{Instant, timeout_at},
};

use crate::{
    node::role::Member,
    replica_set::{
        handlers::PeerHandlers,
        health::report::{Answered, Seen},
        timing::{HEARTBEAT, HELLO_DEADLINE, SEARCH_EVERY, ticks},
    },
};

/// The most addresses that one search asks.
const ASKED_MAX: usize = 32;

/// Searches while members are missing. `peers`: the addresses of `--peers`.
pub(crate) async fn search(handlers: Arc<PeerHandlers>, peers: Vec<Address>) {
    while !handlers.links.is_fenced() {
        ticks(SEARCH_EVERY).await;
        follow_advertised(&handlers).await;
        let (links, fresh) = (&handlers.links, handlers.links.reports.fresh());
        let (others, own) = (handlers.consensus.others(), handlers.consensus.id());
        let is_missing = |id: &u64| !fresh.contains_key(id) && links.reports.error(*id).is_some();
        let missing: Vec<&Member> =
            others.iter().filter(|(id, _)| is_missing(id)).map(|(_, member)| member).collect();
        let is_overlooked = |answered: &&Answered| {
            answered
                .report
                .as_ref()
                .is_some_and(|report| !report.sees.get(&own).is_some_and(|seen| handlers.is_own(seen)))
        };
        let overlooking =
            fresh.values().filter(is_overlooked).filter_map(|answered| answered.http.parse().ok());
        let mut asked: Vec<Address> = overlooking.collect();
        if !missing.is_empty() {
            let is_taken = |at: &Address| fresh.values().any(|answered| answered.http == at.to_string());
            let callers = handlers.node.topology().greeting().searchers().recent();
            asked.extend(candidates(&peers, &missing, &callers).filter(|at| !is_taken(at)));
        }
        let mut seen = BTreeSet::new();
        asked.retain(|at| seen.insert(at.to_string()));
        asked.truncate(ASKED_MAX);
        let is_wanted = |id: &u64| others.contains_key(id) && is_missing(id);
        let mut found = ask_all(&handlers, asked.clone(), is_wanted).await;
        // A member that starts between two of these requests answers only the later one, and would lose its host name.
        if !found.is_empty() {
            found = ask_all(&handlers, asked, is_wanted).await;
        }
        for (id, member) in others.iter().filter(|(id, _)| is_missing(id)) {
            let known = links.address(*id, member);
            // A member that answers at its known address is still loading its data.
            if let Some(found) = found.get(id).filter(|found| found.iter().all(|at| at.to_string() != known))
            {
                tracing::info!("{} does not answer at {known}, and was found at {}", member.name, found[0]);
                links.found(*id, &found[0]);
                // The old address may swallow packets. Elections and entries would wait until its calls time out.
                links.network.reset_all(*id);
            }
        }
    }
}

/// Calls members at the address of their `--advertise`, if they answer there.
async fn follow_advertised(handlers: &PeerHandlers) {
    let renamed = |(id, answered): (u64, Answered)| {
        let at: Address = answered.report?.advertise?.parse().ok()?;
        (at.to_string() != answered.http).then_some((id, at))
    };
    let renamed: BTreeMap<u64, Address> =
        handlers.links.reports.fresh().into_iter().filter_map(renamed).collect();
    for (id, found) in
        ask_all(handlers, renamed.values().cloned().collect(), |id| renamed.contains_key(id)).await
    {
        found.iter().filter(|at| **at == renamed[&id]).for_each(|at| handlers.links.found(id, at));
    }
}

/// The addresses at which wanted members answer, in the given order. Old addresses may swallow packets, so once a member is
/// found, the search waits only about as long as it has taken so far.
async fn ask_all(
    handlers: &PeerHandlers,
    addresses: Vec<Address>,
    is_wanted: impl Fn(&u64) -> bool,
) -> BTreeMap<u64, Vec<Address>> {
    let (mut asked, begun) = (JoinSet::new(), Instant::now());
    for (number, at) in addresses.iter().enumerate() {
        let hello = handlers.links.network.hello(at, &handlers.node.log().names().http, true);
        asked.spawn(async move { (number, hello.await) });
    }
    let (mut ids, mut deadline) = (BTreeMap::new(), begun + HELLO_DEADLINE);
    while let Ok(Some(answer)) = timeout_at(deadline, asked.join_next()).await {
        if let Ok((number, Ok(hello))) = answer
            && is_wanted(&hello.id)
        {
            ids.insert(number, hello.id);
            deadline = deadline.min(Instant::now() + begun.elapsed() + HEARTBEAT);
        }
    }
    let mut found = BTreeMap::<u64, Vec<Address>>::new();
    ids.into_iter().for_each(|(number, id)| found.entry(id).or_default().push(addresses[number].clone()));
    found
}

/// Where missing members may be, the best names first. A caller that names only its port is known by its IP address, which may
/// change again, and which no certificate covers. So its port is tried with the old host first.
fn candidates<'a>(
    peers: &'a [Address],
    missing: &'a [&Member],
    callers: &'a [Address],
) -> impl Iterator<Item = Address> + 'a {
    let old = || missing.iter().filter_map(|member| member.http.parse::<Address>().ok());
    let (by_ip, by_name): (Vec<_>, Vec<_>) =
        callers.iter().cloned().partition(|caller| caller.host().parse::<std::net::IpAddr>().is_ok());
    let new_ports: Vec<Address> = by_ip
        .iter()
        .flat_map(|caller| {
            old().map(|old| Address::new(old.host(), caller.port()).encrypted(caller.is_encrypted()))
        })
        .collect();
    old().chain(peers.iter().cloned()).chain(by_name).chain(new_ports).chain(by_ip)
}

/// On the primary: stores changed addresses. On every member: updates the addresses in `ROLE`, which serve to detect a copy.
pub(crate) async fn adopt(handlers: Arc<PeerHandlers>) {
    let mut remembered = BTreeMap::new();
    loop {
        ticks(SEARCH_EVERY).await;
        let changed = handlers.moved_members();
        if !changed.is_empty() && handlers.data.leads().is_some() {
            match handlers.consensus.readdress(changed.clone()).await {
                Ok(()) => changed.values().for_each(|Member { name, http, resp, .. }| {
                    tracing::info!("{name} is at {http} now, redis={}", resp.as_deref().unwrap_or("off"));
                }),
                Err(error) => tracing::debug!("new addresses are not stored yet: {error}"),
            }
        }
        let members = handlers.consensus.members();
        if members != remembered {
            let (node, current) = (handlers.node.clone(), members.clone());
            if let Ok(Ok(())) = spawn_blocking(move || node.topology().remember_addresses(&current)).await {
                remembered = members;
            }
        }
    }
}

impl PeerHandlers {
    /// Whether another member has recently reached this very process.
    fn is_own(&self, seen: &Seen) -> bool {
        seen.run == self.standing().run
            && u128::from(seen.age_ms) < self.consensus.timing().patience().as_millis()
    }

    /// The members that answer at other addresses than those in the membership, with the new ones.
    pub(crate) fn moved_members(&self) -> BTreeMap<u64, Member> {
        let (fresh, own) = (self.links.reports.fresh(), self.consensus.id());
        let moved = |(id, member): (u64, Member)| {
            let (http, resp) = if id == own {
                let seen = fresh.values().filter_map(|answered| answered.report.as_ref()?.sees.get(&own));
                let reached: Vec<&String> =
                    seen.filter(|seen| self.is_own(seen)).map(|seen| &seen.http).collect();
                let http = reached.iter().find(|http| ***http == member.http).or(reached.first())?;
                ((*http).clone(), self.node.log().names().resp.clone())
            } else {
                let answered = fresh.get(&id)?;
                (
                    answered.http.clone(),
                    answered.report.as_ref().map_or(member.resp.clone(), |report| report.resp.clone()),
                )
            };
            let host: Address = http.parse().ok()?;
            let resp =
                resp.and_then(|resp| Address::named(&resp, host.host()).ok()).map(|resp| resp.authority());
            Some((id, Member { http, resp, ..member.clone() })).filter(|(_, now)| *now != member)
        };
        self.consensus.members().into_iter().filter_map(moved).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_are_tried_before_ip_addresses() {
        let addresses =
            |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<Address>>();
        let missing = Member { http: "https://old:1".to_owned(), ..Member::default() };
        let (peers, callers) =
            (addresses(&["https://listed:2"]), addresses(&["https://10.0.0.1:3", "https://named:4"]));
        assert_eq!(
            candidates(&peers, &[&missing], &callers).collect::<Vec<_>>(),
            addresses(&[
                "https://old:1",
                "https://listed:2",
                "https://named:4",
                "https://old:3",
                "https://10.0.0.1:3"
            ])
        );
    }
}
