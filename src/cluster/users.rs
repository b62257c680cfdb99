//! Brings changes of users to the primary of the first set, and from there to the other sets.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;

use super::{
    handlers::Cluster,
    message::{Reply, Request},
    sets::ask,
};
use crate::{
    error::{Code, Error, Result},
    node::{
        access::{Caller, ForwardUsers},
        users::Users,
    },
};

/// How long a change waits for the other sets. A late set gets the change after its next report.
pub(super) const TELL_MAX: Duration = Duration::from_millis(1500);

pub(super) fn unexpected_answer() -> Error {
    Error::new(Code::OutcomeUnknown, "the primary sent an unexpected answer")
}

impl Cluster {
    pub(super) async fn answer_users(&self, next: Users, by: Option<&Caller>) -> Reply {
        Reply::Users(self.store_users(next, by).await.map_err(|error| error.detail().to_owned()))
    }

    async fn store_users(&self, next: Users, by: Option<&Caller>) -> Result<Users> {
        let stored = self.node.access().store_users(next, by).await?;
        tokio::time::timeout(TELL_MAX, self.tell_all()).await.ok();
        Ok(stored)
    }

    pub(super) async fn users_revision(&self) -> Result<Reply> {
        self.node.log().wait_for_lease().await;
        match self.node.access().stores_users() {
            true => Ok(Reply::UsersRevision(self.node.access().users_revision())),
            false => Err(Error::new(Code::Behind, "this node may lack the current users")),
        }
    }

    /// Asks the primary that stores `subject` for the cluster, which may be this node.
    pub(super) async fn ask_about(&self, subject: &str, request: &Request) -> Result<Reply> {
        let nodes = match self.reply(request.clone(), "localhost").await? {
            Reply::Ask(nodes) if nodes.is_empty() => return Err(self.node.topology().no_primary()),
            Reply::Ask(nodes) => nodes,
            reply => return Ok(reply),
        };
        let cluster = self.node.topology().placement().map(|placement| placement.map.cluster.clone());
        match ask(&*self.transport, &nodes, cluster.as_deref(), request).await {
            Ok((reply, _)) => Ok(reply),
            Err(error) => {
                let what = format!("the primary that stores {subject} was not reached ({})", error.detail());
                Err(Error::new(Code::OutcomeUnknown, what))
            }
        }
    }

    async fn forward_users(self: Arc<Self>, next: Users, by: Option<Caller>) -> Result<Users> {
        let request = match by {
            Some(by) => Request::UsersBy(next, by),
            None => Request::Users(next),
        };
        match self.ask_about("the users", &request).await? {
            Reply::Users(stored) => stored.map_err(Error::invalid),
            _ => Err(unexpected_answer()),
        }
    }

    /// The links to other nodes belong to this runtime.
    pub(super) fn in_runtime<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        let task = self.runtime.spawn(work);
        Box::pin(async { task.await.map_err(|error| Error::new(Code::Io, error.to_string()))? })
    }
}

impl ForwardUsers for Cluster {
    fn forward(self: Arc<Self>, next: Users, by: Option<Caller>) -> BoxFuture<'static, Result<Users>> {
        self.in_runtime(self.clone().forward_users(next, by))
    }

    fn revision(self: Arc<Self>) -> BoxFuture<'static, Result<u64>> {
        self.clone().in_runtime(async move {
            match self.ask_about("the users", &Request::UsersRevision).await? {
                Reply::UsersRevision(revision) => Ok(revision),
                _ => Err(unexpected_answer()),
            }
        })
    }
}
