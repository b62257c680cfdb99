//! Decodes the requests on one connection of another node, and bars a refused copy from it.

use std::{io, sync::Arc};

use bytes::Bytes;
use emberkeep_client::internal::Address;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    handlers::Cluster,
    message::{
        ASK, GOSSIP, NEXT_PIECE, NextPiece, OF_NODE, RECOVER, Reply, Request, STATE, UNSUPPORTED, decode,
        encode,
    },
    node_report::NodeReport,
};
use crate::{
    error::{Code, Error, Result},
    replica_set::peer_server::{Answering, Respond, answer_all},
    sync::Mutex,
};

impl Cluster {
    /// Serves a connection of another node, which is at `host`. `open` is called in the runtime that then drives it.
    pub fn serve<C: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        self: &Arc<Self>,
        host: String,
        open: impl FnOnce() -> io::Result<C> + Send + 'static,
    ) {
        let visitor = Visitor::new(self.clone(), host);
        self.runtime.spawn(async move {
            let Err(why) = async { answer_all(open()?, &visitor, &visitor.cluster.memory).await }.await;
            tracing::debug!("the connection of another replica set has ended: {why}");
        });
    }
}

/// Another node, whose requests are answered.
pub(super) struct Visitor {
    cluster: Arc<Cluster>,
    /// The host that it calls from.
    host: String,
    /// Why its last report was refused as that of a copy.
    refusal: Mutex<Option<String>>,
}

impl Visitor {
    pub(super) fn new(cluster: Arc<Cluster>, host: String) -> Visitor {
        Visitor { cluster, host, refusal: Mutex::default() }
    }

    /// Only a report names its sender. So a refused report bars the connection: a copy must not complete or cancel the moves of
    /// its original.
    async fn reply(&self, request: Request) -> Result<Reply> {
        let refusal = || self.refusal.lock();
        let is_report = matches!(
            request,
            Request::Report(_) | Request::Grant(_) | Request::Trial { .. } | Request::Announce { .. }
        );
        let barred = refusal().clone().filter(|_| !is_report);
        if let Some(why) = barred {
            return Err(Error::new(Code::Fork, why));
        }
        let reply = self.cluster.reply(request, &self.host).await;
        match &reply {
            Ok(_) => *refusal() = None,
            Err(error) if is_report && matches!(error.code(), Code::Fork | Code::Behind) => {
                *refusal() = Some(error.detail().to_owned());
            }
            Err(_) => {}
        }
        reply
    }
}

impl Respond for Visitor {
    fn answer(&self, kind: u8, request: Bytes) -> Answering<'_> {
        Box::pin(async move {
            let answer = match kind {
                ASK => {
                    let reply = self.reply(decode(&request)?).await;
                    reply.map(|reply| encode(&reply))
                }
                NEXT_PIECE => self.cluster.next_piece(NextPiece::decode(request)?).await,
                GOSSIP => return self.cluster.hints.receive(request).map(|()| vec![]),
                RECOVER => {
                    self.cluster.take_recovery_step(decode(&request)?).await.map(|survivor| encode(&survivor))
                }
                STATE if request == OF_NODE => {
                    Ok(encode(&NodeReport::of(&self.cluster.node, Address::to_name)))
                }
                STATE => Ok(encode(&self.cluster.node.monitor().set_state())),
                // A newer release may have more requests.
                _ => return Err(format!("{UNSUPPORTED}, kind={kind}")),
            };
            answer.map_err(|error| error.detail().to_owned())
        })
    }
}
