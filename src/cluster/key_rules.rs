//! Brings changes of the key rules to the primary of the first set, and from there to the other sets.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::{
    handlers::Cluster,
    message::{Reply, Request},
    users::{TELL_MAX, unexpected_answer},
};
use crate::{
    error::{Code, Error, Result},
    node::{ForwardRules, access::Caller, key_rules::RulesChange},
};

impl Cluster {
    pub(super) async fn answer_rules(&self, change: RulesChange, by: Option<Caller>) -> Reply {
        if let Err(error) = self.node.live().store_rules(change, by).await {
            return Reply::Refused { code: error.code().as_str().to_owned(), why: error.detail().to_owned() };
        }
        tokio::time::timeout(TELL_MAX, self.tell_all()).await.ok();
        Reply::Nothing
    }
}

impl ForwardRules for Cluster {
    fn forward_rules(
        self: Arc<Self>,
        change: RulesChange,
        by: Option<Caller>,
    ) -> BoxFuture<'static, Result<()>> {
        self.clone().in_runtime(async move {
            // A request that changes nothing goes first, so that the outcome is known if there is no primary.
            self.ask_about("this setting", &Request::UsersRevision).await.map_err(|error| {
                Error::new(Code::Behind, format!("nothing was changed, so try again: {}", error.detail()))
            })?;
            match self.ask_about("this setting", &Request::Rules(change, by)).await? {
                Reply::Nothing => Ok(()),
                Reply::Refused { code, why } => {
                    let code = Code::EVERY.iter().copied().find(|known| known.as_str() == code);
                    Err(Error::new(code.unwrap_or(Code::OutcomeUnknown), why))
                }
                _ => Err(unexpected_answer()),
            }
        })
    }
}
