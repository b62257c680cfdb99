//! The settings and functions that a set inherits from its cluster when it joins, before it has a slot. Otherwise a key that
//! moves there could be evicted, go unreported, or lose its functions.

use std::collections::BTreeSet;

use emberkeep_storage::Role;
use serde::{Deserialize, Serialize};

use super::LiveSettings;
use crate::node::{
    configuration::{
        document::{inherited, is_joined},
        set_settings::Values,
        upgrade::FORMAT_OPERATIONS,
    },
    error::Result,
    report::{Check, Status},
    storage::policy::Policy,
};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Inheritance {
    eviction: String,
    notifications: String,
    /// The functions, encoded as in the configuration of a data set.
    functions: Option<String>,
    format: u16,
}

impl LiveSettings {
    /// The inheritance that this set, the first, passes on.
    pub fn inheritance(&self) -> Result<Inheritance> {
        let (eviction, notifications) =
            (self.storage.policy().name().to_owned(), self.notifications().borrow().clone());
        Ok(Inheritance {
            eviction,
            notifications,
            functions: self.config.document()?.functions,
            format: self.config.format_version(),
        })
    }

    /// Stores an inheritance in the log of this set, and applies it. May be repeated. `needs_format`: zones or the
    /// autoscaler would not work without the format of the cluster, so the join is retried instead.
    pub async fn inherit(
        &self,
        Inheritance { eviction, notifications, functions, format }: Inheritance,
        needs_format: bool,
    ) -> Result<()> {
        let own = self.inheritance()?;
        // Up to version 3, an earlier release among the members keeps the version, and the set still works.
        if let Err(error) = self.config.upgrade_format_to(format).await {
            if needs_format || format >= FORMAT_OPERATIONS {
                return Err(error);
            }
            tracing::warn!("this set keeps an older format than its cluster: {error}");
        }
        if functions != own.functions {
            self.config.upgrade_format().await?;
            let ((), barrier) = self.config.change_document(|document| {
                document.functions = functions;
                Ok(())
            })?;
            self.log.wait_for(barrier).await?;
        }
        let change = Values {
            // Sets may differ in size.
            max_bytes: None,
            eviction: Some(eviction).filter(|name| *name != own.eviction || name != Policy::DEFAULT),
            notifications: Some(notifications).filter(|letters| *letters != own.notifications),
        };
        if change != Values::default() && !self.change_set(change.clone(), None).await? {
            self.log.wait_for(self.store_settings(|stored| stored.change(change, self.flags()))?).await?;
            self.apply_set_settings()?;
        }
        Ok(())
    }

    pub fn has_joined(&self) -> bool {
        self.topology.placement().is_some_and(|placement| is_joined(&placement))
    }

    /// On a set of one node: replaces inherited settings with an operator's change, or a restart would bring them back.
    pub(super) async fn replace_inherited(&self, change: Values) -> Result<()> {
        let stored = self.stored_settings();
        let change = Values {
            max_bytes: None,
            eviction: stored.eviction.and(change.eviction),
            notifications: stored.notifications.and(change.notifications),
        };
        if change == Values::default() || !self.has_joined() || self.log.role() != Role::Primary {
            return Ok(());
        }
        self.log.wait_for(self.store_settings(|stored| stored.change(change, self.flags()))?).await
    }

    /// Applies inherited settings at the startup or promotion of a set of one node. The engine has the eviction policy already.
    pub fn resume_inherited(&self) {
        if let Some(letters) = self.stored_settings().notifications.filter(|_| self.has_joined()) {
            self.set_notifications(letters);
        }
    }

    /// Warns of an explicit flag that a joined set does not use.
    pub(in crate::node) fn flags_check(&self) -> Option<Check> {
        let flags = self.has_joined().then(|| self.explicit_flags())?;
        let (policy, letters) =
            (self.storage.policy().name().to_owned(), self.notifications().borrow().clone());
        let differs = |name, flag: Option<String>, used: String| {
            let flag = flag.filter(|flag| *flag != used)?;
            Some(format!(
                "this node has {name} {flag:?}, but its set uses {used:?}, which it has inherited from the cluster or was given later: \
                 change the flag to that, or the setting with CONFIG SET"
            ))
        };
        let why = differs("--eviction", flags.eviction, policy).or(differs(
            "--notify-keyspace-events",
            flags.notifications.filter(|flag| BTreeSet::from_iter(flag.chars()) != letters.chars().collect()),
            letters,
        ))?;
        Some(("flags", Status::Warn, why))
    }

    /// As [`inherit`], for the policy of a replica that is about to be promoted.
    pub(in crate::node) async fn inherit_policy(&self) -> Result<()> {
        self.resume_inherited();
        let own = self.storage.policy();
        match inherited(self.stored_settings().eviction, own, self.has_joined()) {
            policy if policy == own => Ok(()),
            policy => self.storage.set_policy(policy).await,
        }
    }
}
