//! The stored proof that no client has written since the files of Redis were loaded, or since the directory was created.
//!
//! `exports/.redis-baseline` names a position of the log. The proof holds while the log reaches back to it and has no write behind
//! it. So it covers every protocol and every way of starting the server, and costs a write nothing. A pruned log proves nothing.

use std::{io, os::unix::fs::MetadataExt, path::Path};

use emberkeep_storage::internal::{Position, WritesSince};
use serde::{Deserialize, Serialize};

use crate::node::{AckBarrier, ConfigStore, Node, users::hex_hash};

const NOTE: &str = ".redis-baseline";

/// The state of the data after the last load. The default value describes a new directory.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Baseline {
    /// The log position. `None` is the beginning of the log.
    position: Option<String>,
    /// A digest of each library. Functions are not entries, so the log does not show them as writes.
    functions: Vec<String>,
    /// The files that were loaded.
    pub files: Vec<Stamp>,
}

/// The name, size and modification time of a file, to detect changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Stamp {
    pub name: String,
    len: u64,
    /// Seconds since 1970, and nanoseconds.
    pub modified: (i64, i64),
}

impl Stamp {
    pub(super) fn of(path: &Path) -> io::Result<Stamp> {
        let (name, file) = (path.file_name().unwrap_or_default().to_string_lossy().into(), path.metadata()?);
        Ok(Stamp { name, len: file.len(), modified: (file.mtime(), file.mtime_nsec()) })
    }
}

impl Baseline {
    /// The stored baseline, or `None` if it cannot be read.
    pub(super) fn stored(node: &Node) -> Option<Baseline> {
        node.storage()
            .read_note(NOTE)
            .ok()?
            .map_or(Some(Baseline::default()), |text| serde_json::from_str(&text).ok())
    }

    /// The stored baseline, if no client has written since. `was_clearing`: a load has begun since, which flushes the data first.
    pub(super) fn proven(node: &Node, was_clearing: bool) -> Option<Baseline> {
        let baseline = Baseline::stored(node)?;
        let position =
            baseline.position.as_ref().map_or(Ok(Position::default()), |text| text.parse()).ok()?;
        let writes = node.engine().writes_since(position).ok()?;
        let is_unwritten = writes == WritesSince::Nothing || was_clearing && writes == WritesSince::Flushes;
        (is_unwritten && digests(node.config()).ok()? == baseline.functions).then_some(baseline)
    }

    /// Records that the current data came from these files. A failure only loses the proof, so it does not stop the startup.
    pub(super) fn store(node: &Node, files: Vec<Stamp>) {
        let store = || {
            let position = node.engine().position().wait().map_err(io::Error::other)?;
            let baseline =
                Baseline { position: Some(position.to_string()), functions: digests(node.config())?, files };
            node.storage().write_note(NOTE, &serde_json::to_string(&baseline)?)
        };
        if !node.storage().is_memory_only()
            && let Err(error) = store()
        {
            tracing::warn!("cannot write the file exports/{NOTE}: {error}");
        }
    }
}

fn digests(config: &ConfigStore) -> io::Result<Vec<String>> {
    let functions = config.functions(&mut AckBarrier::default()).map_err(io::Error::other)?;
    Ok(functions.libraries.iter().map(|library| hex_hash(library.code.as_bytes())).collect())
}
