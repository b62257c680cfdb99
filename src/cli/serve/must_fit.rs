//! Data of an earlier release has no stored limit and policy, so its first startup evicts only as far as the flags ask.

use emberkeep_storage::{
    Fsync,
    internal::{MustFit, vfs::Vfs},
};

use crate::{
    error::{Code, Error, Result},
    node::{has_no_stored_limits, role::Decision},
    settings::Config,
};

/// Returns the condition under which this startup must not evict.
pub(super) fn condition(config: &Config, is_member: bool, vfs: &dyn Vfs) -> Result<Option<MustFit>> {
    let flags = &config.limits;
    if config.engine.fsync == Fsync::Off || config.peers.replica_of.is_some() {
        return Ok(None);
    }
    if flags.max_bytes.or(flags.max_items).is_none() {
        // The operator has not chosen the derived limit.
        return Ok(Some(|stored, _| has_no_stored_limits(stored)));
    }
    if flags.eviction.is_some() || is_member || Decision::load(vfs, &config.engine.data_dir)?.has_followed() {
        return Ok(None);
    }
    // This copy is a restored backup, whose server may never have evicted.
    Ok(Some(|stored, is_copy| is_copy && has_no_stored_limits(stored)))
}

/// Names the flags with which the data can be opened.
pub(super) fn explain_excess(error: Error) -> Error {
    if error.code() != Code::CacheFull {
        return error;
    }
    Error::invalid(
        "the data exceeds --max-memory or --max-items, and no key was evicted: raise the limit, keep all keys with \
         --eviction noeviction, or allow eviction with both a limit and a policy such as --eviction s3fifo",
    )
}
