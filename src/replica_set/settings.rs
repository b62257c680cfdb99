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
use crate::node::{
    ChangeSet, Changed, Policy, Status,
    access::Caller,
    error::{Code, Error, Result},
    run_blocking,
    set_settings::{Chosen, Stored, Values, is_nearly},
};

/// The answer of the primary to a change.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    /// The change is stored. Holds the LSN of the configuration, and why the data still exceeds the new limit, if it does.
    Stored(u64, Option<String>),
    /// A member runs a release that could not read stored settings.
    NotYet,
}

/// A change on its way to the primary.
#[derive(Serialize, Deserialize)]
pub(super) struct Requested {
    #[serde(flatten)]
    change: Values,
    /// The client that requested the change. Releases up to 0.2.0 omit and ignore this field.
    by: Option<Caller>,
}

/// Applies the settings of the set whenever they change. On the primary it also follows the flags of the members.
pub(super) async fn keep(handlers: Arc<PeerHandlers>) {
    let (node, mut applied, mut decided) = (&handlers.node, None, None);
    let mut seen = None;
    loop {
        tick().await;
        let is_primary = handlers.is_primary();
        let held = node.live().held_settings().clone();
        if held != Values::default() && handlers.all_can_read().unwrap_or(false) {
            handlers.change(held, None).await.ok();
        }
        // The flags of the others come with their reports.
        let inputs = Some((
            node.engine().config_lsn(),
            node.live().flags(),
            handlers.links.reports.latest(),
            is_primary,
        ));
        if std::mem::replace(&mut seen, inputs) == seen {
            continue;
        }
        let state = (node.engine().config_lsn(), handlers.common_flags(), is_primary);
        if applied.replace(state.clone()).as_ref() != Some(&state) {
            let node = node.clone();
            let apply = move || {
                node.live().apply_set_settings()?;
                // The limit may have been lowered while this member could not evict.
                let max = node.stats().max_bytes.filter(|_| is_primary);
                max.map_or(Ok(()), |max| node.engine().set_max_bytes(max).map_err(Error::from_engine))
            };
            if let Err(error) = run_blocking(apply).await {
                tracing::debug!("the data exceeds the memory limit of the set: {error}");
            }
        }
        let Some(flags) = handlers.all_flags().filter(|_| is_primary) else { continue };
        let facts = Some((state.0, flags.clone()));
        if facts != decided {
            let follow = if node.live().has_joined() { follow_flags_in_cluster } else { follow_flags };
            match node.live().store_settings(|stored| follow(stored, &flags)).map(|b| node.request(b)) {
                Ok(()) => decided = facts,
                Err(_) => seen = None,
            }
        }
    }
}

/// Stores a value if the flags differ, and replaces it if all members have new flags.
fn follow_flags(stored: &mut Stored, flags: &[Values]) {
    let limits: Option<Vec<u64>> = flags.iter().map(|flags| flags.max_bytes).collect();
    if let Some(limits) = limits {
        follow(&mut stored.max_bytes, limits, |one, other| is_nearly(*one, *other));
    } else if flags.iter().all(|flags| flags.max_bytes.is_none()) {
        stored.max_bytes = None;
    }
    let mut policy =
        stored.eviction.take().map(|old| Chosen { value: ranked(old.value), flag: ranked(old.flag) });
    follow(&mut policy, policies(flags), PartialEq::eq);
    stored.eviction = policy.map(|new| Chosen { value: new.value.1, flag: new.flag.1 });
}

/// A set that has joined a cluster keeps its stored policy when its members drop `--eviction`.
fn follow_flags_in_cluster(stored: &mut Stored, flags: &[Values]) {
    let before = stored.eviction.clone();
    follow_flags(stored, flags);
    if let (Some(before), None, Some(flag)) = (before, &stored.eviction, common_flags(flags).eviction) {
        let value = if flag == Policy::DEFAULT { before.value } else { flag.clone() };
        stored.eviction = Some(Chosen { value, flag });
    }
}

/// Orders policies so that, of two, the one that loses less data is chosen.
fn ranked(name: String) -> (u8, String) {
    (Policy::parse(&name).map_or(0, Policy::caution), name)
}

fn policies(flags: &[Values]) -> Vec<(u8, String)> {
    flags.iter().filter_map(|flags| flags.eviction.clone()).map(ranked).collect()
}

fn follow<T: Clone + Ord>(
    stored: &mut Option<Chosen<T>>,
    mut flags: Vec<T>,
    is_alike: impl Fn(&T, &T) -> bool,
) {
    flags.sort();
    let (Some(lowest), Some(highest)) = (flags.first(), flags.last()) else { return };
    let are_alike = is_alike(lowest, highest);
    let is_kept = match stored {
        // A machine with slightly different memory must not undo what an operator has chosen.
        Some(Chosen { value, flag }) => !are_alike || value != flag && is_alike(flag, lowest),
        None => false,
    };
    if !is_kept {
        // Equal flags need no entry, which an earlier release could not read.
        let new = common(flags.clone(), is_alike).filter(|_| lowest != highest);
        *stored = new.map(|new| Chosen { value: new.clone(), flag: new });
    }
}

/// The lowest of values that are alike, else the median. Of two, that is the higher limit, which evicts nothing.
fn common<T: Ord>(mut flags: Vec<T>, is_alike: impl Fn(&T, &T) -> bool) -> Option<T> {
    flags.sort();
    let at = if is_alike(flags.first()?, flags.last()?) { 0 } else { flags.len() / 2 };
    Some(flags.swap_remove(at))
}

/// The settings that apply while none are stored. No single member's flags decide, even while another member is down.
fn common_flags(flags: &[Values]) -> Values {
    let limits = flags.iter().filter_map(|flags| flags.max_bytes).collect();
    Values {
        max_bytes: common(limits, |one, other| is_nearly(*one, *other)),
        eviction: common(policies(flags), PartialEq::eq).map(|(_, name)| name),
        notifications: None,
    }
}

impl PeerHandlers {
    /// The flags of all members, if all have reported them.
    fn all_flags(&self) -> Option<Vec<Values>> {
        let mut fresh = self.links.reports.fresh();
        let others = self.consensus.others().into_keys().map(|id| Some(fresh.remove(&id)?.report?.flags));
        others
            .chain([Some(self.node.live().flags())])
            .collect::<Option<Vec<_>>>()
            .filter(|flags| flags.len() > 1)
    }

    /// Whether all members run a release that can read stored settings.
    ///
    /// # Errors
    /// `Behind` if no running member has heard one of them.
    fn all_can_read(&self) -> Result<bool> {
        let answers = self.links.reports.all();
        let Some(reports) =
            answers.values().map(|answered| answered.report.as_ref()).collect::<Option<Vec<_>>>()
        else {
            return Ok(false);
        };
        let is_known =
            |id: &u64| answers.contains_key(id) || reports.iter().any(|report| report.sees.contains_key(id));
        match self.consensus.others().into_iter().find(|(id, _)| !is_known(id)) {
            Some((_, member)) if self.node.live().stored_settings().is_empty() => {
                let what = "has not answered since the other members started, and may run a release that cannot read the \
                            settings of a set: start or replace it first";
                Err(Error::new(Code::Behind, format!("{} {what}", member.name)))
            }
            _ => Ok(true),
        }
    }

    /// After a restart at new addresses, a member may follow its primary seconds before it has found the others.
    async fn wait_for_reports(&self) {
        // The primary must answer a forwarded change before its caller gives up.
        let deadline = Instant::now() + (2 * self.consensus.timing().patience()).min(SETTINGS_CHANGE_MAX / 2);
        let reaches_leader = || match self.consensus.roles().now() {
            Role::Follower { leader: Some((id, _)) } => self.links.reports.all().contains_key(&id),
            _ => true,
        };
        while !(self.all_can_read().is_ok() && reaches_leader()) && Instant::now() < deadline {
            tick().await;
        }
    }

    /// Stores the change of a follower, which may have heard the others sooner than this primary.
    pub(super) async fn store_forwarded(&self, change: Requested) -> Result<Outcome> {
        self.wait_for_reports().await;
        self.store_change(change).await
    }

    /// Stores a change on the primary, and applies it.
    async fn store_change(&self, Requested { change, by }: Requested) -> Result<Outcome> {
        if !self.all_can_read()? {
            return Ok(Outcome::NotYet);
        }
        let (node, flags) = (self.node.clone(), self.common_flags());
        node.log().wait_for_lease().await;
        if !self.is_primary() {
            return Err(Error::new(Code::Behind, "the primary has changed, and nothing was done: try again"));
        }
        by.iter().try_for_each(|caller| node.access().check_caller(caller))?;
        node.wait_for(node.live().store_settings(|stored| stored.change(change, flags))?).await?;
        let lsn = node.engine().config_lsn().0;
        match run_blocking(move || node.live().apply_set_settings()).await {
            Err(error) if error.code() == Code::CacheFull => {
                Ok(Outcome::Stored(lsn, Some(error.detail().to_owned())))
            }
            // The next primary evicts the rest.
            _ => Ok(Outcome::Stored(lsn, None)),
        }
    }

    async fn ask_to_change(&self, change: Requested) -> Result<Outcome> {
        let (Role::Follower { leader: Some((id, leader)) }, Some(_)) =
            (self.consensus.roles().now(), self.node.upstream())
        else {
            return Err(Error::new(
                Code::Behind,
                "this setting belongs to the replica set, which has no primary: try again",
            ));
        };
        if !self.all_can_read()? {
            return Ok(Outcome::NotYet);
        }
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
        let show = |values: &Values| {
            let memory = values.max_bytes.map_or_else(|| "none".to_owned(), |max| max.to_string());
            format!("--max-memory {memory} --eviction {}", values.eviction.as_deref().unwrap_or_default())
        };
        let in_force = self.node.live().held_settings().clone().or(stored.values()).or(self.common_flags());
        let is_alike = |other: &Values| {
            own.eviction == other.eviction
                && own
                    .max_bytes
                    .zip(other.max_bytes)
                    .map_or(own.max_bytes == other.max_bytes, |(a, b)| is_nearly(a, b))
        };
        let reports = self.links.reports.fresh().into_iter();
        let reports: Vec<_> =
            reports.filter_map(|(id, answered)| Some((&members.get(&id)?.name, answered.report?))).collect();
        let differs =
            reports.iter().map(|(name, report)| (name, &report.flags)).find(|(_, flags)| !is_alike(flags));
        let allows_one = self.node.replication().leader_lease().allows_one();
        if let (None, Some((name, _))) =
            (differs, reports.iter().find(|(_, report)| report.allows_one != allows_one))
        {
            let (here, there) = if allows_one { ("one", "quorum") } else { ("quorum", "one") };
            let what = "so a failover changes what a write at ONE waits for";
            return (Status::Warn, format!("--min-write-level is {here} here and {there} on {name}, {what}"));
        }
        let is_other = |its: &Vec<String>| {
            its.iter().chain(&self.redeliver).any(|one| its.contains(one) != self.redeliver.contains(one))
        };
        if let (None, Some((name, _))) =
            (differs, reports.iter().find(|(_, report)| report.redeliver.as_ref().is_some_and(is_other)))
        {
            return (
                Status::Warn,
                format!(
                    "--redeliver differs here and on {name}, so a failover changes which jobs are redelivered"
                ),
            );
        }
        let (set, here) = (show(&in_force), show(&own));
        match differs {
            Some((name, flags)) => (
                Status::Warn,
                format!(
                    "the set uses {set}, but its members have different flags: {here} here, {} on {name}",
                    show(flags)
                ),
            ),
            None if is_alike(&in_force) => (Status::Ok, format!("the set uses {set}")),
            None => (Status::Ok, format!("the set uses {set}, which overrides the flags {here}")),
        }
    }
}

impl ChangeSet for PeerHandlers {
    fn change(&self, change: Values, by: Option<Caller>) -> Changed<'_> {
        let requested = Requested { change: change.clone(), by };
        Box::pin(async move {
            self.wait_for_reports().await;
            self.node.wait_for_election().await;
            let outcome = match self.is_primary() {
                true => self.store_change(requested).await?,
                false => self.ask_to_change(requested).await?,
            };
            let node = self.node.clone();
            let excess = match outcome {
                Outcome::Stored(lsn, excess) => {
                    if node.engine().config_lsn() < Lsn(lsn) {
                        // The set has the change in any case, and this member applies it when it arrives.
                        node.wait_for_seq(lsn, SETTINGS_ARRIVAL_MAX).await.ok();
                    }
                    node.live().held_settings().forget(&change);
                    excess
                }
                Outcome::NotYet => {
                    tracing::warn!(
                        "a member runs an earlier release, so the others get this setting only after its upgrade"
                    );
                    let mut held = node.live().held_settings();
                    *held = change.or(held.clone());
                    None
                }
            };
            run_blocking(move || node.live().apply_set_settings()).await?;
            excess.map_or(Ok(()), |why| Err(Error::new(Code::CacheFull, why)))
        })
    }

    fn common_flags(&self) -> Values {
        let others =
            self.links.reports.all().into_values().filter_map(|answered| Some(answered.report?.flags));
        common_flags(&others.chain([self.node.live().flags()]).collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The value and its flag after the members have reported these limits.
    fn after(stored: Option<(u64, u64)>, limits: [u64; 3]) -> Option<(u64, u64)> {
        let mut stored =
            Stored { max_bytes: stored.map(|(value, flag)| Chosen { value, flag }), ..Stored::default() };
        follow_flags(&mut stored, &limits.map(|max| Values { max_bytes: Some(max), ..Values::default() }));
        stored.max_bytes.map(|chosen| (chosen.value, chosen.flag))
    }

    #[test]
    fn equal_flags_store_nothing_so_that_an_earlier_release_can_read_the_data() {
        assert_eq!(after(None, [100; 3]), None);
    }

    #[test]
    fn the_limit_follows_the_flags_when_all_members_have_new_ones() {
        assert_eq!(after(None, [101, 100, 103]), Some((100, 100)), "the smallest machine decides");
        assert_eq!(after(None, [100, 50, 100]), Some((100, 100)), "one member does not decide");
        assert_eq!(after(Some((100, 100)), [50, 50, 100]), Some((100, 100)));
        assert_eq!(after(Some((100, 100)), [50; 3]), None);
        assert_eq!(after(Some((100, 100)), [105, 106, 105]), Some((105, 105)));
    }

    #[test]
    fn without_stored_settings_the_majority_flags_apply_and_a_tie_takes_the_safer_value() {
        let flags = |max, name: &str| Values {
            max_bytes: Some(max),
            eviction: Some(name.to_owned()),
            notifications: None,
        };
        let (old, new) = (flags(100, "noeviction"), flags(10, "s3fifo"));
        assert_eq!(common_flags(&[new.clone(), old.clone(), old.clone()]), old);
        assert_eq!(common_flags(&[new, old.clone()]), old, "the third one is down");
        let careful = flags(10, "s3fifo");
        assert_eq!(common_flags(&[flags(10, "allkeys-lru"), careful.clone()]), careful);
    }

    #[test]
    fn of_two_policies_the_one_that_loses_less_data_is_stored() {
        let flags = |name: &str| Values { eviction: Some(name.to_owned()), ..Values::default() };
        let mut stored = Stored::default();
        follow_flags(&mut stored, &[flags("s3fifo"), flags("noeviction")]);
        assert_eq!(stored.eviction.unwrap().value, "noeviction");
    }

    #[test]
    fn a_live_change_outlasts_old_flags_and_slightly_different_machines() {
        for limits in [[100; 3], [97, 100, 101], [200, 100, 100]] {
            assert_eq!(after(Some((400, 100)), limits), Some((400, 100)), "{limits:?}");
        }
        assert_eq!(after(Some((400, 100)), [200; 3]), None);
    }
}
