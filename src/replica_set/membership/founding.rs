//! A running single node becomes the founder of a replica set, while it serves.
//!
//! It stores the members as a founder with data does at its startup, so a restart continues from there. Its engine stays the primary:
//! when Raft has elected this only voter, the next group is proposed, and only then are the others invited.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::{Fsync, internal::ledger::Ledger};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{
    admission::{check_data, check_limits},
    bootstrap::Hello,
};
use crate::{
    error::{Code, Error, Result},
    node::{
        Node,
        operations::UNDO_AFTER,
        role::{Decision, Formed, Member, Membership, TWO_ARE_NO_SET},
        run_blocking,
        upgrade::{FORMAT_MAX, too_new},
    },
    placement::zone_policy::VOTERS_MIN,
    replica_set::{
        driver::{Driver, Start},
        handlers::unable,
        peer_server::Members,
        timing::{BOOTSTRAP_PAUSE, COMMAND_POLL, HELLO_DEADLINE, PEERS_ASKED_WITHIN},
    },
    replication::peer::Peer,
};

/// The part of this node in a replica set, once it has one.
#[derive(Default)]
pub(crate) struct OwnSet {
    members: OnceLock<Arc<Members>>,
    driver: OnceLock<Driver>,
    /// How this node would start as a member, and its peer key.
    founder: Option<(Start, Option<PeerKey>)>,
}

impl OwnSet {
    /// For a node that may found a set later. `start` has no members yet.
    pub(crate) fn foundable(start: Start, key: Option<PeerKey>) -> OwnSet {
        OwnSet { founder: Some((start, key)), ..OwnSet::default() }
    }

    pub(crate) fn of(driver: Driver) -> OwnSet {
        OwnSet { members: Arc::new(driver.members()).into(), driver: driver.into(), founder: None }
    }

    #[cfg(test)]
    pub(crate) fn answering(members: Arc<Members>) -> OwnSet {
        OwnSet { members: members.into(), ..OwnSet::default() }
    }

    /// Answers the other members, and the requests of this node.
    pub(crate) fn members(&self) -> Option<&Arc<Members>> {
        self.members.get()
    }

    pub(crate) fn driver(&self) -> Option<&Driver> {
        self.driver.get()
    }

    /// Founds a set with these nodes, which wait for one. Returns when they have the data.
    ///
    /// # Errors
    /// `InvalidArgument` or `Behind` if nothing was changed, or if the error says that a member is missing; `Io`.
    pub(crate) async fn found(&self, node: &Arc<Node>, others: &[Address]) -> Result<()> {
        let turn = node.topology().turn_to_found()?;
        let (start, key) = self.founder.clone().filter(|_| self.driver().is_none()).ok_or_else(|| {
            Error::new(Code::NoMember, "this node cannot found a replica set, or is founding one already")
        })?;
        if node.storage().settings().fsync != Fsync::Always {
            let what = "a replica set acknowledges writes when they are on disk: restart this node without --fsync and --memory-only";
            return Err(Error::invalid(what));
        }
        let members = meet(node, &start.hello, others, key.as_ref()).await;
        // Otherwise the others would go on waiting for a set that does not list them.
        let members = members.inspect_err(|_| node.topology().greeting().clear())?;
        let (id, founder) = (start.hello.id, node.clone());
        let driver = run_blocking(move || begin(&founder, start, key, members)).await;
        let driver = driver.inspect_err(|_| node.topology().greeting().clear())?;
        let driver = self.driver.get_or_init(|| driver);
        let (members, handlers) = (Arc::new(driver.members()), driver.inner());
        // Until then the reads of a single node need no confirmation, and would get none.
        while !node.log().is_member()
            && node.storage().stats().halted.is_none()
            && !node.topology().is_replaced()
        {
            sleep(COMMAND_POLL / 10).await;
        }
        self.members.get_or_init(|| members);
        node.log().replication().failovers.send_replace(());
        drop(turn);
        let invited =
            node.topology().decision()?.membership.and_then(|it| it.set).unwrap_or_default().members;
        for (other, member) in invited.iter().filter(|(other, _)| **other != id) {
            handlers.until_following(*other, member).await?;
        }
        let has_place =
            |other: &u64| handlers.consensus.voters().contains(other) || handlers.consensus.is_remote(*other);
        let settled = async {
            while !invited.keys().all(has_place) {
                sleep(COMMAND_POLL).await;
            }
        };
        timeout(UNDO_AFTER, settled)
            .await
            .map_err(|_| unable("the set is founded, but not all members vote: check `cluster status`"))
    }
}

/// Greets the nodes until each has seen this one. Returns all members, this one included.
async fn meet(
    node: &Node,
    own: &Hello,
    others: &[Address],
    key: Option<&PeerKey>,
) -> Result<BTreeMap<u64, Member>> {
    // A set without them keeps the others from forming their own.
    let alone = Formed { members: [(own.id, Member::default())].into(), founder: own.id };
    node.topology().greeting().set(&Hello { set: Some(alone), ..own.clone() });
    let hellos = try_join_all(others.iter().map(|at| greet(node, own.id, at, key))).await?;
    let mut members =
        BTreeMap::from_iter(hellos.iter().zip(others).map(|(hello, at)| (hello.id, hello.member_at(at))));
    // Those on another machine know this node's address better.
    let seen =
        hellos.iter().map(|hello| &hello.sees[&own.id]).max_by_key(|at| at.to_name() == at.to_string());
    members.extend(seen.map(|at| (own.id, own.member_at(at))));
    if members.len() < VOTERS_MIN {
        return Err(Error::invalid(format!("{TWO_ARE_NO_SET}, or name two nodes: `cluster add NODE NODE`")));
    }
    if members.values().any(|one| members.values().filter(|other| other.name == one.name).count() > 1) {
        return Err(Error::invalid("two nodes have the same name: give each a --node-id of its own"));
    }
    Ok(members)
}

async fn greet(node: &Node, own: u64, at: &Address, key: Option<&PeerKey>) -> Result<Hello> {
    let (peer, from, begun) = (Peer::new(at.clone(), key.cloned()), &node.log().names().http, Instant::now());
    loop {
        let asked = async { tokio::try_join!(peer.greet::<Hello>(from, true), peer.format_max(from)) };
        let answer = timeout(HELLO_DEADLINE, asked).await.map_err(|late| late.to_string());
        let (hello, format_max) = answer.and_then(|answer| answer.map_err(|why| why.to_string())).map_err(|why| {
            unable(format!("cannot identify the new node {at}, which must run with --peers and this node's address: {why}"))
        })?;
        if format_max < FORMAT_MAX {
            return Err(Error::invalid(format!(
                "{at} runs an earlier release; {}",
                too_new(FORMAT_MAX, format_max)
            )));
        }
        check_data(node, &hello, at)?;
        check_limits(node, own, &hello, at)?;
        if hello.sees.contains_key(&own) {
            return Ok(hello);
        }
        if begun.elapsed() > PEERS_ASKED_WITHIN {
            let what = "does not reach this node by its --peers: check that flag and the peer key";
            return Err(Error::invalid(format!("{at} {what}")));
        }
        sleep(BOOTSTRAP_PAUSE).await;
    }
}

/// Stores the members, and starts this one. An error changes nothing. Blocks.
fn begin(
    node: &Arc<Node>,
    start: Start,
    key: Option<PeerKey>,
    members: BTreeMap<u64, Member>,
) -> Result<Driver> {
    let (vfs, dir, before) = (node.storage().vfs(), node.storage().data_dir(), node.topology().decision()?);
    let (id, me) = (start.hello.id, members[&start.hello.id].clone());
    let set = Some(Formed { members: members.clone(), founder: id });
    let membership = Some(Membership { id, set, ..Membership::default() });
    node.topology().decide(Decision { membership, ..before.clone() })?;
    Driver::start(node, key, Start { me, founds: Some(members), ..start }).or_else(|error| {
        Ledger::discard(&*vfs, dir).map_err(Error::from_engine)?;
        node.topology().decide(before)?;
        Err(Error::new(Code::Io, format!("cannot found the replica set: {error}")))
    })
}
