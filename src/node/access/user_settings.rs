//! Applies the users of a node's settings at startup, and keeps the record of what it has applied.
//!
//! The merge is in effect on this node at once, and is stored as soon as that is possible. The record is written afterwards. After a
//! crash between the two, the stored digests keep the edit from being applied again.

use std::{
    sync::{Arc, MutexGuard, PoisonError, atomic::Ordering},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::own_users::OwnUsers;
use crate::node::{
    Node, Status,
    error::{Code, Error, Result},
    run_blocking,
    users::{Definitions, USERS_LEN_MAX, UserMap},
};

const RECORD: &str = ".applied-users";
/// The pause after a failure doubles between these, because a merge of thousands of users is costly.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);

impl Node {
    /// Takes the users of the settings, before the first request.
    pub(crate) fn configure_users(&self, defined: Definitions, has_peer_key: bool) -> Result<()> {
        self.access.has_peer_key.store(has_peer_key, Ordering::Relaxed);
        let applied = self.read_record()?.unwrap_or_else(|| {
            let adopted = OwnUsers::adopted(&defined, &self.cached_document().users);
            self.write_record(&adopted);
            adopted
        });
        let is_shared = self.is_member() || self.placement().is_some() || self.is_plain_replica();
        self.set_own_users(OwnUsers::new(defined, applied, is_shared));
        Ok(())
    }

    fn read_record(&self) -> Result<Option<UserMap>> {
        if self.is_memory_only() {
            return Ok(None);
        }
        let failed = |why: &dyn std::fmt::Display| format!("cannot read the file exports/{RECORD}: {why}");
        let text = self.read_note(RECORD).map_err(|error| Error::new(Code::Io, failed(&error)))?;
        let warn = |error: &serde_json::Error| {
            tracing::warn!("this node adopts the stored users, because it {}", failed(error))
        };
        Ok(text.and_then(|text| serde_json::from_str(&text).inspect_err(warn).ok()))
    }

    /// A full disk must stop neither a startup nor a revocation, so a failure is only logged.
    fn write_record(&self, applied: &UserMap) {
        let text = serde_json::to_string(applied).expect("texts are valid JSON");
        if !self.is_memory_only()
            && let Err(error) = self.write_note(RECORD, &text)
        {
            tracing::warn!(
                "the next startup may miss an edit of the users, because exports/{RECORD} was not written: {error}"
            );
        }
    }

    pub(super) async fn record_own_users(self: &Arc<Self>, own: OwnUsers) {
        let (node, before) = (self.clone(), self.keys().own.clone());
        let record = move || {
            if own.applied != before.applied {
                node.write_record(&own.applied);
            }
            if own != *before {
                node.set_own_users(own);
            }
            Ok(())
        };
        run_blocking(record).await.ok();
    }

    /// Retries until the merge of the settings is stored. A plain replica continues until it is promoted.
    pub(crate) async fn store_configured_users(self: Arc<Self>) {
        let state = || (self.users_revision(), self.role(), self.format_version(), self.may_lack_keys());
        let (mut pause, mut warned) = (RETRY_MIN, Vec::new());
        while !self.keys().own.pending.is_empty() {
            let seen = state();
            let outcome = self.store_settings_once().await;
            if outcome.is_ok() || self.is_plain_replica() && !self.may_lack_keys() {
                self.warn_of_differences(&mut warned);
            }
            let Err(error) = outcome else { break };
            *self.unstored() = error.detail().to_owned();
            let retry_at = Instant::now() + pause;
            while state() == seen && (self.is_plain_replica() || Instant::now() < retry_at) {
                sleep(RETRY_MIN).await;
            }
            pause = if state() == seen { RETRY_MAX.min(2 * pause) } else { RETRY_MIN };
        }
        // From now on, only a lack of room keeps users local.
        *self.unstored() = format!("the users are too long together, max={USERS_LEN_MAX}");
    }

    async fn store_settings_once(self: &Arc<Self>) -> Result<()> {
        let _turn = self.access.changing.lock().await;
        let (is_current, table) = (!self.may_lack_keys(), self.keys());
        if self.is_plain_replica() && is_current {
            self.record_own_users(table.own.caught_up(&table.stored, self.has_closing_key())).await;
        }
        self.commit_users(None, &table.own, |_| Ok(())).await
    }

    fn warn_of_differences(&self, warned: &mut Vec<String>) {
        let table = self.keys();
        let defined = table.own.defined.users.iter();
        let differing =
            defined.filter(|(name, own)| table.users.get(*name).is_none_or(|user| !user.is_like(own)));
        let users = Vec::from_iter(differing.map(|(name, _)| name.clone()));
        if !users.is_empty() && users != *warned {
            let what = "the stored users differ from this node's settings, and stay in effect";
            tracing::warn!(
                users = users.join(" "),
                "{what}: update the settings, or apply them with ACL LOAD or CONFIG SET requirepass"
            );
        }
        *warned = users;
    }

    fn unstored(&self) -> MutexGuard<'_, String> {
        self.access.unstored.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::node) fn users_check(&self) -> Option<(&'static str, Status, String)> {
        let (what, why) = (
            "the users of this node's settings apply only here, not on other nodes or in backups",
            self.unstored().clone(),
        );
        (!why.is_empty() && self.keys().has_local_users)
            .then(|| ("users", Status::Warn, format!("{what}: {why}")))
    }
}
