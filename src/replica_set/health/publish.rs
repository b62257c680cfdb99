//! Publishes this member's view of its set to the node, ten times a second and at each election. In an idle and healthy
//! set only reports change it, which come less often.
//!
//! Publishing waits for no disk and no other member, so the view stays true while they hang.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use emberkeep_client::internal::Address;
use emberkeep_storage::Lsn;
use tokio::time::Instant;

use super::{
    report::{Assessment, Report, State},
    view::Facts,
};
use crate::{
    node,
    node::{
        replication::{
            Advertised, ReplicaSet,
            view::{Cause, SetView},
        },
        role::{Formed, Member},
        set_settings::Stored,
    },
    replica_set::{
        handlers::PeerHandlers,
        membership::{bootstrap::Hello, identity::is_memory_only},
        raft::{Ballot, Role},
        timing::{HEARTBEAT, IDLE_AFTER, REPORT_EVERY, UNREADY_AFTER, tick},
    },
};

const STARTING: &str = "this member has not caught up with a primary since its start";
const JOINING: &str = "this member does not vote yet";
const RELOADING: &str = "this member has lost the lead, and reloads its data";

impl PeerHandlers {
    /// Whether this member takes writes.
    pub(crate) fn is_primary(&self) -> bool {
        self.node.log().role() == node::Role::Primary
    }

    /// Whether so many other members have a full disk that no quorum can store a write.
    pub(crate) fn quorum_lacks_room(&self) -> bool {
        let voters = self.consensus.voters();
        let is_full = |id: &&u64| self.links.reports.awaits_room(**id);
        !voters.is_empty() && 2 * voters.iter().filter(is_full).count() >= voters.len()
    }

    /// The other member that takes writes. One that has been quiet for longer than `patience` counts as none.
    fn other_primary(&self, patience: impl Fn(u64) -> Duration) -> Option<u64> {
        if let Role::Follower { leader: Some((id, _)) } = self.consensus.roles().now()
            && self.consensus.since_leader().is_some_and(|silence| silence < patience(id))
        {
            return Some(id);
        }
        // Raft learns nothing while the disk hangs or after a halt, and a clone is sent nothing.
        let is_deaf = self.disk().pending() >= HEARTBEAT || self.node.storage().stats().halted.is_some();
        if !is_deaf && self.standing().fault.is_none() {
            return None;
        }
        let claims =
            self.links.reports.fresh().into_iter().filter(|(id, answered)| answered.age() < patience(*id));
        claims.filter_map(|(id, answered)| Some((answered.report?.primary?.0, id))).max().map(|(_, id)| id)
    }

    /// The report of this member, without its assessment.
    fn own_report(&self) -> Report {
        let (run, fault, unable_since) = {
            let standing = self.standing();
            (standing.run, standing.fault.clone(), standing.unable_since)
        };
        let (http, durable) = (&self.node.log().names().http, self.consensus.durable_entry());
        Report {
            run,
            // Without `--advertise` the address has no host.
            advertise: Some(http.clone())
                .filter(|http| !http.trim_start_matches("https://").starts_with(':')),
            is_unable: unable_since.is_some_and(|since| since.elapsed() >= self.consensus.timing().election),
            is_resigning: self.data.is_resigning(),
            damage: Some(self.node.storage().stats().scrub)
                .filter(|scrub| scrub.is_damaged())
                .and_then(|scrub| scrub.last_damage),
            stuck: self.node.monitor().stuck_thread(),
            halted: self.node.storage().stats().halted,
            is_ineligible: !self.consensus.may_lead(),
            redeliver: Some(self.redeliver.clone()),
            resp: self.node.log().names().resp.clone(),
            sentinel: self.sentinel,
            zone: self.node.topology().zone().cloned(),
            recovered_by: [].into(),
            disk: self.disk(),
            disk_capacity: self.node.engine().disk_capacity(),
            reserved: Some(self.consensus.reserved()),
            reservable: Some(self.reservable()),
            are_peers_full: self.node.engine().are_peers_full(),
            idle_ms: self.consensus.idle().as_millis() as u64,
            durable: durable.index,
            durable_term: durable.term,
            applied: self.node.storage().stats().durable.0,
            flags: self.node.live().flags(),
            max_resident: self.node.storage().tier_stats().map(|tier| tier.max_resident),
            allows_one: self.node.log().replication().leader_lease().allows_one(),
            is_closed: Some(self.node.access().has_closing_key()),
            format: self.node.config().format_version(),
            clock_ms: Some(self.node.engine().moment().now().0),
            skew: Default::default(),
            fault,
            sees: self.links.reports.seen(),
            sizing: self.data.leads().and_then(|_| self.node.topology().sizing()),
            operations: self.node.monitor().own_operations(),
            primary: None,
        }
    }

    /// The answer to a request for a report.
    pub(crate) fn report(&self) -> Report {
        Report {
            primary: self.data.leads().map(|term| (term, self.facts().assessment())),
            ..self.own_report()
        }
    }

    pub(crate) fn facts(&self) -> Facts {
        let (consensus, reports) = (&self.consensus, &self.links.reports);
        let (own, timing) = (consensus.id(), consensus.timing());
        let locate =
            |(id, member): (u64, Member)| (id, Member { http: self.links.address(id, &member), ..member });
        let members: BTreeMap<u64, Member> = consensus.members().into_iter().map(locate).collect();
        let others: BTreeMap<_, _> =
            reports.fresh().into_iter().map(|(id, answered)| (id, answered.report)).collect();
        let is_able =
            |id: &u64| !others.get(id).and_then(Option::as_ref).is_some_and(|report| report.is_unable);
        Facts {
            own,
            timing,
            term: consensus.term(),
            is_removed: self.node.log().was_removed(),
            is_copying: self.data.is_copying(),
            voters: consensus.voters(),
            primary: match self.data.leads() {
                Some(_) => consensus.has_leader().then_some(own),
                None => self.other_primary(|_| timing.election).filter(is_able),
            },
            reports: others.into_iter().chain([(own, Some(self.own_report()))]).collect(),
            errors: members.keys().filter_map(|id| Some((*id, reports.error(*id)?))).collect(),
            members,
            progress: consensus.progress(),
            waiting: self.data.waiting(),
            layout: self.layout(),
            last_lags: self.last_lags.extrapolated(&self.node.storage().stats()),
        }
    }

    /// The status of the set. A primary lists a member until its removal is committed: before that, the others may still need the
    /// old quorum, and an operator must not stop another node.
    pub(crate) fn own_status(&self) -> serde_json::Value {
        let mut facts = self.facts();
        if facts.primary == Some(facts.own) {
            for (id, member, votes) in self.consensus.committed_members() {
                facts.members.entry(id).or_insert(member);
                facts.voters.extend(votes.then_some(id));
            }
        }
        facts.status()
    }
}

/// Publishes until the member stops.
pub(crate) async fn publish(handlers: Arc<PeerHandlers>, hello: Hello) {
    let (consensus, mut roles) = (&handlers.consensus, handlers.consensus.roles());
    let mut publisher = Publisher::new(handlers.clone(), hello);
    let mut may_be_superseded =
        consensus.has_history() && !handlers.node.topology().stored_zones().is_empty();
    loop {
        let role = roles.now();
        if matches!(role, Role::Stopped { .. }) {
            // Clients ask a halted member for the primary until its process ends.
            while handlers.node.storage().stats().halted.is_some() {
                publisher.publish();
                tick().await;
            }
            return;
        }
        let is_reluctant = handlers.disk().problem(consensus.timing()).is_some()
            || handlers.data.is_resigning()
            || handlers.node.storage().stats().halted.is_some()
            || handlers.node.monitor().stuck_thread().is_some();
        let is_unable = matches!(role, Role::Leader { .. }) && handlers.data.leads().is_none();
        let mut answers = handlers.links.reports.fresh();
        // Remote members are no part of the majority that must confirm this one.
        answers.retain(|id, _| !consensus.is_remote(*id));
        // Another zone may have recovered the set while this member was down.
        may_be_superseded = may_be_superseded
            && !consensus.others().into_keys().all(|id| handlers.links.reports.has_tried(id));
        {
            let mut standing = handlers.standing();
            standing.update(&answers, consensus.voters().len(), consensus.last_entry());
            consensus.set_ballot(Ballot {
                is_reluctant,
                abstains: standing.ballot().abstains || may_be_superseded,
                ..standing.ballot()
            });
            standing.unable_since = is_unable.then(|| standing.unable_since.unwrap_or_else(Instant::now));
            if standing.is_twin() {
                handlers.links.fence();
            }
        }
        publisher.publish();
        tokio::select! {
            _ = roles.after(&role) => {}
            () = publisher.until_outdated() => {}
            () = handlers.news.notified() => {}
            () = handlers.publish_awaited_positions() => {}
        }
    }
}

/// Changes with each failover that this member sees.
#[derive(PartialEq)]
struct Leadership {
    role: node::Role,
    step_downs: u64,
    follows: Option<Address>,
}

/// Publishes the view, and remembers what it last published.
pub(crate) struct Publisher {
    handlers: Arc<PeerHandlers>,
    hello: Hello,
    members: BTreeMap<u64, Member>,
    /// The stored settings, and the LSN of the configuration that they are from.
    stored: Option<(Lsn, Stored)>,
    outage_since: Option<Instant>,
    resigning_since: Option<Instant>,
    has_been_current: bool,
    leadership: Option<Leadership>,
    /// While the set is healthy: the last entry of the log, and the time when it became the last.
    last_entry: Option<(u64, Instant)>,
}

impl Publisher {
    pub(crate) fn new(handlers: Arc<PeerHandlers>, hello: Hello) -> Publisher {
        let (members, stored, outage_since, resigning_since, has_been_current) = Default::default();
        Publisher {
            handlers,
            hello,
            members,
            stored,
            outage_since,
            resigning_since,
            has_been_current,
            leadership: None,
            last_entry: None,
        }
    }

    pub(crate) fn publish(&mut self) {
        let facts = self.handlers.facts();
        let assessment = facts.assessment();
        self.publish_primary(&facts);
        self.publish_members(&facts, &assessment);
        let view = self.view(&facts, assessment);
        let (last, is_healthy) = (
            self.handlers.consensus.last_index(),
            view.trouble.is_none() && view.unready.is_none() && facts.errors.is_empty(),
        );
        self.last_entry = is_healthy
            .then(|| self.last_entry.filter(|(known, _)| *known == last).unwrap_or((last, Instant::now())));
        let node = &self.handlers.node;
        node.log().replication().set_view(view);
        node.log().replication().read_index.set_remote(facts.is_remote(facts.own));
        let leadership = Some(Leadership {
            role: node.log().role(),
            step_downs: node.log().replication().leader_lease().ended(),
            follows: node.log().upstream().map(|upstream| upstream.primary),
        });
        if self.leadership != leadership {
            self.leadership = leadership;
            node.log().replication().failovers.send_replace(());
        }
    }

    /// Waits for the first tick at which the view may have changed.
    async fn until_outdated(&self) {
        let PeerHandlers { consensus, links, .. } = &*self.handlers;
        let (published_at, reported_at) = (Instant::now(), links.reports.latest());
        loop {
            tick().await;
            let is_idle = self
                .last_entry
                .is_some_and(|(last, since)| last == consensus.last_index() && since.elapsed() > IDLE_AFTER);
            let is_in_touch = consensus
                .since_quorum()
                .or(consensus.since_leader())
                .is_some_and(|silence| silence < 2 * HEARTBEAT);
            if !is_idle
                || !is_in_touch
                || links.reports.latest() != reported_at
                || published_at.elapsed() > REPORT_EVERY
            {
                return;
            }
            if let Some(Leadership { follows: Some(primary), .. }) = &self.leadership {
                self.publish_contact(primary);
            }
        }
    }

    /// Tells the node who leads, and how old its data is. A quiet leader counts as none, so that requests wait for the next one.
    fn publish_primary(&mut self, facts: &Facts) {
        let PeerHandlers { node, consensus, links, .. } = &*self.handlers;
        let replication = node.log().replication();
        let primary = facts.primary.filter(|id| *id != facts.own);
        let primary = primary.and_then(|_| self.handlers.other_primary(|id| links.reports.patience(id)));
        let primary = primary.and_then(|id| advertised(facts.members.get(&id)?));
        let known =
            node.log().upstream().map(|upstream| Advertised { http: upstream.primary, resp: upstream.resp });
        // While this member copies the data, the copying thread describes the primary.
        if known != primary && !self.handlers.data.is_copying() {
            replication.elected(primary.clone());
        }
        let since_current = consensus.since_current();
        if self.handlers.standing().fault.is_some() {
            // Readers of this member would see very stale values.
            self.has_been_current = false;
            replication.set_complete(false);
        } else if facts.primary == Some(facts.own)
            || since_current.is_some_and(|age| self.has_been_current || age < facts.timing.election)
        {
            self.has_been_current = true;
            replication.set_complete(true);
        }
        if let Some(primary) = primary {
            self.publish_contact(&primary.http);
        }
    }

    /// Tells the node when it has last heard its primary, and last had all of its data.
    fn publish_contact(&self, primary: &Address) {
        let PeerHandlers { node, consensus, .. } = &*self.handlers;
        let at = |since| node.storage().monotonic().saturating_sub(since);
        let (heard_at, current_at) = (consensus.since_leader().map(at), consensus.since_current().map(at));
        node.log()
            .replication()
            .report(primary, |upstream| (upstream.heard_at, upstream.current_at) = (heard_at, current_at));
    }

    /// Publishes the members, for clients and for nodes that join this set.
    fn publish_members(&mut self, facts: &Facts, assessment: &Assessment) {
        let node = &self.handlers.node;
        let known: BTreeMap<u64, Advertised> =
            facts.members.iter().filter_map(|(id, member)| Some((*id, advertised(member)?))).collect();
        let silent = assessment
            .members
            .iter()
            .filter(|(id, member)| member.state == State::Silent && known.contains_key(id));
        node.log().replication().set_members(ReplicaSet {
            voters: facts.voters.len(),
            replicas: self.handlers.positions(&known),
            own: facts.own,
            silent: silent.map(|(id, _)| *id).collect(),
            is_removed: self.handlers.node.log().was_removed(),
            members: known,
            ..ReplicaSet::default()
        });
        if facts.members != self.members && !facts.members.is_empty() {
            self.members.clone_from(&facts.members);
            // This member names itself as the founder, because a new node can copy the data from any member.
            let set = Some(Formed { members: facts.members.clone(), founder: facts.own });
            node.topology().greeting().set(&Hello { set, ..self.hello.clone() });
        }
    }

    fn view(&mut self, facts: &Facts, assessment: Assessment) -> SetView {
        let PeerHandlers { node, consensus, .. } = &*self.handlers;
        let outage = assessment.trouble.as_ref().filter(|trouble| trouble.cause == Cause::Outage);
        self.outage_since = outage.map(|_| self.outage_since.unwrap_or_else(Instant::now));
        let is_resigning = self.handlers.data.is_resigning();
        self.resigning_since = is_resigning.then(|| self.resigning_since.unwrap_or_else(Instant::now));
        let long = UNREADY_AFTER.max(facts.timing.patience());
        let own = assessment.members.get(&facts.own).filter(|own| own.state == State::Broken);
        // An old primary was current until a moment ago.
        let age =
            consensus.since_current().filter(|_| facts.primary.is_some_and(|primary| primary != facts.own));
        let age = age.map(|age| age.min(self.handlers.data.since_leading().unwrap_or(age)));
        let is_lasting = self.outage_since.is_some_and(|since| since.elapsed() > long);
        let unready = match (outage, own.and_then(|own| own.problem.as_ref())) {
            (Some(outage), _) if is_lasting => Some(outage.why.clone()),
            (_, Some(problem)) => Some(format!("this member does not follow its primary: {problem}")),
            _ if self.resigning_since.is_some_and(|since| since.elapsed() > HEARTBEAT) => {
                Some(RELOADING.to_owned())
            }
            _ if !self.has_been_current => Some(STARTING.to_owned()),
            // Until this member is a voter, the restart of another node would end the set.
            _ if is_memory_only(facts.own)
                && !consensus.is_settled_voter()
                && !facts.is_remote(facts.own) =>
            {
                Some(JOINING.to_owned())
            }
            _ => age
                .filter(|age| *age > long)
                .map(|age| format!("this member is {} s behind its primary", age.as_secs())),
        };
        let lsn = node.engine().config_lsn();
        self.stored.take_if(|(known, _)| *known != lsn);
        let (_, stored) = self.stored.get_or_insert_with(|| (lsn, node.live().stored_settings()));
        let disk = facts.disk(facts.own);
        let reports = self.handlers.links.reports.all();
        let alive_at = reports.iter().map(|(id, answered)| (*id, answered.asked_at)).collect();
        let sentinels =
            reports.into_iter().filter_map(|(id, answered)| Some((id, answered.report?.sentinel?)));
        let others = facts.reports.iter().filter(|(id, _)| **id != facts.own).flat_map(|(_, report)| report);
        SetView {
            operations: others.flat_map(|report| report.operations.clone()).collect(),
            name: facts.members.get(&facts.own).map_or(&self.hello.name, |own| &own.name).clone(),
            unready,
            relies_on_source: facts.relies_on_source(),
            is_stalled: disk.is_blocked(facts.timing) || age.is_some_and(|age| age > long),
            state: facts.state(&assessment, is_lasting),
            lacks_quorum: is_lasting && facts.answering(&assessment) < facts.quorum()
                || self.handlers.quorum_lacks_room(),
            broken: assessment
                .members
                .iter()
                .filter(|(_, member)| member.state == State::Broken)
                .map(|(id, _)| *id)
                .collect(),
            copying: assessment
                .members
                .iter()
                .filter(|(_, member)| member.state == State::Copying)
                .map(|(id, _)| *id)
                .collect(),
            sentinels: sentinels.chain(self.handlers.sentinel.map(|port| (facts.own, port))).collect(),
            alive_at,
            members: Some(facts.members_check(&assessment)),
            settings: facts.keys_check().or_else(|| Some(self.handlers.settings_check(stored))),
            zones: facts.zones_check(&assessment),
            disk: disk.problem(facts.timing),
            disk_delay: disk.delay(),
            quorum_skews: facts.quorum_skews(),
            trouble: assessment.trouble,
        }
    }
}

fn advertised(member: &Member) -> Option<Advertised> {
    let resp = member.resp.as_ref().and_then(|resp| resp.parse().ok());
    Some(Advertised { http: member.http.parse().ok()?, resp })
}
