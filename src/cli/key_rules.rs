//! The flags that are stored with the data (`node::key_rules`).

use tokio::runtime::Runtime;

use crate::{
    node::{
        Node, Role,
        error::{Error, Result},
        key_rules::RulesChange,
    },
    settings::Config,
};

/// What the flags add to the stored rules.
pub(super) fn of_flags(config: &Config) -> RulesChange {
    RulesChange {
        never_evict: None,
        also_never_evict: config.never_evict.iter().flatten().cloned().collect(),
        max_key_bytes: config.max_key_size,
        max_value_bytes: config.max_value_size,
    }
}

/// Refuses flags that the data cannot store. A single node stores them before it serves, and any other node in the background.
pub(super) fn begin(node: &Node, config: &Config, is_member: bool, runtime: &Runtime) -> Result<()> {
    let (flags, live) = (of_flags(config), node.live());
    let is_joining = config.server.peers.join.is_some() && !live.has_joined();
    // Replicas, empty members and joining sets may still get a newer format from another node.
    let knows_format =
        !is_joining && if is_member { node.stats().items > 0 } else { node.role() == Role::Primary };
    if !knows_format || live.key_rules().has(&flags) {
        return Ok(());
    }
    live.check_rules(&flags)
        .map_err(|error| Error::invalid(format!("{}; start without the flag first", error.detail())))?;
    if is_member || node.placement().is_some() {
        return Ok(());
    }
    runtime.block_on(live.store_rules(flags, None))
}
