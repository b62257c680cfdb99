//! Finds out which nodes are left. Only a node that gives no sign of life is lost.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use emberkeep_client::internal::{Address, PeerKey};
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};

use crate::{
    cluster::{
        message::{RECOVER, decode, encode},
        sets::{Links, Transport},
    },
    node::recovery::{RecoveryStep, Survivor},
    replication::peer::NoReply,
};

/// A node that takes longer to describe itself is lost. With TLS and a peer key that takes five round trips.
const INSPECT_MAX: Duration = Duration::from_secs(4);

pub(super) type Answer = (Address, Survivor);
pub(super) type Answers = Vec<Answer>;

/// Why a node has not described itself.
#[derive(Debug)]
pub(crate) enum Absence {
    Lost,
    Starting(String),
    /// The node refuses the call, and so may still take writes.
    Refuses(String),
}

/// The other nodes: over sockets, or in a simulation.
pub(crate) trait Nodes: Send + Sync {
    fn take_step<'a>(
        &'a self,
        at: &'a Address,
        step: RecoveryStep,
        within: Duration,
    ) -> BoxFuture<'a, Result<Survivor, String>>;

    fn inspect<'a>(&'a self, at: &'a Address) -> BoxFuture<'a, Result<Survivor, Absence>>;
}

/// The nodes of the real network.
pub(crate) struct Remote(pub(super) Arc<dyn Transport>);

impl Remote {
    pub(crate) fn new(key: Option<PeerKey>) -> Remote {
        Remote(Arc::new(Links::new(key)))
    }

    async fn probe(&self, at: &Address) -> Result<Survivor, Absence> {
        let member = self.take_step(at, RecoveryStep::Inspect, INSPECT_MAX);
        let (member, status, refusal) = tokio::join!(member, self.0.status(at), self.0.refusal(at));
        member.map_err(|why| format!("{at}: {why}")).map_err(|why| match status {
            Ok(status) if status.members.is_empty() => Absence::Lost,
            Ok(status) if status.is_primary() => Absence::Refuses(why),
            Ok(_) => Absence::Starting(why),
            Err(NoReply::NotReady(why)) => Absence::Starting(why),
            Err(_) => refusal.map_or(Absence::Lost, Absence::Refuses),
        })
    }
}

impl Nodes for Remote {
    fn take_step<'a>(
        &'a self,
        at: &'a Address,
        step: RecoveryStep,
        within: Duration,
    ) -> BoxFuture<'a, Result<Survivor, String>> {
        // Names no cluster, because an interrupted recovery leaves two names.
        Box::pin(async move { decode(&self.0.call(at, None, RECOVER, encode(&step), within).await?) })
    }

    fn inspect<'a>(&'a self, at: &'a Address) -> BoxFuture<'a, Result<Survivor, Absence>> {
        Box::pin(async move {
            match self.probe(at).await {
                // A node that closes its connections for a restart looks the same, but only once.
                Err(Absence::Refuses(_)) => self.probe(at).await,
                found => found,
            }
        })
    }
}

/// The answers of all nodes.
#[derive(Default)]
pub(super) struct Inquiry {
    pub answers: Answers,
    /// The nodes that cannot describe their data yet, with their replies.
    pub starting: Vec<(Address, String)>,
    /// Further addresses of the members that have answered, with their ids.
    aliases: Vec<(Address, u64)>,
    refusal: Option<String>,
}

impl Inquiry {
    /// Asks these nodes, and all that they name.
    pub(super) async fn of(nodes: &dyn Nodes, mut named: Vec<Address>) -> Inquiry {
        let ask = |at: Address| async move { (at.clone(), nodes.inspect(&at).await) };
        let (mut asked, mut asking, mut found) =
            (BTreeSet::new(), FuturesUnordered::new(), Inquiry::default());
        loop {
            for at in named.drain(..).filter(|at| asked.insert(at.to_string())) {
                asking.push(ask(at));
            }
            match asking.next().await {
                Some((at, Ok(member))) if found.answers.iter().all(|(_, known)| known.id != member.id) => {
                    if member.is_loading {
                        found.starting.push((at.clone(), format!("{at} is loading its data")));
                    }
                    named = member.named();
                    found.answers.push((at, member));
                }
                Some((at, Ok(member))) => found.aliases.push((at, member.id)),
                Some((at, Err(Absence::Starting(why)))) => found.starting.push((at, why)),
                Some((_, Err(Absence::Refuses(why)))) => found.refusal = Some(why),
                Some(_) => {}
                None => return found,
            }
        }
    }

    /// The addresses that a founder will not wait for, besides those of these survivors: their aliases, and the nodes that are
    /// starting now, whose writes the operator has given up.
    pub(super) fn not_awaited(&self, survivors: &Answers) -> Vec<Address> {
        let aliases =
            self.aliases.iter().filter(|(_, id)| survivors.iter().any(|(_, member)| member.id == *id));
        aliases.map(|(at, _)| at).chain(self.starting.iter().map(|(at, _)| at)).cloned().collect()
    }

    /// A node that refuses this one would never learn of a recovery.
    pub(super) fn check_refusals(&self) -> Result<(), String> {
        let what = "a node is not lost, but refuses this one: correct the peer keys and the certificates, or stop it; if another \
                    service has its address, block that address";
        self.refusal.as_ref().map_or(Ok(()), |why| Err(format!("{what}: {why}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The port of a node is its id. Node 3 is starting.
    struct ByPort;

    impl Nodes for ByPort {
        fn take_step<'a>(
            &'a self,
            _: &'a Address,
            _: RecoveryStep,
            _: Duration,
        ) -> BoxFuture<'a, Result<Survivor, String>> {
            unreachable!("an inquiry changes nothing")
        }

        fn inspect<'a>(&'a self, at: &'a Address) -> BoxFuture<'a, Result<Survivor, Absence>> {
            Box::pin(std::future::ready(match at.port() {
                3 => Err(Absence::Starting(String::new())),
                port => Ok(Survivor { id: port.into(), ..Survivor::default() }),
            }))
        }
    }

    #[tokio::test]
    async fn the_alias_of_a_survivor_is_not_awaited_but_that_of_an_old_node_is() {
        let named = [("a", 1), ("b", 2), ("alias", 1), ("alias", 2), ("c", 3)]
            .map(|(host, port)| Address::new(host, port));
        let inquiry = Inquiry::of(&ByPort, named.to_vec()).await;
        assert_eq!(inquiry.not_awaited(&inquiry.answers[..1].to_vec()), [named[2].clone(), named[4].clone()]);
    }
}
