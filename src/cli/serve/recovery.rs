//! Connects the startup of a member with a recovery (`cluster::recovery::decision`).

use std::{process::Command, sync::Arc};

use emberkeep_client::internal::PeerKey;
use futures_util::FutureExt;
use tokio::runtime::Runtime;

use crate::{
    cli::notify,
    cluster::recovery::{decision, inquiry::Remote},
    error::Result,
    http,
    node::Node,
    replica_set::driver::Start,
};

/// Carries `Topology::mandate` across the restart.
const ENV_MANDATE: &str = "EMBERKEEP_RECOVERY_MANDATE";

/// Returns the seat with which this member starts.
///
/// # Errors
/// As [`decision::settle`].
pub(super) fn settle(
    node: &Arc<Node>,
    mut seat: Start,
    key: Option<&PeerKey>,
    loading: &http::Loading,
    runtime: &Runtime,
) -> Result<Start> {
    let mandate = std::env::var(ENV_MANDATE).ok().and_then(|id| id.parse().ok());
    let waiting = |status: String| {
        notify::loading(&status);
        loading.set(status);
    };
    let (nodes, id) = (Remote::new(key.cloned()), seat.hello.id);
    runtime.block_on(decision::settle(node, &nodes, &mut seat, mandate, waiting).boxed_local())?;
    if seat.hello.id != id {
        loading.greeting.set(&seat.hello);
    }
    runtime.spawn(decision::watch(node.clone(), nodes, seat.hello.id).boxed());
    Ok(seat)
}

pub(super) fn pass_mandate<'c>(node: &Node, command: &'c mut Command) -> &'c mut Command {
    match node.topology().mandate() {
        Some(id) => command.env(ENV_MANDATE, id.to_string()),
        None => command.env_remove(ENV_MANDATE),
    }
}
