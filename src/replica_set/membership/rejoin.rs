//! Takes a node back that has healed (`healing`), or has restarted in a replica set without disks.
//!
//! The node has lost its votes and its data, so it has a new id, and waits. The primary finds it at the address of a member, and
//! replaces that member with it. That needs a quorum, so empty nodes cannot outvote one with data.

use std::{collections::BTreeMap, sync::Arc};

use emberkeep_client::internal::Address;
use tokio::time::{Instant, sleep, timeout};

use super::{
    bootstrap::Hello,
    identity::{is_healed_from, is_memory_only},
};
use crate::{
    error::Result,
    node::{operations::UNDO_AFTER, role::Member},
    replica_set::{
        handlers::{PeerHandlers, unable},
        timing::{HELLO_DEADLINE, REJOIN_EVERY, ticks, undone_pause},
    },
};

/// On the primary: replaces members whose process has restarted.
pub(crate) async fn replace_restarted(handlers: Arc<PeerHandlers>) {
    let mut told = String::new();
    // For each node whose join was undone, by id: the number of undone joins, and the time of the last one.
    let mut undone = BTreeMap::<u64, (u32, Instant)>::new();
    let has_disks = !is_memory_only(handlers.consensus.id());
    loop {
        ticks(REJOIN_EVERY).await;
        if handlers.data.leads().is_none() {
            continue;
        }
        for (id, member) in handlers.consensus.others() {
            // A damaged member gives up its vote before it returns.
            if handlers.links.reports.error(id).is_none()
                || has_disks && handlers.consensus.voters().contains(&id)
            {
                continue;
            }
            let is_successor = |hello: &Hello| {
                if has_disks {
                    is_healed_from(hello.id, id)
                } else {
                    hello.id != id && is_memory_only(hello.id)
                }
            };
            // A node's id names its predecessor, so a healed member is also recognised at a new address.
            let mut addresses = Vec::from_iter(handlers.links.address(id, &member).parse().ok());
            if has_disks {
                let healed =
                    handlers.consensus.others().into_iter().filter(|(new, _)| is_healed_from(*new, id));
                addresses.extend(healed.filter_map(|(_, new)| new.http.parse().ok()));
                addresses.extend(handlers.node.topology().greeting().searchers().recent());
            }
            let Some((address, new)) = find(&handlers, addresses, is_successor).await else { continue };
            if undone.get(&new.id).is_some_and(|(count, at)| at.elapsed() < undone_pause(*count)) {
                continue;
            }
            let begun = Instant::now();
            let replaced = tokio::select! {
                replaced = replace(&handlers, (new.id, &address)) => replaced,
                () = until_gone(&handlers, &address, new.id) => continue,
            };
            if replaced.is_err() && begun.elapsed() >= UNDO_AFTER {
                let count = undone.get(&new.id).map_or(0, |(count, _)| *count);
                undone.insert(new.id, (count + 1, Instant::now()));
            }
            match replaced {
                Ok(()) => tracing::info!("{} has restarted, and is a member again", member.name),
                Err(error) if error.detail() != told => {
                    error.detail().clone_into(&mut told);
                    tracing::warn!("{} has restarted, and is no member yet: {told}", member.name);
                }
                Err(_) => {}
            }
        }
    }
}

/// The lost members at this address give up their votes first. Otherwise the quorum would grow, and one more restart of the same
/// node could cost it for good.
async fn replace(handlers: &PeerHandlers, (new, address): (u64, &Address)) -> Result<()> {
    let others = handlers.consensus.others();
    let is_there = |id: u64, member: &Member| handlers.links.address(id, member) == address.to_string();
    for (id, _) in others.iter().filter(|(id, member)| **id != new && is_there(**id, member)) {
        if !handlers.is_gone(*id).await {
            return Err(unable("the member at its address still answers"));
        }
        handlers.consensus.demote(*id).await.map_err(unable)?;
    }
    handlers.add_node(address.clone(), None).await
}

/// The first of these addresses at which a wanted node answers.
async fn find(
    handlers: &PeerHandlers,
    addresses: Vec<Address>,
    is_wanted: impl Fn(&Hello) -> bool,
) -> Option<(Address, Hello)> {
    for address in addresses {
        if let Some(hello) = ask(handlers, &address).await.filter(&is_wanted) {
            return Some((address, hello));
        }
    }
    None
}

async fn ask(handlers: &PeerHandlers, address: &Address) -> Option<Hello> {
    timeout(HELLO_DEADLINE, handlers.links.network.hello(address, &handlers.node.log().names().http, true))
        .await
        .ok()?
        .ok()
}

/// Waits until this node no longer answers at its address, after which it would never catch up.
async fn until_gone(handlers: &PeerHandlers, address: &Address, id: u64) {
    loop {
        sleep(4 * REJOIN_EVERY).await;
        if ask(handlers, address).await.is_none_or(|hello| hello.id != id) {
            return;
        }
    }
}
