//! Asks each other set once a second whether it works, for the verdict of this node. A plain replica also asks its primary, and a
//! new member asks the node whose data it copies.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use emberkeep_client::internal::Address;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::{task::JoinHandle, time::sleep};

use super::{
    message::{STATE, decode},
    sets::Transport,
    upgrade::report_unfinished,
};
use crate::node::{
    Node,
    finding::{Finding, Severity},
    set_state::SetState,
};

const ASK_EVERY: Duration = Duration::from_secs(1);
/// How soon a new set is asked, and one that takes no writes is asked again.
const TICK: Duration = Duration::from_millis(250);
/// The other nodes of a set are asked if its primary has not answered within this time.
const HEDGE_AFTER: Duration = Duration::from_millis(500);
/// An answer may need a new connection.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Asks until the process ends. `transport` carries no other requests, which could hold these up.
pub(super) async fn survey(node: Arc<Node>, transport: Arc<dyn Transport>) {
    let mut asking = BTreeMap::<Option<u16>, JoinHandle<()>>::new();
    let mut upgrade = None;
    loop {
        report_unfinished(&node, &mut upgrade);
        let placement = node.topology().joined_placement();
        let others = placement
            .iter()
            .flat_map(|placement| placement.map.sets.iter().filter(|(number, _)| **number != placement.own));
        let mut sets: Vec<_> = others
            .map(|(number, set)| (Some(*number), set.nodes.iter().map(|node| node.http.clone()).collect()))
            .collect();
        let asks_upstream = !node.log().is_member() || node.log().set_view().relies_on_source;
        sets.extend(
            node.log().upstream().filter(|_| asks_upstream).map(|upstream| (None, vec![upstream.primary])),
        );
        node.topology().survey.retain(|known| sets.iter().any(|(number, _)| *number == known));
        asking.retain(|_, task| !task.is_finished());
        for (number, nodes) in sets {
            let cluster = placement.as_ref().map(|placement| placement.map.cluster.clone());
            let (node, transport) = (node.clone(), transport.clone());
            let ask = async move {
                let state = state_of(&*transport, &nodes, cluster.as_deref().zip(number)).await;
                let pause = if state.writes { ASK_EVERY - TICK } else { Duration::ZERO };
                node.topology().survey.record(number, state);
                sleep(pause).await;
            };
            asking.entry(number).or_insert_with(|| tokio::spawn(ask.boxed()));
        }
        sleep(TICK).await;
    }
}

/// The answer of a primary that takes writes, or else the best one. `nodes` has the last known primary first. `set` is the
/// id of their cluster and the number of their set, unless they are the upstream of this node.
pub(super) async fn state_of(
    transport: &dyn Transport,
    nodes: &[Address],
    set: Option<(&str, u16)>,
) -> SetState {
    let mut answers: FuturesUnordered<_> =
        (0..nodes.len()).map(|at| ask(transport, &nodes[at], set, at > 0)).collect();
    let (mut states, mut errors) = (Vec::new(), Vec::new());
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(state) if state.is_primary && state.writes => return state,
            Ok(state) => states.push(state),
            Err(why) => errors.push(why),
        }
    }
    states.into_iter().max_by_key(|state| (state.is_primary, state.writes, state.reads)).unwrap_or_else(
        || {
            errors.sort_unstable();
            let silent = Finding::new(Severity::Bad, "None of its nodes answers.").because(errors.join("; "));
            SetState {
                is_silent: true,
                findings: vec![silent.next("Start its nodes, or check the network.")],
                ..SetState::default()
            }
        },
    )
}

async fn ask(
    transport: &dyn Transport,
    node: &Address,
    set: Option<(&str, u16)>,
    waits: bool,
) -> Result<SetState, String> {
    if waits {
        sleep(HEDGE_AFTER).await;
    }
    let (cluster, expected) = set.unzip();
    let state: SetState = decode(&transport.call(node, cluster, STATE, vec![], ANSWER_MAX).await?)?;
    if let Some((found, _)) = state.number.zip(expected).filter(|(found, expected)| found != expected) {
        return Err(format!("a node of replica set {found} has the address {node} now"));
    }
    Ok(SetState { primary: state.is_primary.then(|| node.clone()), ..state })
}
