//! Changes the settings that belong to the whole cluster (`configuration::key_rules`), from any node.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use emberkeep_storage::{AckBarrier, internal::Role};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::LiveSettings;
use crate::{
    error::{Code, Error, Result},
    node::{
        access::Caller,
        blocking::run_blocking,
        configuration::{
            document::refuse_if_fenced,
            key_rules::{KeyRules, RulesChange},
        },
        report::{Check, Status},
    },
    placement::FIRST,
};

/// How long, and at what interval, a node polls for its own change.
const ARRIVAL_MAX: Duration = Duration::from_secs(5);
const ARRIVAL_POLL: Duration = Duration::from_millis(5);
/// The pause between two attempts to store the flags.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Reaches the primary of the first set.
pub(crate) trait ForwardRules: Send + Sync {
    /// Runs [`LiveSettings::store_rules`] on that node, which then tells the other sets.
    fn forward_rules(
        self: Arc<Self>,
        change: RulesChange,
        by: Option<Caller>,
    ) -> BoxFuture<'static, Result<()>>;
}

/// The prefixes and limits that the flags of this node add to the rules.
#[derive(Default)]
pub(super) struct RuleFlags {
    wanted: RulesChange,
    /// Why they are not stored yet.
    obstacle: Option<String>,
}

impl LiveSettings {
    /// Connects this node with its cluster, once.
    pub(crate) fn forward_rules_by(&self, way: Weak<dyn ForwardRules>) {
        self.cluster.get_or_init(|| way);
    }

    /// The stored rules.
    pub(crate) fn key_rules(&self) -> KeyRules {
        self.config.cached_document().key_rules.clone()
    }

    /// # Errors
    /// `InvalidArgument` for rules that must not be stored.
    pub(crate) fn check_rules(&self, change: &RulesChange) -> Result<()> {
        let rules = self.key_rules();
        if rules.has(change) {
            return Ok(());
        }
        rules.with(change).check()
    }

    /// Changes the rules of the cluster. Returns when the change is durable.
    pub(crate) async fn change_rules(
        self: &Arc<Self>,
        change: RulesChange,
        by: Option<Caller>,
    ) -> Result<()> {
        self.check_rules(&change)?;
        if change.is_empty() {
            return Ok(());
        }
        if self.log.role() == Role::Replica && !self.log.is_member() {
            let what = "a replica takes this setting from its primary: change it there";
            return if self.key_rules().has(&change) {
                Ok(())
            } else {
                Err(Error::new(Code::ReadOnly, what))
            };
        }
        self.log.wait_for_election().await;
        match self.cluster.get().and_then(Weak::upgrade) {
            Some(cluster) => cluster.forward_rules(change.clone(), by).await?,
            None => self.store_rules(change.clone(), by).await?,
        }
        // The change is stored in any case, and another one may have replaced it already.
        let deadline = Instant::now() + ARRIVAL_MAX;
        while !self.key_rules().has(&change) && Instant::now() < deadline {
            sleep(ARRIVAL_POLL).await;
        }
        Ok(())
    }

    /// Stores a change on the primary of the first set.
    pub(crate) async fn store_rules(self: &Arc<Self>, change: RulesChange, by: Option<Caller>) -> Result<()> {
        // A deposed primary must not confirm that there is nothing to change.
        self.log.wait_for_lease().await;
        if self.log.role() != Role::Primary {
            return Err(Error::new(Code::Behind, "the primary has changed, and nothing was done: try again"));
        }
        let live = self.clone();
        self.log.wait_for(run_blocking(move || live.write_rules(&change, by.as_ref())).await?).await
    }

    /// Blocks while the engine visits its entries.
    fn write_rules(&self, change: &RulesChange, by: Option<&Caller>) -> Result<AckBarrier> {
        let (changed, barrier) = self.config.change_document(|document| {
            by.into_iter().try_for_each(|caller| self.access.check_caller(caller))?;
            if document.key_rules.has(change) {
                return Ok(None);
            }
            self.check_rules(change)?;
            if let Some(placement) = &mut document.placement {
                self.topology.refuse_detached("this setting belongs to its cluster")?;
                refuse_if_fenced(document.is_fenced || self.topology.distrusts_map())?;
                if placement.own != FIRST {
                    return Err(Error::new(Code::Behind, "this set is joining a cluster: try again"));
                }
                // The other sets copy the rules together with the map.
                placement.map.epoch += 1;
            }
            let next = document.key_rules.with(change);
            let before = std::mem::replace(&mut document.key_rules, next.clone());
            if !next.never_evict.is_subset(&before.never_evict) {
                document.check_room()?;
            }
            Ok(Some(next))
        })?;
        if let Some(rules) = changed {
            let (never_evict, by) =
                (rules.never_evict_list(), by.map_or("a node's settings", |caller| &caller.name));
            let KeyRules { max_key_bytes, max_value_bytes, .. } = rules;
            tracing::info!(target: "audit", never_evict, max_key_bytes, max_value_bytes, by, "stored settings were changed");
        }
        Ok(barrier)
    }

    /// Stores what the flags add to the rules. Retries until that succeeds, or a later call brings other flags.
    pub(crate) async fn store_rule_flags(self: Arc<Self>, wanted: RulesChange) {
        // The configuration of any other node may be uncommitted, or be replaced by that of a cluster.
        let is_alone = !self.log.is_member() && self.topology.placement().is_none();
        let mut is_stored = is_alone && self.key_rules().has(&wanted);
        let obstacle = (!is_stored).then(|| "the primary has not answered yet".to_owned());
        let before =
            std::mem::replace(&mut *self.rule_flags.lock(), RuleFlags { wanted: wanted.clone(), obstacle });
        self.warn_of_weaker_flags(&before.wanted, &wanted);
        let current = || Some(self.rule_flags.lock()).filter(|flags| flags.wanted == wanted);
        while !is_stored && current().is_some() {
            let stored = self.change_rules(wanted.clone(), None).await;
            is_stored = stored.is_ok();
            if let Some(mut flags) = current() {
                flags.obstacle = stored.err().map(|error| error.detail().to_owned());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Flags only add to the rules, which an operator who removes or lowers one may not expect.
    fn warn_of_weaker_flags(&self, before: &RulesChange, flags: &RulesChange) {
        let rules = self.key_rules();
        if !(&before.also_never_evict - &flags.also_never_evict).is_disjoint(&rules.never_evict) {
            tracing::warn!(
                "a prefix that has left the settings stays protected: remove it with CONFIG SET never-evict"
            );
        }
        for (name, wanted, stored) in [
            ("--max-key-size", flags.max_key_bytes, rules.max_key_bytes),
            ("--max-value-size", flags.max_value_bytes, rules.max_value_bytes),
        ] {
            if wanted.is_some() && wanted < stored {
                tracing::warn!(
                    wanted,
                    stored,
                    "{name} is stored with the data and never falls, so the stored limit applies"
                );
            }
        }
    }

    /// Warns of flags that the stored rules lack.
    pub(in crate::node) fn rules_check(&self) -> Option<Check> {
        let (rules, flags) = (self.key_rules(), self.rule_flags.lock());
        let names = Some(rules.altered_by(&flags.wanted)).filter(|names| !names.is_empty())?;
        let why = match &flags.obstacle {
            Some(why) => format!("the data does not have this node's {names} yet: {why}"),
            None if flags.wanted.also_never_evict.is_subset(&rules.never_evict) => {
                format!("the data does not have this node's {names}")
            }
            // Health needs no key, so it names no prefix.
            None => "a prefix of this node's --never-evict is no longer protected: remove those that CONFIG GET never-evict \
                     lacks, or the next startup adds them again"
                .to_owned(),
        };
        Some(("key_rules", Status::Warn, why))
    }
}
