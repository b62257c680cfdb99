//! Decides whether a node may join the set, and whom it replaces. `newcomers` does the rest, and the caller only waits for it.

use std::collections::BTreeSet;

use emberkeep_client::internal::Address;
use emberkeep_storage::internal::Position;
use tokio::time::{Instant, sleep, timeout};

use super::{
    bootstrap::Hello,
    changes::{IS_PRIMARY, find},
    identity::{is_healed_from, is_memory_only},
    newcomers::{argument, predecessors},
};
use crate::{
    error::{Error, Result},
    node::{Node, joins::Join, operations::UNDO_AFTER, replication::show_id, role::Member},
    placement::zone_policy::VOTERS_MIN,
    replica_set::{
        handlers::{PeerHandlers, unable},
        timing::{ADDRESS_ADOPTED_WITHIN, BOOTSTRAP_PAUSE, COMMAND_POLL, HELLO_DEADLINE, PEERS_ASKED_WITHIN},
    },
    replication::limits::Limits,
};

/// The member that a joining node replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replaces<'a> {
    /// The node replaces the member that it was before, if there is one.
    Itself,
    Named(&'a str),
    /// The node is a spare, and this member seems to be dead.
    Dead(&'a str),
}

impl PeerHandlers {
    /// As `Answer::add`.
    pub(crate) async fn add_node(&self, address: Address, replaces: Option<String>) -> Result<()> {
        let replaces = replaces.as_deref().map_or(Replaces::Itself, Replaces::Named);
        self.while_primary(Box::pin(self.join(&address, replaces))).await
    }

    /// As `Answer::replace_dead`.
    pub(crate) async fn add_spare(&self, spare: Address, dead: String) -> Result<()> {
        self.while_primary(Box::pin(self.join(&spare, Replaces::Dead(&dead)))).await
    }

    async fn join(&self, address: &Address, replaces: Replaces<'_>) -> Result<()> {
        let own = self.consensus.members().remove(&self.consensus.id());
        let own =
            own.and_then(|own| own.http.parse().ok()).map_or_else(String::new, |own: Address| own.to_name());
        let hello = self.identify(address, &own, replaces).await?;
        let (id, member) = (hello.id, Member { base: self.consensus.base(), ..hello.member_at(address) });
        if let Some(known) = self.consensus.members().get(&id).filter(|known| known.http != member.http) {
            self.readdress(id, known, address).await?;
        }
        {
            let turn = self.take_turn().await?;
            let join = self.plan(id, &member, replaces)?;
            // A join could drop a member of long standing.
            if join.replaces.is_empty() && self.consensus.is_remote(id) && !self.newcomers.has(id) {
                drop(turn);
                return self.until_following(id, &member).await;
            }
            let rivals = self.rivals(id, &join)?;
            for old in join.replaces.iter().filter(|_| join.only_if_gone) {
                self.check_gone(*old, replaces).await?;
            }
            let _closed = self.admit(address, &own).await?;
            for rival in rivals {
                self.undo_join(rival, &format!("{} takes its place", member.name)).await?;
            }
            self.begin_join(id, member, join).await?;
        }
        // A waiting node asks its recent callers about its set, which lists it only now.
        timeout(HELLO_DEADLINE, self.links.network.hello(address, &own, false)).await.ok();
        self.until_joined(id).await
    }

    async fn until_joined(&self, id: u64) -> Result<()> {
        loop {
            sleep(COMMAND_POLL).await;
            let _turn = self.take_turn().await?;
            let state = self.newcomers.state();
            if !self.consensus.members().contains_key(&id) {
                let why = state.undone.get(&id);
                return Err(unable(why.map_or("another command has removed the new node", String::as_str)));
            }
            if !state.joins.contains_key(&id) {
                return Ok(());
            }
        }
    }

    pub(super) async fn until_following(&self, id: u64, member: &Member) -> Result<()> {
        // A founder invites the others a moment after it leads.
        let (mut heard_at, mut was_listed) = (Instant::now(), false);
        while !self.consensus.follows(id) {
            let is_listed = self.consensus.members().contains_key(&id);
            if std::mem::replace(&mut was_listed, is_listed) && !is_listed {
                return Err(unable(format!("another command has removed {}", member.name)));
            }
            if self.consensus.answers(id) && !self.facts().is_broken(id) {
                heard_at = Instant::now();
            } else if heard_at.elapsed() > UNDO_AFTER {
                return Err(unable(format!(
                    "{} is a member, but does not follow: check `cluster status`",
                    member.name
                )));
            }
            sleep(COMMAND_POLL).await;
        }
        Ok(())
    }

    /// Greets a node, and refuses it unless it is meant for this set.
    async fn identify(&self, address: &Address, own: &str, replaces: Replaces<'_>) -> Result<Hello> {
        let begun = Instant::now();
        loop {
            // Greets as a member, because a waiting node calls other callers back, and would then count as a spare.
            let hello = self.links.network.hello(address, own, true).await;
            let hello = hello.map_err(|e| unable(format!("cannot identify the new node: {e}")))?;
            let members = self.consensus.members();
            // A known node has already been accepted with its flags.
            if members
                .keys()
                .any(|id| hello.id == *id || is_healed_from(hello.id, *id) && hello.set.is_none())
            {
                return Ok(hello);
            }
            // A shared member shows that the node's log and votes belong to this set. A recovery changes the ids and the base.
            let is_shared =
                |(id, its): (&u64, &Member)| members.get(id).is_some_and(|own| own.base == its.base);
            let was_here = hello.set.iter().flat_map(|set| &set.members).any(is_shared);
            if !was_here {
                check_data(&self.node, &hello, address)?;
            }
            check_limits(&self.node, self.consensus.id(), &hello, address)?;
            let http = address.to_string();
            // Another node may have the address of a former spare by now.
            let is_spare = matches!(replaces, Replaces::Dead(_))
                && self.newcomers.state().spares.get(&http).is_none_or(|id| *id == hello.id);
            let has_restarted =
                is_memory_only(hello.id) && members.values().any(|member| member.http == http);
            if was_here || is_spare || has_restarted || hello.sees.keys().any(|id| members.contains_key(id)) {
                return Ok(hello);
            }
            if begun.elapsed() > PEERS_ASKED_WITHIN {
                self.newcomers.state().spares.remove(&http);
                let what = "reaches no member of this set by its --peers, so it may be meant for another one: \
                            start it with the members of this set in --peers";
                return Err(Error::invalid(format!("{address} {what}")));
            }
            sleep(BOOTSTRAP_PAUSE).await;
        }
    }

    /// Plans the join for a request. A repeated request continues the running join.
    fn plan(&self, id: u64, member: &Member, replaces: Replaces<'_>) -> Result<Join> {
        let (members, voters) = (self.consensus.members(), self.consensus.voters());
        let (joins, http) = (self.newcomers.state().joins.clone(), &member.http);
        let mut only_if_gone = !matches!(replaces, Replaces::Named(_));
        let mut old = match replaces {
            Replaces::Itself => predecessors((id, member), &members),
            Replaces::Named(name) | Replaces::Dead(name) => BTreeSet::from([find(&members, name)?]),
        };
        if let Some(running) = joins.get(&id).filter(|running| !running.replaces.is_empty()) {
            return match replaces == Replaces::Itself || old.is_subset(&running.replaces) {
                true => Ok(Join { only_if_gone: only_if_gone && running.only_if_gone, ..running.clone() }),
                false => Err(self.conflict(id)),
            };
        }
        // A node that replaces a newcomer takes over its task.
        for task in
            old.clone().iter().filter_map(|old| joins.get(old)).filter(|task| !task.replaces.is_empty())
        {
            old.extend(&task.replaces);
            only_if_gone = task.only_if_gone;
        }
        // The former id of a healed member is removed when that member joins or is replaced.
        let is_former = |former: &&u64| {
            !voters.contains(former) && old.iter().chain([&id]).any(|new| is_healed_from(*new, **former))
        };
        let former: Vec<u64> = members.keys().filter(is_former).copied().collect();
        old.extend(former);
        old.retain(|old| members.contains_key(old));
        // Older data may have one voter too many, from an interrupted replacement.
        let left = voters.difference(&old).count();
        let shrinks = left < voters.len()
            && (left < VOTERS_MIN || replaces != Replaces::Itself && left.is_multiple_of(2));
        let loses_vote = self.consensus.is_remote(id) && left < voters.len();
        if old.contains(&id) || voters.contains(&id) && shrinks || loses_vote {
            let remedy = "start a new one with an empty directory, or run `cluster remove` for the old one";
            // The tool of release 0.3.0 matches these words.
            let what = "is in the set already, so it cannot replace a node";
            return Err(Error::invalid(format!("{http} {what}: {remedy}, name={}", members[&id].name)));
        }
        if old.contains(&self.consensus.id()) {
            return Err(Error::invalid(format!("{} {IS_PRIMARY}", members[&self.consensus.id()].name)));
        }
        Ok(Join { http: http.clone(), replaces: old, only_if_gone })
    }

    /// The newcomers that make way for this one.
    ///
    /// # Errors
    /// If one of them replaces the same member, and makes progress.
    fn rivals(&self, id: u64, join: &Join) -> Result<Vec<u64>> {
        let (joins, voters) = (self.newcomers.state().joins.clone(), self.consensus.voters());
        let is_stuck = |other: &u64| {
            let idle = self.newcomers.state().catch_ups.get(other).map(|catch_up| catch_up.progress.idle());
            self.consensus.has_lost(*other) && idle > Some(self.consensus.timing().election)
        };
        let mut rivals = Vec::new();
        for (other, its) in joins.iter().filter(|(other, _)| **other != id) {
            let is_replaced = join.replaces.contains(other) || its.http == join.http;
            if is_replaced || its.replaces.contains(&id) || !its.replaces.is_disjoint(&join.replaces) {
                if voters.contains(other) || !is_replaced && !is_stuck(other) {
                    return Err(self.conflict(*other));
                }
                rivals.push(*other);
            }
        }
        Ok(rivals)
    }

    fn conflict(&self, newcomer: u64) -> Error {
        let name = argument(newcomer, &self.facts());
        unable(format!(
            "{name} is replacing a member already: wait until `cluster status` no longer lists that operation, or end it \
             with `cluster remove {name}`"
        ))
    }

    async fn check_gone(&self, id: u64, replaces: Replaces<'_>) -> Result<()> {
        let is_settled = self.consensus.voters().contains(&id) || self.consensus.is_remote(id);
        // The member to replace may be a healthy node whose flags were copied to the new one.
        if is_settled && !self.is_gone(id).await {
            let name = self.consensus.members().remove(&id).unwrap_or_default().name;
            let remedy = match replaces {
                Replaces::Itself => ": start the new node with another --node-id, or run `cluster replace`",
                _ => "",
            };
            return Err(Error::invalid(format!("{name} is in the set and answers{remedy}")));
        }
        self.check_accepts_key(id).await
    }

    /// Moves a member to the address at which it has answered, unless it still answers at the known one.
    async fn readdress(&self, id: u64, known: &Member, address: &Address) -> Result<()> {
        if !self.is_gone(id).await {
            return Ok(());
        }
        self.links.found(id, address);
        let adopted = async {
            while self.consensus.members().get(&id) == Some(known) {
                sleep(COMMAND_POLL).await;
            }
        };
        let late =
            |_| unable(format!("{address} is a member, but does not answer as one, old={}", known.http));
        timeout(ADDRESS_ADOPTED_WITHIN, adopted).await.map_err(late)
    }
}

/// Refuses a new node with data, unless it is a read replica whose log is a prefix of this node's.
pub(super) fn check_data(node: &Node, hello: &Hello, address: &Address) -> Result<()> {
    let is_prefix = |(data_set, end): &(String, String)| {
        let is_in_history = |end: Position| {
            node.engine().runs().iter().any(|(run, last)| *run == end.run && end.lsn <= *last)
        };
        node.engine().data_set().is_ok_and(|own| show_id(own.id) == *data_set)
            && end.parse().is_ok_and(is_in_history)
    };
    let what = match &hello.copied {
        None if !hello.has_data && hello.set.is_none() => return Ok(()),
        Some(copied) if hello.set.is_none() && is_prefix(copied) => return Ok(()),
        Some(_) => "has followed other data than that of this node",
        None => "has data or is in a set already",
    };
    Err(Error::invalid(format!("{address} {what}: start it with an empty directory")))
}

/// Refuses a new node whose limits do not fit those of the member `own`.
pub(super) fn check_limits(node: &Node, own: u64, hello: &Hello, address: &Address) -> Result<()> {
    let (flags, in_force) = (Limits::of_flags(node), Limits::to_hold(node));
    let refusal = |limits| Hello { id: own, limits, ..Hello::default() }.refusal(hello, address);
    let too_small = hello.limits.refusal(in_force).filter(|_| flags.is_derived || hello.limits.is_derived);
    let why = refusal(flags).and(refusal(in_force)).or(too_small.map(|why| format!("{address} says: {why}")));
    why.map_or(Ok(()), |why| Err(Error::invalid(why)))
}
