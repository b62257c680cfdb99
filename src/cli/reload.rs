//! SIGHUP: reads the settings again, and applies those that can change while the server runs.
//!
//! All or nothing: if any setting is wrong, none changes, and the error is logged.

use std::sync::Arc;

use tokio::signal::unix::Signal;

use super::key_rules;
use crate::{
    config::ServerSettings,
    node::{Fsync, Node, error::Result, live::Change},
    settings::Config,
};

/// Reads the settings again, from the same sources as the start.
pub(super) type Reread = Box<dyn Fn() -> Result<Config> + Send + Sync>;

/// Handles SIGHUP while the server runs. `started`: the settings of the start.
pub(super) async fn on_hangup(mut hangups: Signal, node: Arc<Node>, started: Config, reread: Reread) {
    let mut now = started.clone();
    while hangups.recv().await.is_some() {
        let applied = match reread() {
            Ok(next) => apply(&node, &now, &next).await.map(|()| now = next),
            Err(error) => Err(error),
        };
        match applied {
            Ok(()) if needs_restart(&started, &now) => {
                tracing::warn!("the settings were read again; some changes need a restart")
            }
            Ok(()) => tracing::info!("the settings were read again"),
            Err(error) => tracing::error!("no setting was changed: {}", error.detail()),
        }
    }
}

async fn apply(node: &Node, now: &Config, next: &Config) -> Result<()> {
    let change = difference(&now.server, &next.server);
    node.live().check_change(&change)?;
    let rules = Some(key_rules::of_flags(next)).filter(|rules| *rules != key_rules::of_flags(now));
    rules.iter().try_for_each(|rules| node.live().check_rules(rules))?;
    if let Some(tier) = &next.tier
        && node.engine().tier().is_some()
    {
        // The next startup reads this limit even if it is refused now.
        node.engine().set_startup_resident(tier.max_resident);
        if next.tier != now.tier {
            node.live().set_max_resident(tier.max_resident, "SIGHUP")?;
        }
    }
    node.live().change_here(change, "SIGHUP").await?;
    if next.limits != now.limits {
        node.live().change_flags(next.limits.clone()).await?;
        tracing::info!(target: "audit", flags = next.limits.show(), "settings were changed by=SIGHUP");
    }
    if let Some(rules) = rules {
        tokio::spawn(node.live().clone().store_rule_flags(rules));
    }
    node.engine().set_checkpoint_interval(next.checkpoint_interval);
    Ok(())
}

fn difference(now: &ServerSettings, next: &ServerSettings) -> Change {
    let level = next.log.level.clone().unwrap_or_else(|| "info".to_owned());
    Change {
        // Only the mode `interval` uses it.
        fsync_interval: (now.engine.fsync == Fsync::Interval
            && now.engine.fsync_interval != next.engine.fsync_interval)
            .then_some(next.engine.fsync_interval),
        rate_limit: (now.access.rate_limit != next.access.rate_limit)
            .then_some(next.access.rate_limit.unwrap_or(0)),
        log_level: (now.log.level != next.log.level).then_some(level),
        ..Change::default()
    }
}

/// Whether a setting has changed that [`apply`] does not apply.
fn needs_restart(started: &Config, next: &Config) -> bool {
    let mut rest = next.clone();
    let (server, before) = (&mut rest.server, &started.server);
    rest.limits.clone_from(&started.limits);
    (server.engine.max_bytes, server.engine.max_items) = (before.engine.max_bytes, before.engine.max_items);
    (server.memory_percent, server.has_derived_limit) = (before.memory_percent, before.has_derived_limit);
    (server.engine.eviction, server.engine.fsync_interval) =
        (before.engine.eviction, before.engine.fsync_interval);
    server.access.rate_limit = before.access.rate_limit;
    server.log.level.clone_from(&before.log.level);
    rest.never_evict.clone_from(&started.never_evict);
    (rest.max_key_size, rest.max_value_size) = (started.max_key_size, started.max_value_size);
    rest.checkpoint_interval = started.checkpoint_interval;
    if let (Some(tier), Some(before)) = (&mut rest.tier, &started.tier)
        && tier.dir == before.dir
    {
        tier.clone_from(before);
    }
    rest != *started
}
