//! Keeps the settings of a set the same on all members (`node::set_settings`).

use std::sync::Arc;

use emberkeep_storage::Lsn;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    handlers::PeerHandlers,
    raft::Role,
    timing::{SETTINGS_ARRIVAL_MAX, SETTINGS_CHANGE_MAX, tick},
    transport::{kinds::CHANGE, links::Lane},
};
use crate::{
    error::{Code, Error, Result},
    node::{
        ChangeSet, Changed, Status,
        access::Caller,
        run_blocking,
        set_settings::{NO_LIMIT, Stored, Values, is_nearly},
    },
};

/// The answer of the primary to a change.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    /// The change is stored. Holds the LSN of the configuration, and why the data still exceeds the new limit, if it does.
    Stored(u64, Option<String>),
}

/// A change on its way to the primary.
#[derive(Serialize, Deserialize)]
pub(super) struct Requested {
    #[serde(flatten)]
    change: Values,
    /// The client that requested the change.
    by: Option<Caller>,
}

/// Applies the settings of the set whenever they change. On the primary it also follows the flags of the members.
pub(super) async fn keep(handlers: Arc<PeerHandlers>) {
    let (node, mut applied, mut decided) = (&handlers.node, None, None);
    let mut seen = None;
    loop {
        tick().await;
        let (is_primary, own) = (handlers.is_primary(), node.live().inputs());
        // The flags of the others come with their reports.
        let inputs = Some((own.clone(), handlers.links.reports.latest(), is_primary));
        if std::mem::replace(&mut seen, inputs) == seen {
            continue;
        }
        let state = (node.engine().config_lsn(), node.live().in_force(), is_primary);
        if applied.replace(state.clone()).as_ref() != Some(&state) {
            let node = node.clone();
            let apply = move || {
                node.live().apply_settings()?;
                // The limit may have been lowered while this member could not evict.
                let max = node.storage().stats().max_bytes.filter(|_| is_primary);
                max.map_or(Ok(()), |max| node.engine().set_max_bytes(max).map_err(Error::from_engine))
            };
            if let Err(error) = run_blocking(apply).await {
                tracing::debug!("the data exceeds the memory limit of the set: {error}");
            }
        }
        if !is_primary {
            continue;
        }
        let all = handlers.all_flags();
        let facts = Some((own, handlers.known_flags(), all.is_some()));
        if facts != decided {
            let follow = |stored: &mut Stored| match &all {
                Some(flags) => stored.follow(flags),
                None => stored.follow_some(&handlers.known_flags()),
            };
            match node.live().store_settings(follow).map(|barrier| node.log().request(barrier)) {
                Ok(()) => decided = facts,
                Err(_) => seen = None,
            }
        }
    }
}

/// The flags in a member's report. Release 0.3.0 reports no derived limit, omits a limit that is `none`, and has the same
/// `--max-items` as all members.
fn reported(flags: Values, own: &Values) -> Values {
    if flags.derived_bytes.is_some() {
        return flags;
    }
    let max_bytes = flags.max_bytes.or(Some(NO_LIMIT));
    Values { max_bytes, derived_bytes: max_bytes, max_items: own.max_items, ..flags }
}

impl PeerHandlers {
    /// The flags of all members, if all have reported them.
    fn all_flags(&self) -> Option<Vec<Values>> {
        let (mut fresh, own) = (self.links.reports.fresh(), self.node.live().flags());
        let of = |id| Some(reported(fresh.remove(&id)?.report?.flags, &own));
        let others = self.consensus.others().into_keys().map(of);
        others.chain([Some(own.clone())]).collect::<Option<Vec<_>>>().filter(|flags| flags.len() > 1)
    }

    /// After a restart at new addresses, a member may follow its primary seconds before it can reach it.
    async fn wait_for_leader(&self) {
        let deadline = Instant::now() + (2 * self.consensus.timing().patience()).min(SETTINGS_CHANGE_MAX / 2);
        let reaches_leader = || match self.consensus.roles().now() {
            Role::Follower { leader: Some((id, _)) } => self.links.reports.all().contains_key(&id),
            _ => true,
        };
        while !reaches_leader() && Instant::now() < deadline {
            tick().await;
        }
    }

    /// Stores a change on the primary, and applies it.
    pub(super) async fn store_change(&self, Requested { change, by }: Requested) -> Result<Outcome> {
        let (node, flags) = (self.node.clone(), Values::common(&self.known_flags()));
        node.log().wait_for_lease().await;
        if !self.is_primary() {
            return Err(Error::new(Code::Behind, "the primary has changed, and nothing was done: try again"));
        }
        by.iter().try_for_each(|caller| node.access().check_caller(caller))?;
        node.log().wait_for(node.live().store_settings(|stored| stored.change(change, flags))?).await?;
        let lsn = node.engine().config_lsn().0;
        match run_blocking(move || node.live().apply_settings()).await {
            Err(error) if error.code() == Code::CacheFull => {
                Ok(Outcome::Stored(lsn, Some(error.detail().to_owned())))
            }
            // The next primary evicts the rest.
            _ => Ok(Outcome::Stored(lsn, None)),
        }
    }

    async fn ask_to_change(&self, change: Requested) -> Result<Outcome> {
        let (Role::Follower { leader: Some((id, leader)) }, Some(_)) =
            (self.consensus.roles().now(), self.node.log().upstream())
        else {
            return Err(Error::new(
                Code::Behind,
                "this setting belongs to the replica set, which has no primary: try again",
            ));
        };
        let request = serde_json::to_vec(&change).expect("names and numbers are valid JSON");
        let answer = self.links.call((id, &leader), Lane::Waits, CHANGE, request, SETTINGS_CHANGE_MAX).await;
        let unknown = |why: &dyn std::fmt::Display| {
            Error::new(Code::OutcomeUnknown, format!("the primary has not confirmed the change: {why}"))
        };
        serde_json::from_slice(&answer.map_err(|why| unknown(&why))?).map_err(|why| unknown(&why))
    }

    /// The health check of the settings.
    pub(super) fn settings_check(&self, stored: &Stored) -> (Status, String) {
        let (own, members) = (self.node.live().flags(), self.consensus.members());
        let in_force = self.node.live().in_force();
        let is_alike = |other: &Values| {
            let is_near = own.max_bytes.zip(other.max_bytes).is_some_and(|(a, b)| is_nearly(a, b));
            // An absent flag means "as stored".
            let (mut own, mut other) = (stored.changed_flags(&own), stored.changed_flags(other));
            if is_near {
                (own.max_bytes, other.max_bytes) = (None, None);
            }
            own == other
        };
        let reports = self.links.reports.fresh().into_iter();
        let reports: Vec<_> =
            reports.filter_map(|(id, answered)| Some((&members.get(&id)?.name, answered.report?))).collect();
        let differs = reports
            .iter()
            .map(|(name, report)| (name, reported(report.flags.clone(), &own)))
            .find(|(_, flags)| !is_alike(flags));
        let allows_one = self.node.log().replication().leader_lease().allows_one();
        if let (None, Some((name, _))) =
            (&differs, reports.iter().find(|(_, report)| report.allows_one != allows_one))
        {
            let (here, there) = if allows_one { ("one", "quorum") } else { ("quorum", "one") };
            let what = "so a failover changes what a write at ONE waits for";
            return (Status::Warn, format!("--min-write-level is {here} here and {there} on {name}, {what}"));
        }
        let is_other = |its: &Vec<String>| {
            its.iter().chain(&self.redeliver).any(|one| its.contains(one) != self.redeliver.contains(one))
        };
        if let (None, Some((name, _))) =
            (&differs, reports.iter().find(|(_, report)| report.redeliver.as_ref().is_some_and(is_other)))
        {
            return (
                Status::Warn,
                format!(
                    "--redeliver differs here and on {name}, so a failover changes which jobs are redelivered"
                ),
            );
        }
        let set = Values { max_bytes: Some(in_force.limit()), ..in_force.clone() }.show();
        let (here, mut overridden) = (own.show(), own.without(&in_force));
        overridden.max_bytes.take_if(|max| is_nearly(*max, in_force.limit()));
        match differs {
            Some((name, flags)) => (
                Status::Warn,
                format!(
                    "the set uses {set}, but its members have different flags: {here} here, {} on {name}",
                    flags.show()
                ),
            ),
            None if overridden == Values::default() => (Status::Ok, format!("the set uses {set}")),
            None => (Status::Ok, format!("the set uses {set}, which overrides the flags {here}")),
        }
    }
}

impl ChangeSet for PeerHandlers {
    fn change(&self, change: Values, by: Option<Caller>) -> Changed<'_> {
        let requested = Requested { change, by };
        Box::pin(async move {
            self.wait_for_leader().await;
            self.node.log().wait_for_election().await;
            let Outcome::Stored(lsn, excess) = match self.is_primary() {
                true => self.store_change(requested).await?,
                false => self.ask_to_change(requested).await?,
            };
            let node = self.node.clone();
            if node.engine().config_lsn() < Lsn(lsn) {
                // The set has the change in any case, and this member applies it when it arrives.
                node.log().wait_for_seq(lsn, SETTINGS_ARRIVAL_MAX).await.ok();
            }
            run_blocking(move || node.live().apply_settings()).await?;
            excess.map_or(Ok(()), |why| Err(Error::new(Code::CacheFull, why)))
        })
    }

    fn known_flags(&self) -> Vec<Values> {
        let own = self.node.live().flags();
        let others = self.links.reports.all().into_values().filter_map(|answered| answered.report);
        others.map(|report| reported(report.flags, &own)).chain([own.clone()]).collect()
    }
}
