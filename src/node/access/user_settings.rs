//! Applies the users of a node's settings at startup, and keeps the record of what it has applied.
//!
//! The merge is in effect on this node at once, and is stored as soon as that is possible. The record is written afterwards. After a
//! crash between the two, the stored digests keep the edit from being applied again.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::{
    Access,
    own_users::{OwnUsers, Record},
};
use crate::{
    error::{Code, Error, Result},
    node::{
        blocking::run_blocking,
        configuration::users::{Definitions, USERS_LEN_MAX, Users},
        report::{Check, Status},
    },
};

const RECORD: &str = ".applied-users";
/// Release 0.2.0 writes this file if it has settings for users.
const RELEASED_RECORD: &str = ".users";
/// The interval between two checks of the stored users, which is shorter than the pause before a password is replaced.
const OBSERVE_EVERY: Duration = Duration::from_millis(100);
/// The pause after a failure doubles between these bounds, because a merge of thousands of users is costly.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);

impl Access {
    /// Loads the users of the settings, before the first request.
    pub(crate) fn configure_users(&self, defined: Definitions, has_peer_key: bool) -> Result<()> {
        self.has_peer_key.store(has_peer_key, Ordering::Relaxed);
        let is_shared =
            self.log.is_member() || self.topology.placement().is_some() || self.is_plain_replica();
        let record = self.read_record()?.unwrap_or_else(|| {
            let was_released = matches!(self.storage.read_note(RELEASED_RECORD), Ok(Some(_)));
            let adopted = Record::adopted(&defined, &self.config.cached_document().users, was_released);
            match is_shared || self.has_stored_users() {
                true => self.write_record(&adopted),
                false => self.lacks_record.store(true, Ordering::Relaxed),
            }
            adopted
        });
        self.set_own_users(OwnUsers::new(defined, record, is_shared));
        Ok(())
    }

    fn read_record(&self) -> Result<Option<Record>> {
        if self.storage.is_memory_only() {
            return Ok(None);
        }
        let failed = |why: &dyn std::fmt::Display| format!("cannot read the file exports/{RECORD}: {why}");
        let text = self.storage.read_note(RECORD).map_err(|error| Error::new(Code::Io, failed(&error)))?;
        let warn = |error: &serde_json::Error| {
            tracing::warn!("this node adopts the stored users, because it {}", failed(error))
        };
        Ok(text.and_then(|text| serde_json::from_str(&text).inspect_err(warn).ok()))
    }

    /// A full disk must stop neither a startup nor a revocation, so a failure is only logged.
    fn write_record(&self, record: &Record) {
        let text = serde_json::to_string(record).expect("texts are valid JSON");
        if !self.storage.is_memory_only()
            && let Err(error) = self.storage.write_note(RECORD, &text)
        {
            tracing::warn!(
                "the next startup may miss an edit of the users, because exports/{RECORD} was not written: {error}"
            );
        }
    }

    pub(super) async fn record_own_users(self: &Arc<Self>, own: OwnUsers) {
        let (access, before) = (self.clone(), self.keys().own.clone());
        let record = move || {
            if access.lacks_record.swap(false, Ordering::Relaxed) || own.record != before.record {
                access.write_record(&own.record);
            }
            if own != *before {
                access.set_own_users(own);
            }
            Ok(())
        };
        run_blocking(record).await.ok();
    }

    /// Retries until the merge of the settings is stored, which on a plain replica takes a promotion. Follows the changes that other
    /// nodes make.
    pub(crate) async fn follow_users(self: Arc<Self>) {
        let own = self.keys().own.clone();
        let observes = own.is_shared && (own.defined.has_list || !own.pending.is_empty());
        let (mut pause, mut retry_at) = (RETRY_MIN, Some(Instant::now()));
        let (mut seen, mut current_users, mut warned) = (None, None, Vec::new());
        while observes || retry_at.is_some() {
            let (is_current, is_replica) = (!self.may_lack_keys(), self.is_plain_replica());
            let state = Some((self.users_revision(), self.log.role(), is_current));
            if std::mem::replace(&mut seen, state) != state {
                if observes {
                    let _turn = self.changing.lock().await;
                    let catches_up =
                        is_current && (is_replica || retry_at.is_none() || current_users.is_some());
                    self.observe_users(catches_up.then_some(&mut current_users)).await;
                }
                (pause, retry_at) = (RETRY_MIN, (is_replica || retry_at.is_some()).then(Instant::now));
            }
            if retry_at.is_some_and(|at| at <= Instant::now()) {
                let is_stored = self.store_own_users().await;
                if is_stored || is_replica && is_current {
                    self.warn_of_differences(&mut warned);
                }
                (pause, retry_at) = (RETRY_MAX.min(2 * pause), (!is_stored).then(|| Instant::now() + pause));
            }
            sleep(OBSERVE_EVERY).await;
        }
        self.record_first_users().await;
    }

    /// Writes the first record of a single node. The node may get its users from another node, once it is a replica or in a
    /// cluster.
    async fn record_first_users(self: &Arc<Self>) {
        while self.lacks_record.load(Ordering::Relaxed) {
            sleep(10 * OBSERVE_EVERY).await;
            if self.has_stored_users() {
                let _turn = self.changing.lock().await;
                self.record_own_users(OwnUsers::clone(&self.keys().own)).await;
            }
        }
    }

    /// Updates the record from the stored users. If they are current, `last` holds those of the previous such call, and is updated.
    pub(super) async fn observe_users(self: &Arc<Self>, last: Option<&mut Option<Users>>) {
        let table = self.keys();
        let mut own = OwnUsers::clone(&table.own);
        if let Some(before) = last.map(|last| last.replace(table.stored.clone())) {
            own.catch_up(before.as_ref().unwrap_or(&table.stored), &table.stored, self.has_closing_key());
        }
        own.observe(&table.stored);
        self.record_own_users(own).await;
    }

    /// Tries once to store the merge of the settings. The health check reports the reason for a failure.
    pub(crate) async fn store_own_users(self: &Arc<Self>) -> bool {
        let _turn = self.changing.lock().await;
        let own = self.keys().own.clone();
        let outcome: Result<()> =
            match own.pending.is_empty() && !(own.defined.has_list && self.is_plain_replica()) {
                true => Ok(()),
                false => self.commit_users(None, &own, |_| Ok(())).await,
            };
        *self.unstored.lock() = match &outcome {
            // From now on, only a lack of room keeps users local.
            Ok(()) => format!("the users are too long together, max={USERS_LEN_MAX}"),
            Err(error) => error.detail().to_owned(),
        };
        outcome.is_ok()
    }

    fn warn_of_differences(&self, warned: &mut Vec<String>) {
        let table = self.keys();
        let OwnUsers { defined, record, .. } = &*table.own;
        let installed = table.stored.configured.keys().filter(|_| defined.has_list);
        let names = BTreeSet::from_iter(defined.users.keys().chain(record.applied.keys()).chain(installed));
        let differs = |name: &&String| match (defined.users.get(*name), table.users.get(*name)) {
            (Some(own), Some(user)) => !user.is_like(own),
            (own, _) => {
                own.is_some() || table.stored.all.contains_key(*name) && table.users.contains_key(*name)
            }
        };
        let users = Vec::from_iter(names.into_iter().filter(differs).cloned());
        if !users.is_empty() && users != *warned {
            let what = "the stored users differ from this node's settings, and stay in effect";
            tracing::warn!(
                users = users.join(" "),
                "{what}: update the settings, or apply them with ACL LOAD or CONFIG SET requirepass"
            );
        }
        *warned = users;
    }

    pub(in crate::node) fn users_check(&self) -> Option<Check> {
        let (what, why) = (
            "the users of this node's settings apply only here, not on other nodes or in backups",
            self.unstored.lock().clone(),
        );
        (!why.is_empty() && self.keys().has_local_users)
            .then(|| ("users", Status::Warn, format!("{what}: {why}")))
    }
}
