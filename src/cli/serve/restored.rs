//! The first startup on restored data evicts only if `--eviction` says so, because the original server may never have evicted.

use emberkeep_storage::{Fsync, vfs::Vfs};

use crate::{
    config::ServerSettings,
    node::{
        error::{Code, Error, Result},
        role::Decision,
    },
};

/// Whether frames of another node in this directory can only have come from a backup, which does not hold that node's flags.
pub(super) fn may_be_restored(settings: &ServerSettings, vfs: &dyn Vfs) -> Result<bool> {
    Ok(settings.engine.fsync != Fsync::Off
        && settings.peers.replica_of.is_none()
        && !Decision::load(vfs, &settings.engine.data_dir)?.has_followed())
}

/// Names the flags with which restored data can be opened.
pub(super) fn explain_excess(error: Error) -> Error {
    if error.code() != Code::CacheFull {
        return error;
    }
    Error::invalid(
        "the restored data exceeds --max-memory or --max-items, and no key was evicted: raise the limit, keep all keys with \
         --eviction noeviction, or allow eviction with a policy such as --eviction s3fifo",
    )
}
