//! What a start as `redis-server` gives this port beside the settings. No flag sets any of it.

use std::sync::Arc;

use super::{dump_file::DumpFile, renames::Renames};

#[derive(Clone, Debug, Default)]
pub(crate) struct RedisConf {
    /// The initial values of numeric parameters of `CONFIG SET`.
    pub numbers: Vec<(String, i64)>,
    pub renames: Renames,
    /// `None` unless the server was started as `redis-server`.
    pub dump_file: Option<Arc<DumpFile>>,
    /// The parameters of `CONFIG GET` that say where Redis has its files.
    pub file_names: Vec<(&'static str, String)>,
}
