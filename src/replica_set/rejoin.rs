//! Takes a restarted node back into a replica set without disks.
//!
//! It has forgotten its votes and its data, so it has a new id, and waits. The primary finds it at the address of a member, and
//! replaces that member with it. That needs a quorum, so empty nodes cannot outvote one with data.

use std::sync::Arc;

use emberkeep_client::Address;
use tokio::time::{sleep, timeout};

use super::{
    bootstrap::Hello,
    handlers::{Answers, unable},
    identity::is_memory_only,
};
use crate::node::{error::Result, role::Member};
use crate::replica_set::timing::{HELLO_DEADLINE, REJOIN_EVERY};

/// On the primary: replaces members whose process has restarted.
pub(super) async fn replace_restarted(answers: Arc<Answers>) {
    let mut told = String::new();
    while is_memory_only(answers.consensus.id()) {
        sleep(REJOIN_EVERY).await;
        for (id, member) in answers.consensus.others() {
            let is_lost = answers.data.leads().is_some() && answers.links.reports.error(id).is_some();
            let Some(address) = answers.links.address(id, &member).parse().ok().filter(|_| is_lost) else {
                continue;
            };
            let is_successor = |hello: &Hello| {
                hello.id != id
                    && is_memory_only(hello.id)
                    && (hello.set.is_none() || answers.consensus.members().contains_key(&hello.id))
            };
            let Some(new) = ask(&answers, &address).await.filter(is_successor) else { continue };
            let replaced = tokio::select! {
                replaced = replace(&answers, (new.id, &address)) => replaced,
                () = until_gone(&answers, &address, new.id) => continue,
            };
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
async fn replace(answers: &Answers, (new, address): (u64, &Address)) -> Result<()> {
    let others = answers.consensus.others();
    let is_there = |id: u64, member: &Member| answers.links.address(id, member) == address.to_string();
    for (id, _) in others.iter().filter(|(id, member)| **id != new && is_there(**id, member)) {
        if !answers.is_gone(*id).await {
            return Err(unable("the member at its address still answers"));
        }
        answers.consensus.demote(*id).await.map_err(unable)?;
    }
    answers.add_node(address.clone(), None).await
}

async fn ask(answers: &Answers, address: &Address) -> Option<Hello> {
    timeout(HELLO_DEADLINE, answers.links.network.hello(address, &answers.node.names().http, true))
        .await
        .ok()?
        .ok()
}

/// Waits until this node no longer answers at its address. It would never catch up.
async fn until_gone(answers: &Answers, address: &Address, id: u64) {
    loop {
        sleep(4 * REJOIN_EVERY).await;
        if ask(answers, address).await.is_none_or(|hello| hello.id != id) {
            return;
        }
    }
}
