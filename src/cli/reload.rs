//! SIGHUP: reads the settings again, and applies those that can change while the server runs (`settings::live`).
//!
//! All or nothing: if any setting is wrong, none changes, and the error is logged.

use std::sync::Arc;

use tokio::signal::unix::Signal;

use crate::{
    error::Result,
    node::Node,
    settings::{
        Config,
        live::{needs_restart, reload},
    },
};

/// Reads the settings again, from the same sources as the start.
pub(super) type Reread = Box<dyn Fn() -> Result<Config> + Send + Sync>;

/// Handles SIGHUP while the server runs. `started`: the settings of the start.
pub(super) async fn on_hangup(mut hangups: Signal, node: Arc<Node>, started: Config, reread: Reread) {
    let mut now = started.clone();
    while hangups.recv().await.is_some() {
        let applied = match reread() {
            Ok(next) => reload(&node, &now, &next).await.map(|()| now = next),
            Err(error) => Err(error),
        };
        match applied {
            Ok(()) if needs_restart(&node, &started, &now) => {
                tracing::warn!("the settings were read again; some changes need a restart")
            }
            Ok(()) => tracing::info!("the settings were read again"),
            Err(error) => tracing::error!("no setting was changed: {}", error.detail()),
        }
    }
}
