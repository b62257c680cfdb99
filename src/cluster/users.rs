//! Brings changes of users to the primary of the first set, and from there to the other sets.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;

use super::{
    handlers::Cluster,
    message::{Reply, Request},
    sets::ask,
};
use crate::node::{
    access::ForwardUsers,
    error::{Code, Error, Result},
    upgrade::FORMAT_ZONES,
    users::Users,
};

/// How long a change waits for the other sets. One that is late gets it after its next report.
const TELL_MAX: Duration = Duration::from_millis(1500);

impl Cluster {
    pub(super) async fn store_users(&self, next: Users) -> Result<Users> {
        if !next.is_empty() && !self.node.has_stored_users() {
            // A set of an earlier release would ignore the users, and stay open.
            self.node.require_latest_format("stored users")?;
            self.upgrade_format(FORMAT_ZONES).await?;
        }
        let stored = self.node.store_users(next).await?;
        tokio::time::timeout(TELL_MAX, self.tell_all()).await.ok();
        Ok(stored)
    }

    async fn forward_users(self: Arc<Self>, next: Users) -> Result<Users> {
        let reply = match self.reply(Request::Users(next.clone()), "localhost").await? {
            Reply::Ask(nodes) if nodes.is_empty() => return Err(self.node.no_primary()),
            Reply::Ask(nodes) => {
                let cluster = self.node.placement().map(|placement| placement.map.cluster.clone());
                let asked = ask(&*self.transport, &nodes, cluster.as_deref(), &Request::Users(next)).await;
                asked
                    .map_err(|e| {
                        Error::new(
                            Code::OutcomeUnknown,
                            format!("the primary that stores the users was not reached ({})", e.detail()),
                        )
                    })?
                    .0
            }
            reply => reply,
        };
        match reply {
            Reply::Users(stored) => stored.map_err(Error::invalid),
            _ => Err(Error::new(Code::Io, "the primary sent an unexpected answer")),
        }
    }
}

impl ForwardUsers for Cluster {
    fn forward(self: Arc<Self>, next: Users) -> BoxFuture<'static, Result<Users>> {
        // The links to other nodes belong to this runtime.
        let forwarded = self.runtime.spawn(self.clone().forward_users(next));
        Box::pin(async { forwarded.await.map_err(|error| Error::new(Code::Io, error.to_string()))? })
    }
}
