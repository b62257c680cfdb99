//! The commands of operators: another primary, one more member, one less.

use std::collections::{BTreeMap, BTreeSet};

use emberkeep_client::Address;
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{bootstrap::Hello, identity::is_healed_from};
use crate::{
    node::{
        error::{Code, Error, Result},
        role::Member,
    },
    placement::zones::VOTERS_MIN,
    replica_set::{
        handlers::{PeerHandlers, unable},
        health::report::{Report, State},
        raft::{Role, uid},
        timing::{ADDRESS_ADOPTED_WITHIN, COMMAND_POLL},
        transport::{kinds::REPORT, links::Lane},
    },
    replication::follower::Limits,
};

/// Why the leader cannot be removed.
const IS_PRIMARY: &str =
    "is the primary: let another node lead first, with `cluster transfer` or `cluster switch`";

impl PeerHandlers {
    /// Hands the leadership to the member of this name, else to the one that has most of the log. Returns when that one leads.
    /// Commits all accepted writes first.
    pub(crate) async fn hand_over(&self, to: Option<&str>) -> Result<()> {
        if !matches!(self.consensus.roles().now(), Role::Leader { .. }) {
            return Err(Error::invalid("this node is not the primary"));
        }
        let facts = self.facts();
        let successor = match to {
            None => *facts.successors().first().ok_or_else(|| unable("no other node can lead"))?,
            Some(name) => find(&facts.members, name)?,
        };
        if successor == self.consensus.id() {
            return Ok(());
        }
        // Checked first: this primary stops accepting writes before the other node could refuse.
        let condition = facts.verdict().members.remove(&successor).unwrap_or_default();
        let obstacle = match condition.problem {
            _ if facts.is_remote(successor)
                || to.is_some() && facts.layout.rank(successor) > facts.layout.rank(facts.own) =>
            {
                "is outside the primary zone: run `cluster switch`".to_owned()
            }
            _ if !facts.voters.contains(&successor) => "still copies the data, so it cannot lead".to_owned(),
            Some(problem) if condition.state == State::Broken || facts.disk(successor).is_full => {
                format!("cannot lead: {problem}")
            }
            _ if self.consensus.silent().is_none_or(|silent| silent.contains(&successor)) => {
                "does not answer, so it cannot lead".to_owned()
            }
            _ if facts.progress.get(&successor).is_none_or(|known| known.behind.is_none()) => {
                "is too far behind to lead".to_owned()
            }
            _ if !self.becomes_eligible((successor, &facts.members[&successor])).await => {
                "cannot lead yet after its restart".to_owned()
            }
            _ => return self.hand_over_to(successor).await,
        };
        Err(unable(format!("that node {obstacle}, name={}", facts.members[&successor].name)))
    }

    /// Waits while a member would refuse the lead. Asks it, because its last report may be from before its restart.
    async fn becomes_eligible(&self, member: (u64, &Member)) -> bool {
        let timing = self.consensus.timing();
        let eligible = async {
            while let Ok(report) =
                self.links.call(member, Lane::Reports, REPORT, vec![], timing.election).await
                && serde_json::from_slice(&report).is_ok_and(|report: Report| report.is_ineligible)
            {
                sleep(COMMAND_POLL).await;
            }
        };
        timeout(timing.patience() + timing.election, eligible).await.is_ok()
    }

    /// Steps down, and returns when the successor leads.
    pub(crate) async fn hand_over_to(&self, successor: u64) -> Result<()> {
        let (mut roles, timing) = (self.consensus.roles(), self.consensus.timing());
        let name = &self.consensus.members().remove(&successor).unwrap_or_default().name;
        let data = self.data.clone();
        let is_stuck = async {
            while self.disk().pending() < timing.election
                && self.facts().handicap().is_none_or(|handicap| !handicap.is_stuck)
            {
                sleep(COMMAND_POLL).await;
            }
        };
        tokio::select! {
            ended = spawn_blocking(move || data.end_in_order()) => if let Ok(Err(error)) = ended {
                tracing::warn!("this primary did not step down cleanly: {error}");
            },
            () = is_stuck => {}
        }
        // Ends the lease, which the transfer lets the others ignore.
        self.data.leave();
        self.consensus.hand_over(successor).await.map_err(unable)?;
        // This member cannot continue its term. If the successor fails now, the members elect a leader.
        let next = async {
            let mut role = roles.now();
            loop {
                match role {
                    Role::Follower { leader: Some((id, _)) } if id == successor => return Ok(()),
                    Role::Follower { leader: Some((_, other)) } => {
                        return Err(unable(format!(
                            "{} has become the primary instead of {name}",
                            other.name
                        )));
                    }
                    Role::Stopped { cause } => return Err(unable(cause)),
                    // Raft learns nothing while this disk hangs.
                    _ if self.facts().primary == Some(successor) => return Ok(()),
                    _ => role = timeout(COMMAND_POLL, roles.after(&role)).await.unwrap_or(role),
                }
            }
        };
        let late =
            |_| Error::new(Code::OutcomeUnknown, format!("that node is not the primary yet, name={name}"));
        timeout(timing.patience(), next).await.map_err(late)?
    }

    pub(crate) async fn add_node(&self, address: Address, replaces: Option<String>) -> Result<()> {
        let own = self.consensus.members().remove(&self.consensus.id());
        let own =
            own.and_then(|own| own.http.parse().ok()).map_or_else(String::new, |own: Address| own.to_name());
        // A waiting node learns from this greeting whom to ask about its set.
        let hello = self.links.network.hello(&address, &own, false).await;
        let hello: Hello = hello.map_err(|e| unable(format!("cannot identify the new node: {e}")))?;
        // An earlier attempt to add it may have been interrupted.
        let is_known = self.consensus.members().contains_key(&hello.id);
        if !is_known && (hello.has_data || hello.set.is_some()) {
            let what = "has data or is in a set already: start it with an empty directory";
            return Err(Error::invalid(format!("{address} {what}")));
        }
        let flags = Limits { max_memory: self.node.flags().max_bytes, ..Limits::of(self.node.settings()) };
        let in_force = Limits { max_memory: self.node.stats().max_bytes, ..flags };
        let refusal =
            |limits| Hello { id: self.consensus.id(), limits, ..Hello::default() }.refusal(&hello, &address);
        // A healed member was accepted with its flags before.
        let is_healed = self.consensus.members().keys().any(|id| is_healed_from(hello.id, *id));
        if let Some(differs) = refusal(flags).and(refusal(in_force)).filter(|_| !is_known && !is_healed) {
            return Err(Error::invalid(differs));
        }
        let _closed = self.admit(&address, &own).await?;
        let resp = hello.resp.and_then(|resp| Address::named(&resp, address.host()).ok());
        let member = Member {
            name: hello.name,
            http: address.to_string(),
            resp: resp.map(|resp| resp.authority()),
            base: self.consensus.base(),
        };
        let members = self.consensus.members();
        if let Some(known) = members.get(&hello.id).filter(|known| known.http != member.http) {
            self.readdress(hello.id, known, &address).await?;
        }
        let mut old = match &replaces {
            Some(name) => BTreeSet::from([find(&members, name)?]),
            // A member with its name or address was this node, before its directory was emptied.
            None => {
                let is_same = |old: &Member| old.name == member.name || old.http == member.http;
                members.iter().filter(|(_, old)| is_same(old)).map(|(id, _)| *id).collect()
            }
        };
        let voters = self.consensus.voters();
        // The former id of a healed member leaves with it, or for it.
        let is_former = |id: &&u64| {
            !voters.contains(id) && old.iter().chain([&hello.id]).any(|new| is_healed_from(*new, **id))
        };
        let former: Vec<u64> = members.keys().filter(is_former).copied().collect();
        old.extend(former);
        let is_itself = old.remove(&hello.id) && replaces.is_some();
        // After an interrupted replacement the set has one voter too many.
        let left = voters.difference(&old).count();
        let shrinks =
            left < voters.len() && (left < VOTERS_MIN || replaces.is_some() && left.is_multiple_of(2));
        if is_itself || voters.contains(&hello.id) && shrinks {
            let what = "is in the set already, so it cannot replace a node: start a new one with an empty directory, or run `cluster remove`";
            return Err(Error::invalid(format!("{address} {what}, name={}", members[&hello.id].name)));
        }
        if old.contains(&self.consensus.id()) {
            return Err(Error::invalid(format!("{} {IS_PRIMARY}", members[&self.consensus.id()].name)));
        }
        for id in &old {
            // It may be a healthy node whose flags were copied to the new one.
            let is_settled = self.consensus.voters().contains(id) || self.consensus.is_remote(*id);
            if replaces.is_none() && is_settled && !self.is_gone(*id).await {
                let what = "is in the set and answers: start the new node with another --node-id, or run `cluster replace`";
                return Err(Error::invalid(format!("{} {what}", members[id].name)));
            }
        }
        // Adds the new member first, so that the set never shrinks.
        if !self.consensus.voters().contains(&hello.id) {
            self.consensus.add(hello.id, member).await.map_err(unable)?;
        }
        for id in old {
            let removed = self.consensus.remove(id, VOTERS_MIN.min(voters.len())).await;
            let was_member = removed.map_err(|e| {
                unable(format!("the new node is a member, but the old one was not removed: {e}"))
            })?;
            if !was_member && replaces.is_some() && !is_known {
                return Err(unable(
                    "the new node votes, but another command has removed the old one: if that is a node too many, run `cluster remove`",
                ));
            }
        }
        Ok(())
    }

    /// Whether this member does not answer the leader. It may have died a moment ago.
    pub(crate) async fn is_gone(&self, id: u64) -> bool {
        let is_silent = async {
            while !self.consensus.has_lost(id) {
                sleep(COMMAND_POLL).await;
            }
        };
        timeout(self.consensus.timing().patience(), is_silent).await.is_ok()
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

    pub(crate) async fn remove_node(&self, name: String) -> Result<()> {
        let id = find(&self.consensus.members(), &name)?;
        let voters = self.consensus.voters();
        if voters.contains(&id) && voters.len() <= VOTERS_MIN {
            let what =
                "a replica set needs three nodes, so this one can only be replaced: run `cluster replace`";
            return Err(Error::invalid(format!("{what}, name={name}")));
        }
        if id == self.consensus.id() {
            return Err(Error::invalid(format!("{name} {IS_PRIMARY}")));
        }
        self.consensus.remove(id, VOTERS_MIN).await.map(drop).map_err(unable)
    }
}

fn find(members: &BTreeMap<u64, Member>, name: &str) -> Result<u64> {
    let is_meant = |(id, member): &(&u64, &Member)| member.name == name || uid(**id) == name;
    let found: Vec<u64> = members.iter().filter(is_meant).map(|(id, _)| *id).collect();
    match found[..] {
        [id] => Ok(id),
        [] => Err(Error::invalid(format!("there is no node of this name in the set, name={name}"))),
        _ => {
            let what =
                "several nodes have this name: give the uid that `cluster status --json` shows instead";
            Err(Error::invalid(format!("{what}, name={name}")))
        }
    }
}
