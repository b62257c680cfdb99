//! The flags that are stored with the data (`node::key_rules`).

use tokio::runtime::Runtime;

use crate::{
    error::{Error, Result},
    node::{Node, Role, key_rules::RulesChange, role::Decision},
    settings::Config,
};

/// Returns the prefixes and limits that the flags add to the stored rules.
pub(super) fn of_flags(config: &Config) -> RulesChange {
    RulesChange {
        never_evict: None,
        also_never_evict: config.never_evict.iter().flatten().cloned().collect(),
        max_key_bytes: config.max_key_size,
        max_value_bytes: config.max_value_size,
    }
}

/// Stores the flags of a single node before it serves, or refuses them if its data cannot store them.
///
/// Any other node stores them in the background, and warns until then. It got its format from another node after its first startup,
/// so a refusal would keep it from starting again with the same flags.
pub(super) fn begin(node: &Node, config: &Config, is_member: bool, runtime: &Runtime) -> Result<()> {
    let (flags, live, peers) = (of_flags(config), node.live(), &config.peers);
    let has_peers =
        is_member || !peers.members.is_empty() || peers.join.is_some() || peers.replica_of.is_some();
    if has_peers || node.log().role() != Role::Primary || live.key_rules().has(&flags) {
        return Ok(());
    }
    if !node.storage().is_memory_only()
        && Decision::load(&*node.storage().vfs(), node.storage().data_dir())?.has_followed()
    {
        return Ok(());
    }
    live.check_rules(&flags)
        .map_err(|error| Error::invalid(format!("{}; start without the flag first", error.detail())))?;
    if node.topology().placement().is_some() {
        return Ok(());
    }
    runtime.block_on(live.store_rules(flags, None))
}
