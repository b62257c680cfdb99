//! The network of the simulation: requests between nodes, and the log that a read replica follows.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use emberkeep_client::internal::Address;
use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::{Bug, world::World};
use crate::{
    cluster::{
        handlers::Cluster,
        message::{ASK, NEXT_PIECE, Reply, Request, decode, encode},
        sets::{Answered, Probed, Transport},
        visitor::Visitor,
    },
    node::{
        Node,
        authority::{Answer, News},
        replication::{HandOver, Order},
        role::known::Sources,
    },
    replica_set::peer_server::Respond,
    replication::{peer::NoReply, source::Source},
};

const HOST: &str = "127.0.0.1";
/// How long a status or news is awaited.
const SILENCE: Duration = Duration::from_secs(2);
const SHIP_EVERY: Duration = Duration::from_millis(50);

/// The transport of a node.
#[derive(Clone)]
pub(super) struct Wire {
    pub from: usize,
    pub is_alive: Arc<AtomicBool>,
    pub world: Arc<World>,
}

impl Wire {
    /// The node at an address, if it answers.
    async fn reach(&self, at: &Address) -> Option<Arc<Cluster>> {
        sleep(Duration::from_micros(200)).await;
        let to = self.world.machine_at(at)?;
        if self.world.is_cut(self.from, to) || !self.is_alive.load(Ordering::SeqCst) {
            sleep(SILENCE).await;
            return None;
        }
        Some(self.world.running(to)?.0)
    }

    /// Stands in for `replication::link`, which `replication::simulation` tests. It makes no full copy.
    pub(super) async fn follow(self, node: Arc<Node>) {
        let (orders, own) = (node.log().replication().orders(), self.world.address(self.from));
        loop {
            sleep(SHIP_EVERY).await;
            let order = orders.borrow().clone();
            let (Order::Follow(primary) | Order::TakeOver(primary)) = &order else { continue };
            let source = self.reach(primary).await.map(|cluster| cluster.node.clone());
            let source = source.filter(|source| !Arc::ptr_eq(source, &node) && *orders.borrow() == order);
            let outcome = match source {
                None => HandOver::NoAnswer,
                Some(source) if !ship(&source, &node, &own) => HandOver::Refused,
                Some(_) if matches!(order, Order::Follow(_)) => continue,
                Some(source) => match source.topology().hand_over(own.clone()) {
                    Ok(_) if ship(&source, &node, &own) => HandOver::Done,
                    _ => HandOver::NoAnswer,
                },
            };
            if matches!(order, Order::TakeOver(_)) {
                node.log().replication().released(outcome);
            }
        }
    }
}

/// Copies the new frames. False if the histories differ.
fn ship(source: &Node, replica: &Node, replica_at: &Address) -> bool {
    let (mut frames, known) = (Vec::new(), source.topology().known());
    let Ok(mut log) = source.engine().read_log(replica.engine().position().wait().unwrap()) else {
        return false;
    };
    if !known.replicas.contains(replica_at) {
        source.topology().remember_replica(replica_at).unwrap();
    }
    let siblings =
        known.replicas.into_iter().chain(source.log().upstream().map(|upstream| upstream.primary)).collect();
    replica.topology().set_lineage(known.lineage).unwrap();
    replica.topology().remember_sources(Sources { siblings, ..Sources::default() }).unwrap();
    while log.read(&mut frames, 1 << 20).is_ok() && !frames.is_empty() {
        replica.engine().follow(&std::mem::take(&mut frames)).unwrap();
    }
    true
}

impl Transport for Wire {
    fn status(&self, of: &Address) -> Probed {
        let (wire, of) = (self.clone(), of.clone());
        Box::pin(async move {
            let lost = || NoReply::Lost("no answer".to_owned());
            let source = Source::new(wire.reach(&of).await.ok_or_else(lost)?.node.clone());
            timeout(SILENCE, source.status()).await.ok().and_then(Result::ok).ok_or_else(lost)
        })
    }

    fn exchange<'a>(
        &'a self,
        with: &'a Address,
        from: &'a str,
        news: &'a News,
    ) -> BoxFuture<'a, Option<Answer>> {
        Box::pin(async move {
            let node = self.reach(with).await?.node.clone();
            node.topology().hear_from(&Address::named(from, HOST).unwrap(), news.clone()).unwrap();
            timeout(SILENCE, node.topology().answer(news)).await.ok()?.ok()
        })
    }

    fn call(&self, to: &Address, of: Option<&str>, kind: u8, request: Vec<u8>, within: Duration) -> Answered {
        let (wire, to, of) = (self.clone(), to.clone(), of.map(str::to_owned));
        // The request is delivered and handled to the end, even if the caller has gone.
        let answer = tokio::spawn(async move { wire.deliver(&to, of, kind, request).await });
        Box::pin(async move {
            let answer = async {
                match answer.await.unwrap() {
                    Some(answer) => answer.map(Into::into),
                    None => std::future::pending().await,
                }
            };
            timeout(within, answer).await.map_err(|_| "no answer".to_owned())?
        })
    }
}

impl Wire {
    /// `None` if the request or its answer is lost.
    async fn deliver(
        &self,
        to: &Address,
        of: Option<String>,
        kind: u8,
        request: Vec<u8>,
    ) -> Option<Result<Vec<u8>, String>> {
        let (world, asked) = (&self.world, decode::<Request>(&request).ok().filter(|_| kind == ASK));
        let delay = world.state().piece_delay * (kind == NEXT_PIECE).into();
        sleep(Duration::from_micros(200) + delay).await;
        let is_held = || world.state().holds.zip(asked.as_ref()).is_some_and(|(holds, asked)| holds(asked));
        while is_held() {
            sleep(SHIP_EVERY).await;
        }
        let message = world.count_message();
        world.pass(message, true);
        let Some((to, (cluster, receiver))) =
            world.machine_at(to).and_then(|to| Some((to, world.running(to)?)))
        else {
            return Some(Err("refused".to_owned()));
        };
        let is_lost = || world.is_cut(self.from, to) || !self.is_alive.load(Ordering::SeqCst);
        if is_lost() {
            return None;
        }
        if of.is_some()
            && cluster.node.topology().placement().map(|placement| placement.map.cluster.clone()) != of
        {
            world.pass(message, false);
            return Some(Err("another cluster".to_owned()));
        }
        // The second set: the first one completes no move of its own slots that it has not frozen.
        if world.bug == Some(Bug::NotFrozen) && to == 1 && matches!(asked, Some(Request::Freeze(_))) {
            return Some(Ok(encode(&Reply::Frozen(cluster.node.storage().stats().durable.0))));
        }
        let answer = Visitor::new(cluster, HOST.to_owned()).answer(kind, request.into()).await;
        world.pass(message, false);
        if let (Some(Request::Grant(report)), Ok(Ok(Reply::Denied(_)))) =
            (&asked, answer.as_deref().map(decode))
        {
            let mut state = world.state();
            state.refused.insert(report.incarnation);
            if state.loses_refusals {
                return None;
            }
        }
        (!is_lost() && receiver.load(Ordering::SeqCst)).then_some(answer)
    }
}
