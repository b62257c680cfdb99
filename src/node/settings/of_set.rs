//! Applies the settings that are stored with the data (`configuration::set_settings`), and stores changes of them.
//!
//! A single primary stores them itself. A member passes a change to its primary, and a read replica holds it until its promotion.

use std::{
    io,
    pin::Pin,
    sync::{Arc, Weak},
    time::Duration,
};

use emberkeep_storage::{AckBarrier, internal::Role};
use tokio::sync::watch;

use super::LiveSettings;
use crate::{
    error::{Code, Error, Result},
    node::{
        access::Caller,
        blocking::run_blocking,
        configuration::set_settings::{NO_LIMIT, Stored, Values},
        storage::policy::Policy,
    },
};

/// How often a node outside a set looks for a new configuration, role or replica.
const KEEP_EVERY: Duration = Duration::from_millis(100);

/// A note that is not empty from a promotion until the data has the flags of this node.
pub(in crate::node) const PROMOTING: &str = ".promoting";

/// Whether the note [`PROMOTING`] is set. The flags are then those of a replica, which must not count as changed.
pub(in crate::node) fn is_promoting(note: io::Result<Option<String>>) -> bool {
    note.is_ok_and(|text| text.is_some_and(|text| !text.is_empty()))
}

/// The primary's answer to a change.
pub(crate) type Changed<'a> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;

/// Reaches the primary of the replica set.
pub(crate) trait ChangeSet: Send + Sync {
    /// Stores a change, and returns when this node has it.
    fn change(&self, change: Values, by: Option<Caller>) -> Changed<'_>;

    /// The flags of this member, and of those that have reported.
    fn known_flags(&self) -> Vec<Values>;
}

impl LiveSettings {
    /// Connects this member with its set, once.
    pub(crate) fn share_settings(&self, set: Weak<dyn ChangeSet>) {
        self.set.get_or_init(|| set);
    }

    /// Stores a change, and applies it. `CacheFull`: it applies, but the policy evicts nothing.
    pub(super) async fn change_stored(self: &Arc<Self>, change: Values, by: Option<Caller>) -> Result<()> {
        match self.set.get().and_then(Weak::upgrade) {
            _ if change == Values::default() => Ok(()),
            Some(set) => set.change(change, by).await,
            None => self.settle(change).await,
        }
    }

    /// The flags of this node. Its derived limit yields to its read replicas.
    pub(crate) fn flags(&self) -> Values {
        let (flags, room) = (self.flags.lock().clone(), self.log.replication.lowest_replica_limit());
        Values { derived_bytes: flags.derived_bytes.map(|own| own.min(room)), ..flags }
    }

    /// The flags of this node, with its own live changes.
    pub(crate) fn own_limits(&self) -> Values {
        let held = self.held.lock().clone();
        held.or(self.flags.lock().clone())
    }

    /// Takes flags that were read again. A replica set follows them when all its members have them.
    pub(crate) async fn change_flags(self: &Arc<Self>, next: Values) -> Result<()> {
        let changed = {
            let mut flags = self.flags.lock();
            let changed = next.without(&flags);
            *flags = Values { notifications: flags.notifications.take(), ..next };
            changed
        };
        if self.log.is_member() { Ok(()) } else { self.settle(changed).await.or_else(accept_excess) }
    }

    /// The settings that the data has.
    pub(crate) fn stored_settings(&self) -> Stored {
        self.config.cached_document().settings.clone()
    }

    /// What the stored settings depend on at this node. A primary stores them again whenever this changes.
    pub(crate) fn inputs(&self) -> impl Clone + PartialEq + use<> {
        // A newer format stores more settings.
        (self.config.format_version(), self.storage.engine.config_lsn(), self.flags())
    }

    /// # Errors
    /// The errors of a write.
    pub(crate) fn store_settings(&self, change: impl FnOnce(&mut Stored)) -> Result<AckBarrier> {
        let ((), barrier) = self.config.change_document(|document| {
            change(&mut document.settings);
            Ok(())
        })?;
        Ok(barrier)
    }

    /// The settings that apply to this node.
    pub(crate) fn in_force(&self) -> Values {
        let (mut stored, own) = (self.stored_settings(), self.flags());
        if !self.log.is_member() {
            stored.adopt(&own);
        }
        let flags =
            self.set.get().and_then(Weak::upgrade).map_or_else(|| vec![own.clone()], |set| set.known_flags());
        let held = self.held.lock().clone();
        let values = held.or(stored.in_force(&flags));
        Values { notifications: values.notifications.or(own.notifications), ..values }
    }

    /// Gives the engine the settings in force. Blocks while a primary evicts down to a new limit.
    ///
    /// # Errors
    /// `CacheFull`: they apply, but the policy evicts nothing. The errors of a write.
    pub(crate) fn apply_settings(&self) -> Result<()> {
        let mut applied = self.applied.lock();
        let (engine, mut wanted) = (&self.storage.engine, self.in_force());
        if !self.log.is_member() {
            // Only a set stores them, and a member opens its data before it takes part.
            wanted.notifications.clone_from(&applied.notifications);
        }
        let before = std::mem::replace(&mut *applied, wanted.clone());
        if wanted.notifications != before.notifications {
            self.set_notifications(wanted.notifications.clone().unwrap_or_default());
        }
        let policy = wanted.without(&before).eviction.map(|name| Policy::parse(&name)).transpose()?;
        let (bytes, items) = (wanted.limit(), wanted.max_items.unwrap_or(NO_LIMIT));
        let (old_bytes, old_items) = (before.limit(), before.max_items.unwrap_or(NO_LIMIT));
        let set_limits = |are_higher: bool| {
            let is_due = |new: u64, old: u64| new != old && (new > old) == are_higher;
            let bytes = if is_due(bytes, old_bytes) { engine.set_max_bytes(bytes) } else { Ok(()) };
            let items = if is_due(items, old_items) { engine.set_max_items(items) } else { Ok(()) };
            bytes.and(items).map_err(Error::from_engine)
        };
        // In this order no key is evicted that both the old and the new settings keep.
        let raised = set_limits(true);
        policy.into_iter().try_for_each(|policy| policy.apply(engine))?;
        set_limits(false).and(raised)
    }

    /// Outside a set: stores the flags and a change, if this node is the primary, and applies the result.
    pub(super) async fn settle(self: &Arc<Self>, change: Values) -> Result<()> {
        // The task finishes even if the request is dropped.
        let live = self.clone();
        let settled = tokio::spawn(async move {
            let _turn = live.settling.lock().await;
            let mut held = change.or(live.held.lock().clone());
            if live.log.role() == Role::Primary {
                let (writer, change) = (live.clone(), std::mem::take(&mut held));
                let write = move || {
                    writer.store_settings(|stored| {
                        let flags = writer.flags();
                        stored.adopt(&flags);
                        stored.change(change, flags);
                    })
                };
                live.log.wait_for(run_blocking(write).await?).await?;
            }
            *live.held.lock() = held;
            let live = live.clone();
            run_blocking(move || live.apply_settings()).await
        });
        settled
            .await
            .map_err(|panic| Error::new(Code::Io, format!("the settings were not changed: {panic}")))?
    }

    /// Prepares a read replica for its promotion, which a startup may have to finish. Blocks.
    pub(in crate::node) fn prepare_promotion(&self) -> Result<()> {
        if self.flags().without(&self.stored_settings().values()) != Values::default() {
            self.write_promoting("the data lacks the flags of this node")?;
        }
        self.resume_inherited();
        // The new primary must not evict by settings that its last frames have replaced.
        self.apply_settings()
    }

    fn write_promoting(&self, text: &str) -> Result<()> {
        let failed =
            |error| Error::new(Code::Io, format!("cannot write the file exports/{PROMOTING}: {error}"));
        self.storage.write_note(PROMOTING, text).map_err(failed)
    }

    /// Outside a set: stores the flags of this startup or promotion. After a failure, [`keep`](Self::keep) tries again.
    pub(crate) async fn store_flags(self: &Arc<Self>) {
        let live = self.clone();
        let end_promotion = run_blocking(move || match is_promoting(live.storage.read_note(PROMOTING)) {
            true => live.write_promoting(""),
            false => Ok(()),
        });
        let stored = async {
            self.settle(Values::default()).await.or_else(accept_excess)?;
            end_promotion.await
        };
        if let Err(error) = stored.await {
            tracing::warn!("the limits and the eviction policy are not stored with the data yet: {error}");
        }
        let (flags, in_force) = (self.flags(), self.in_force());
        let overridden = flags.without(&in_force);
        if overridden != Values::default() && self.log.role() == Role::Primary {
            let (overridden, stored) = (overridden.show(), in_force.without(&flags).show());
            tracing::warn!(
                "the data has {stored}, which overrides the unchanged {overridden}: CONFIG SET changes that"
            );
        }
    }

    /// Outside a set: follows the configuration of the primary, and the limits of the read replicas.
    pub(crate) async fn keep(self: Arc<Self>) {
        let mut settled = None;
        loop {
            tokio::time::sleep(KEEP_EVERY).await;
            if self.log.is_member() {
                return;
            }
            let inputs = (self.inputs(), self.log.role());
            if settled.as_ref() != Some(&inputs) {
                settled = self.settle(Values::default()).await.or_else(accept_excess).ok().map(|()| inputs);
            }
        }
    }

    /// The letters of `notify-keyspace-events`, now and after each change.
    pub(crate) fn notifications(&self) -> watch::Receiver<String> {
        self.notifications.subscribe()
    }

    /// Sets the letters of the flag, which apply unless the replica set has stored others.
    pub(crate) fn start_notifications(&self, letters: &str) {
        self.flags.lock().notifications = Some(letters.to_owned());
        self.applied.lock().notifications = Some(letters.to_owned());
        self.set_notifications(letters.to_owned());
    }

    pub(in crate::node) fn set_notifications(&self, letters: String) {
        self.notifications.send_replace(letters);
    }
}

/// A limit below the data applies all the same, and health says that the cache is full.
pub(super) fn accept_excess(error: Error) -> Result<()> {
    if error.code() == Code::CacheFull { Ok(()) } else { Err(error) }
}
