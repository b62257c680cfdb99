//! Tools beside the server: they examine its data, or send requests to a running server.

pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod cluster;
pub(crate) mod crash_explore;
pub(crate) mod crash_test;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod export;
pub(crate) mod go_back;
pub(crate) mod health;
pub(crate) mod import;
pub(crate) mod keys;
mod members;
pub(crate) mod node;
pub(crate) mod offline;
mod output;
pub(crate) mod progress;
pub(crate) mod status;
pub(crate) mod svg;
mod waiting;
pub(crate) mod zone_commands;

use tokio::runtime::{Builder, Runtime};

pub(crate) use self::output::dir_of;
use self::output::{create_dir, create_parents, new_file};
use crate::{
    error::{Code, Error, Result},
    name,
};

/// A runtime in the calling thread, for tools that send requests to a node.
///
/// # Errors
/// `Io` if the system refuses it.
pub(crate) fn runtime() -> Result<Runtime> {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| Error::new(Code::Io, format!("cannot start a runtime: {e}")))
}

/// Runs requests to other nodes in the calling thread.
///
/// # Errors
/// As [`runtime`].
pub(crate) fn block_on<T>(asking: impl Future<Output = T>) -> Result<T> {
    let runtime = runtime()?;
    let answer = runtime.block_on(asking);
    // The lookup of a host name may still run.
    runtime.shutdown_background();
    Ok(answer)
}

/// The API key of tools, from the environment: on the command line other users could read it.
pub(crate) fn api_key() -> Option<String> {
    emberkeep_client::internal::input::variable(name::ENV_KEY)?.into_string().ok()
}

/// The headers of a request to this host, with that key if there is one.
pub(crate) fn headers(host: &str) -> Vec<(&'static str, String)> {
    let key = api_key().map(|key| ("authorization", format!("Bearer {key}")));
    [("host", host.to_owned())].into_iter().chain(key).collect()
}
