//! SIGHUP: reads the settings again, and applies those that can change while the server runs.
//!
//! All or nothing: if any setting is wrong, none changes, and the error is logged.

use std::{path::Path, sync::Arc};

use tokio::signal::unix::Signal;

use super::settings::MoreSettings;
use crate::{
    config::ServerSettings,
    node::{Fsync, Node, error::Result, live::Change},
};

/// Reads the settings again, from the same sources as the start.
pub(super) type Reread = Box<dyn Fn() -> Result<(ServerSettings, MoreSettings)> + Send + Sync>;

/// Handles SIGHUP while the server runs. `started`: the settings of the start.
pub(super) async fn on_hangup(
    mut hangups: Signal,
    node: Arc<Node>,
    (started, more): (ServerSettings, MoreSettings),
    reread: Reread,
) {
    let mut now = (started.clone(), more.clone());
    while hangups.recv().await.is_some() {
        let changed = match reread() {
            Ok((next, next_more)) => apply(&node, &now, &next, &next_more).await.map(|()| {
                node.engine().set_checkpoint_interval(next_more.checkpoint_interval);
                if needs_restart(&started, &next)
                    || tier_dir(&more) != tier_dir(&next_more)
                    || more
                        != (MoreSettings {
                            tier: more.tier.clone(),
                            checkpoint_interval: more.checkpoint_interval,
                            scope: more.scope,
                            ..next_more.clone()
                        })
                {
                    tracing::warn!("the settings were read again; some changes need a restart");
                } else {
                    tracing::info!("the settings were read again");
                }
                (next, next_more)
            }),
            Err(error) => Err(error),
        };
        match changed {
            Ok(next) => now = next,
            Err(error) => tracing::error!("no setting was changed: {}", error.detail()),
        }
    }
}

async fn apply(
    node: &Node,
    now: &(ServerSettings, MoreSettings),
    next: &ServerSettings,
    more: &MoreSettings,
) -> Result<()> {
    let (mut change, scope) = (difference(&now.0, next), more.scope);
    if scope != now.1.scope {
        change.eviction = Some(next.engine.eviction);
    }
    node.live().check_change(&change)?;
    if let Some(tier) = &more.tier
        && node.engine().tier().is_some()
    {
        // The next startup reads this limit even if it is refused now.
        node.engine().set_startup_resident(tier.max_resident);
        if more.tier != now.1.tier {
            node.live().set_max_resident(tier.max_resident, "SIGHUP")?;
        }
    }
    // A replica set takes new flags when all its members have them.
    let flags = if node.is_member() { change.take_shared(scope) } else { change.clone().take_shared(scope) };
    node.live().change_here(change, scope, "SIGHUP").await?;
    node.live().change_flags(flags);
    Ok(())
}

fn tier_dir(more: &MoreSettings) -> Option<&Path> {
    more.tier.as_ref().map(|tier| &*tier.dir)
}

fn difference(now: &ServerSettings, next: &ServerSettings) -> Change {
    let level = next.log.level.clone().unwrap_or_else(|| "info".to_owned());
    Change {
        eviction: (now.engine.eviction != next.engine.eviction).then_some(next.engine.eviction),
        max_bytes: next.engine.max_bytes.filter(|_| now.engine.max_bytes != next.engine.max_bytes),
        // Only the mode `interval` uses it.
        fsync_interval: (now.engine.fsync == Fsync::Interval
            && now.engine.fsync_interval != next.engine.fsync_interval)
            .then_some(next.engine.fsync_interval),
        rate_limit: (now.access.rate_limit != next.access.rate_limit)
            .then_some(next.access.rate_limit.unwrap_or(0)),
        log_level: (now.log.level != next.log.level).then_some(level),
    }
}

/// Whether a setting has changed that needs a restart.
fn needs_restart(now: &ServerSettings, next: &ServerSettings) -> bool {
    let mut rest = next.clone();
    rest.engine.eviction = now.engine.eviction;
    rest.engine.fsync_interval = now.engine.fsync_interval;
    if next.engine.max_bytes.is_some() {
        (rest.engine.max_bytes, rest.memory_percent) = (now.engine.max_bytes, now.memory_percent);
    }
    rest.access.rate_limit = now.access.rate_limit;
    rest.log.level.clone_from(&now.log.level);
    rest != *now
}
