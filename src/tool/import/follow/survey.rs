//! Checks that the known primaries of the Redis side are its only ones, and that every node that could replace one is within reach.

use std::time::Duration;

use super::{
    endpoint::Endpoint,
    position::Head,
    seed::{Seed, at_once, is_stopped},
    shards::{Authority, Source},
};
use crate::tool::import::{address::Address, connection::Trouble, source::field};

pub(super) const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The limit for a node that Sentinel has given up. The survey also runs behind the fence, where waiting prolongs the pause.
const DOWN_SILENCE_MAX: Duration = Duration::from_millis(200);

/// The nodes of a source with one primary for each shard.
#[derive(Debug)]
pub(crate) struct Survey {
    /// The nodes that run: the replicas, and then the primaries.
    pub running: Vec<Address>,
    pub down: Vec<Address>,
}

/// What a node says about itself.
struct Found {
    run_id: String,
    head: Head,
    /// The primary of a replica that has no link to it.
    awaited: Option<Address>,
}

fn inspect(seed: &Seed, node: &Address, silence_max: Duration) -> Result<Found, Trouble> {
    let info = seed.connect(node, silence_max)?.text("INFO", "default")?;
    let text = |name| field(&info, name).unwrap_or_default();
    let awaited = seed
        .reported(text("master_host"), text("master_port"))
        .filter(|_| text("master_link_status") != "up");
    Ok(Found { run_id: text("run_id").to_owned(), head: Head::parse(&info), awaited })
}

impl Source {
    /// # Errors
    /// `Lost` during a failover, and `Fatal` if the operator must act.
    pub(crate) fn survey(&self) -> Result<Survey, Trouble> {
        let (seed, wait) = (&self.seed, "try again when that is over");
        let given_up = match &self.authority {
            Authority::Nodes => &[][..],
            Authority::Sentinels(_, view) if view.is_settled => &view.down,
            Authority::Sentinels(..) => {
                return Err(Trouble::Lost(format!("Sentinel runs a failover: {wait}")));
            }
            Authority::Unasked(why) => return Err(Trouble::fatal(why.clone())),
        };
        let addresses = Vec::from_iter(self.primaries().cloned());
        let primaries = at_once(&addresses, |node| inspect(seed, node, SILENCE_MAX));
        let primaries = primaries.into_iter().collect::<Result<Vec<_>, _>>()?;
        if let Some(at) =
            primaries.iter().position(|found| !found.head.is_primary || found.head.is_failing_over)
        {
            return Err(Trouble::Lost(format!("{} {} is in a failover: {wait}", seed.role, addresses[at])));
        }
        let heads = || primaries.iter().map(|found| &found.head);
        let connected = Vec::from_iter(
            heads().flat_map(|head| &head.replicas).map(|(host, port)| seed.node(host, *port)),
        );
        let others = at_once(&self.others, |node| {
            let is_given_up = given_up.contains(node) && !connected.contains(node);
            match inspect(seed, node, if is_given_up { DOWN_SILENCE_MAX } else { SILENCE_MAX }) {
                Err(_) if is_given_up || !connected.contains(node) && is_stopped(node, SILENCE_MAX) => {
                    Ok(None)
                }
                found => found.map(Some),
            }
        });
        let (mut survey, mut seen) = (
            Survey { running: Vec::new(), down: Vec::new() },
            Vec::from_iter(primaries.iter().map(|found| found.run_id.clone())),
        );
        for (node, found) in self.others.iter().zip(others) {
            let skip = format!("If it is no node of this Redis, or stays off, add --skip-node {node}");
            let found = found.map_err(|why| {
                Trouble::fatal(format!(
                    "{why}\nthat node could become a primary, so the tool must reach it. If its certificate has a host name, add \
                     --redis-node NAME:{}. {skip}",
                    node.port
                ))
            })?;
            let Some(Found { run_id, head, awaited }) = found else {
                survey.down.push(node.clone());
                continue;
            };
            if seen.contains(&run_id) {
                continue;
            }
            let is_ours = !head.is_primary
                && match &awaited {
                    Some(awaited) => {
                        self.primaries().chain(&self.others).any(|known| Endpoint::from(known).is(awaited))
                    }
                    None => heads().any(|own| own.history == head.history),
                };
            if !is_ours {
                let what = if head.is_primary { "is a primary too" } else { "follows another primary" };
                return Err(Trouble::Lost(format!(
                    "{} {node} {what}, and may have other writes than {}: after a failover, wait until the old primary is a replica. {skip}",
                    seed.role, addresses[0]
                )));
            }
            seen.push(run_id);
            survey.running.push(node.clone());
        }
        survey.running.extend(addresses);
        Ok(survey)
    }
}
