//! The part of a member in the loss of a site: it syncs what a recovery must find, takes the steps of one (`node::recovery`), and
//! detaches if one took place without it.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    StreamExt,
    future::{BoxFuture, try_join_all},
    stream::FuturesUnordered,
};
use tokio::{
    sync::MutexGuard,
    time::{sleep, timeout},
};

use crate::{
    error::{Error, Result},
    node::{
        Node,
        recovery::{Proposal, RecoveryPlan, RecoveryStep, Survivor, Tail},
        replication::show_id,
        role::origin::{Origin, SUPERSEDED},
        run_blocking,
        zone_state::ZonedSet,
    },
    replica_set::{
        handlers::{PeerHandlers, unable},
        health::report::Report,
        timing::{COMMAND_POLL, RECOVERY_STOP_MAX},
        transport::{
            kinds::{REPORT, SYNC},
            links::Lane,
            peer_server::{Answering, Respond},
        },
    },
};

const STOPPED: &str = "it has stopped for a recovery: if that was interrupted, run `cluster recover` again";

impl ZonedSet for PeerHandlers {
    fn sync_remote(&self, within: Duration) -> BoxFuture<'_, Result<BTreeSet<String>>> {
        Box::pin(async move {
            let (layout, mut zones) = (self.layout(), BTreeMap::<&str, Vec<u64>>::new());
            // The new voters of a switch may still lack writes.
            if !layout.remote.is_disjoint(&self.consensus.voters()) {
                return Err(unable("the votes are moving to another zone"));
            }
            for (id, zone) in layout.zones.iter().filter(|(id, _)| layout.remote.contains(id)) {
                zones.entry(zone).or_default().push(*id);
            }
            try_join_all(zones.iter().map(|(zone, ids)| self.sync_zone(zone, ids, within))).await?;
            Ok(zones.into_keys().map(String::from).collect())
        })
    }

    fn recover(&self, step: RecoveryStep) -> BoxFuture<'_, Result<Survivor>> {
        Box::pin(async move {
            if self.node.topology().is_restart_requested() {
                return Err(unable("it is restarting"));
            }
            match step {
                RecoveryStep::Inspect => {}
                RecoveryStep::Stop(attempt) => self.stop_for_recovery(attempt).await?,
                RecoveryStep::Store(attempt, plan) => self.store_plan(attempt, *plan).await?,
                RecoveryStep::Restart(attempt) => {
                    self.in_attempt(attempt).await.map(|_turn| self.node.topology().restart_with_mandate())?
                }
            }
            self.as_survivor().await
        })
    }
}

impl PeerHandlers {
    async fn sync_zone(&self, zone: &str, ids: &[u64], within: Duration) -> Result<()> {
        self.consensus.announce_commit();
        let (index, others) = (self.consensus.last_index().to_le_bytes(), self.consensus.others());
        // A member that is known to be late fails at once.
        let progress = self.consensus.progress();
        let is_near = |id| progress.get(&id).is_some_and(|it| it.answers && it.lags_less_than(within));
        let sync = async |id: u64| {
            let Some(member) = others.get(&id).filter(|_| is_near(id)) else { return false };
            self.links.call((id, member), Lane::Waits, SYNC, index.to_vec(), within).await.is_ok()
        };
        let (mut answers, mut missing) =
            (FuturesUnordered::from_iter(ids.iter().copied().map(sync)), ids.len() / 2 + 1);
        while missing > 0 {
            let has_synced = answers
                .next()
                .await
                .ok_or_else(|| unable(format!("most members of zone {zone} are silent or behind")))?;
            missing -= usize::from(has_synced);
        }
        Ok(())
    }

    pub(super) fn is_stopped_for_recovery(&self) -> bool {
        self.standing().withdrawn == Some(STOPPED)
    }

    async fn as_survivor(&self) -> Result<Survivor> {
        let (node, facts) = (&self.node, self.facts());
        let (engine, plan) = (node.engine(), node.topology().recovery_plan());
        let (mut members, mut zones) = (facts.members, facts.layout.zones);
        // Raft learns the members only when the founder invites the others.
        if let Some(plan) = plan.filter(|plan| plan.id == facts.own && members.len() < 2) {
            members.clone_from(&plan.set.members);
            zones = members.keys().filter_map(|id| Some((*id, plan.policy.primary.clone()?))).collect();
        }
        let defect = match engine.count(0) {
            _ if node.storage().is_memory_only() => {
                Some("it has no disk: export its data instead".to_owned())
            }
            Err(error) => Some(error.to_string()),
            Ok(_) => node.storage().stats().halted,
        };
        let groups = self.consensus.groups_after(node.storage().stats().appended);
        // The log of a primary may wait for a quorum.
        let tail = match groups.is_empty() || defect.is_some() || self.is_primary() {
            true => Tail::default(),
            false => Tail::of(node.engine(), groups.into_iter().map(|group| group.frames).collect()).await?,
        };
        let last_write = tail.last.map_or_else(|| engine.last_frame_at(), |(_, at)| at);
        let mut nodes = plan.map(|plan| plan.nodes.clone()).unwrap_or_default();
        // This member's old site may be back.
        if let Some(proposal) = node.topology().pending_recovery(facts.own).and(node.topology().proposal()) {
            nodes.extend_from_slice(&proposal.known);
        }
        Ok(Survivor {
            id: facts.own,
            planned_base: node.topology().proposal().map_or(0, |proposal| proposal.plan.base()),
            zone: zones.get(&facts.own).cloned(),
            data_set: show_id(engine.data_set().map_err(Error::from_engine)?.id),
            members,
            zones,
            voters: facts.voters,
            primary: facts.primary,
            is_stopped: self.is_stopped_for_recovery(),
            is_loading: defect.is_some() && (self.data.is_copying() || self.data.is_resigning()),
            defect,
            lsn: node.storage().stats().appended.0,
            tail_lsn: tail.last.map(|(lsn, _)| lsn.0),
            last_term: self.consensus.last_entry().term,
            last_write_ms: engine.moment().to_system(last_write).0,
            founded_at: plan.filter(|plan| plan.id == facts.own).map(|plan| plan.lsn),
            silence_ms: self
                .consensus
                .since_leader()
                .into_iter()
                .chain(self.data.since_leading())
                .min()
                .map(|span| span.as_millis() as u64),
            nodes,
            ..node.topology().surviving_config(facts.own, &tail)?
        })
    }

    /// Ends the lease, and all messages of Raft, until this member restarts.
    fn withdraw(&self, why: &'static str) {
        if self.standing().withdrawn.replace(why) != Some(why) {
            tracing::warn!("this member takes no more writes, because {why}");
        }
        self.links.fence();
        self.data.leave();
        self.news.notify_one();
    }

    async fn stop_for_recovery(&self, attempt: u64) -> Result<()> {
        *self.recovery.lock().await = Some(attempt);
        self.node.topology().note_recovery_step();
        self.withdraw(STOPPED);
        let data = self.data.clone();
        let stopped = async {
            run_blocking(move || data.resign().map_err(unable)).await?;
            while self.data.is_copying() || !self.consensus.has_applied_all() {
                sleep(COMMAND_POLL).await;
            }
            self.sync_data().await
        };
        timeout(RECOVERY_STOP_MAX, stopped)
            .await
            .map_err(|_| unable("its disk has not taken its last writes in time"))?
    }

    /// Two recoveries at the same time would split the set, so only the later one continues.
    async fn in_attempt(&self, attempt: u64) -> Result<MutexGuard<'_, Option<u64>>> {
        let turn = self.recovery.lock().await;
        if *turn == Some(attempt) {
            self.node.topology().note_recovery_step();
            Ok(turn)
        } else {
            Err(unable("it has restarted, or another recovery is running"))
        }
    }

    async fn store_plan(&self, attempt: u64, mut plan: RecoveryPlan) -> Result<()> {
        let (_turn, node) = (self.in_attempt(attempt).await?, self.node.clone());
        if node.storage().stats().appended.0 != plan.lsn {
            return Err(unable("its log has grown since it stopped"));
        }
        // The founder of an interrupted attempt may return, and call this node by the id that it planned.
        let proposal = node.topology().proposal();
        for earlier in
            node.topology().recovery_plan().into_iter().chain(proposal.iter().map(|earlier| &earlier.plan))
        {
            plan.former_ids.extend(earlier.former_ids.iter().chain([&earlier.id]));
        }
        if !plan.is_sound() {
            return Err(Error::invalid("the plan contradicts itself"));
        }
        let own = self.as_survivor().await?;
        let lost = own.members.iter().filter(|(id, _)| !plan.survivors.contains(id));
        let lost = Vec::from_iter(lost.filter_map(|(_, member)| member.http.parse().ok()));
        let given_up = plan.nodes.extract_if(.., |at| lost.contains(at)).collect();
        let proposal = Proposal { plan, known: own.named(), given_up, is_accepted: false };
        run_blocking(move || node.topology().store_proposal(proposal)).await
    }

    /// These members have founded the set again. If this one cannot follow them, it restarts as a detached copy.
    pub(crate) async fn yield_to(&self, survivors: &BTreeSet<u64>) {
        let has_diverged = self
            .node
            .topology()
            .proposal()
            .is_some_and(|proposal| self.node.topology().has_outgrown(&proposal));
        if survivors.contains(&self.consensus.id()) && !has_diverged {
            return self.withdraw(STOPPED);
        }
        self.withdraw(SUPERSEDED);
        self.node.topology().note_superseded();
        // All survivors answer at once, and the file has one writer.
        let _turn = self.recovery.lock().await;
        let node = self.node.clone();
        match run_blocking(move || {
            Origin::Detached(SUPERSEDED.to_owned()).save(
                &*node.storage().vfs(),
                node.storage().data_dir(),
                None,
            )
        })
        .await
        {
            Ok(()) => self.node.topology().request_restart(),
            Err(error) => tracing::debug!("this member is not detached yet: {error}"),
        }
    }
}

/// Answers those that call a recovered node by its former id. Every member asks all others for reports, so it needs no call back.
pub(crate) struct FormerMember(Report);

impl FormerMember {
    /// `None` if this node had no such id, or the new set has not begun: a recovery that is undone must not stop the old site.
    pub(crate) fn of(node: &Node, id: u64) -> Option<Arc<FormerMember>> {
        let plan = node.topology().recovery_plan().filter(|plan| plan.former_ids.contains(&id))?;
        let is_founded = plan.has_begun_by(node.storage().stats().durable)
            || !plan.is_founder() && node.topology().proposal().is_some_and(|proposal| proposal.is_accepted);
        is_founded.then(|| {
            Arc::new(FormerMember(Report { recovered_by: plan.survivors.clone(), ..Report::default() }))
        })
    }
}

impl Respond for FormerMember {
    fn answer(&self, kind: u8, _: Bytes) -> Answering<'_> {
        Box::pin(ready(match kind {
            REPORT => serde_json::to_vec(&self.0).map_err(|error| error.to_string()),
            _ => Err("this member has left the set in a recovery".to_owned()),
        }))
    }
}
