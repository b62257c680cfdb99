//! The commands of operators: another primary, or one member less.

use std::{collections::BTreeMap, io};

use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::{
    error::{Code, Error, Result},
    node::{operations::Kind, role::Member},
    placement::zone_policy::VOTERS_MIN,
    replica_set::{
        handlers::{PeerHandlers, unable},
        health::report::{Report, State},
        raft::{Role, uid},
        timing::COMMAND_POLL,
        transport::{kinds::REPORT, links::Lane},
    },
};

/// Why the leader cannot be removed.
pub(super) const IS_PRIMARY: &str =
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
        let condition = facts.assessment().members.remove(&successor).unwrap_or_default();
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

    /// Waits while a member would refuse to lead. Asks the member directly, because its last report may predate its restart.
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

    /// Whether this member does not answer the leader. It may have died a moment ago.
    pub(crate) async fn is_gone(&self, id: u64) -> bool {
        let is_silent = async {
            while !self.consensus.has_lost(id) {
                sleep(COMMAND_POLL).await;
            }
        };
        timeout(self.consensus.timing().patience(), is_silent).await.is_ok()
    }

    pub(crate) async fn remove_node(&self, name: String) -> Result<()> {
        self.while_primary(self.remove_named(&name)).await
    }

    async fn remove_named(&self, name: &str) -> Result<()> {
        let _turn = self.take_turn().await?;
        let members = self.consensus.members();
        let id = find(&members, name)?;
        let voters = self.consensus.voters();
        // A founding member has no vote until it has the data.
        let is_founding =
            voters.len() < VOTERS_MIN && members.len() <= VOTERS_MIN && !self.consensus.is_remote(id);
        if voters.contains(&id) && voters.len() <= VOTERS_MIN || is_founding {
            let what =
                "a replica set needs three nodes, so this one can only be replaced: run `cluster replace`";
            return Err(Error::invalid(format!("{what}, name={name}")));
        }
        if id == self.consensus.id() {
            return Err(Error::invalid(format!("{name} {IS_PRIMARY}")));
        }
        let _progress = self
            .node
            .monitor()
            .operations
            .begin(Kind::RemoveMember, format!("removing {}", members[&id].name));
        self.consensus.remove(id, VOTERS_MIN).await.map(drop).map_err(failed)
    }
}

/// The error for a change of the membership that has failed.
pub(super) fn failed(error: io::Error) -> Error {
    if error.kind() == io::ErrorKind::Interrupted { lost_lead() } else { unable(error) }
}

pub(super) fn lost_lead() -> Error {
    let what = "this node has lost the lead or its quorum, and the next primary may complete the change: repeat the request";
    Error::new(Code::OutcomeUnknown, what)
}

pub(super) fn find(members: &BTreeMap<u64, Member>, name: &str) -> Result<u64> {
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
