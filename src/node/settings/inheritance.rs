//! The settings and functions that a set inherits from its cluster when it joins, before it has a slot. Otherwise a key that
//! moves there could be evicted, go unreported, or lose its functions.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{LiveSettings, of_set::accept_excess};
use crate::{
    error::Result,
    node::{
        configuration::{document::is_joined, set_settings::Values},
        report::{Check, Status},
    },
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
    pub(crate) fn inheritance(&self) -> Result<Inheritance> {
        let (eviction, notifications) =
            (self.storage.policy().name().to_owned(), self.notifications().borrow().clone());
        Ok(Inheritance {
            eviction,
            notifications,
            functions: self.config.document()?.functions,
            format: self.config.format_version(),
        })
    }

    /// Stores an inheritance in the log of this set, and applies it. May be repeated.
    pub(crate) async fn inherit(
        self: &Arc<Self>,
        Inheritance { eviction, notifications, functions, format }: Inheritance,
    ) -> Result<()> {
        let own = self.inheritance()?;
        self.config.upgrade_format_to(format).await?;
        if functions != own.functions {
            let ((), barrier) = self.config.change_document(|document| {
                document.functions = functions;
                Ok(())
            })?;
            self.log.wait_for(barrier).await?;
        }
        // Sets may differ in size, so the limits are not inherited.
        let notifications = Some(notifications).filter(|letters| *letters != own.notifications);
        let change = Values { eviction: Some(eviction), notifications, ..Values::default() };
        self.change_stored(change.clone(), None).await.or_else(accept_excess)?;
        if !self.log.is_member() {
            change.notifications.into_iter().for_each(|letters| self.set_notifications(letters));
        }
        Ok(())
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.topology.placement().is_some_and(|placement| is_joined(&placement))
    }

    /// The letters of `notify-keyspace-events` that this set has inherited.
    pub(super) fn inherited_letters(&self) -> Option<String> {
        self.stored_settings().notifications.filter(|_| self.has_joined())
    }

    /// Applies the inherited letters at the startup or promotion of a set of one node.
    pub(crate) fn resume_inherited(&self) {
        self.inherited_letters().into_iter().for_each(|letters| self.set_notifications(letters));
    }

    /// Warns of a flag that a joined set does not use.
    pub(in crate::node) fn flags_check(&self) -> Option<Check> {
        let flags = self.has_joined().then(|| self.flags())?;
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
}
