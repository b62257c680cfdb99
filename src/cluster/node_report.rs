//! The report of one node about itself, for the overview.

use std::{sync::atomic::Ordering, time::Duration};

use emberkeep_client::internal::Address;
use serde::{Deserialize, Serialize};

use super::{
    message::{OF_NODE, STATE, decode},
    sets::Transport,
};
use crate::{
    node::{Node, Role, replication::Link},
    replies::overview::Figures,
};

/// A person waits for the overview, so a slower node is listed without its figures.
pub(super) const REPORT_MAX: Duration = Duration::from_secs(1);
/// The request rate is the mean of this many seconds.
const RATE_SECONDS: usize = 5;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeReport {
    pub is_primary: bool,
    /// Identifies the process, which may have several addresses.
    pub run_id: String,
    pub name: Option<String>,
    pub zone: Option<String>,
    /// The state of the node, for a row that no replica set judges.
    pub state: Option<String>,
    pub figures: Figures,
    /// The address of each connected read replica, for [`Address::named`], and its lag in milliseconds.
    pub read_replicas: Vec<(String, Option<u64>)>,
}

impl NodeReport {
    /// Waits for no disk and no other node. `name` prints the address of a read replica.
    pub(super) fn of(node: &Node, name: fn(&Address) -> String) -> NodeReport {
        let (is_primary, members) = (node.log().role() == Role::Primary, node.log().replica_set().members);
        let mut replicas = node.log().replicas();
        replicas.retain(|replica| members.values().all(|member| member.http != replica.at.http));
        let state = match node.log().upstream().map(|upstream| upstream.link) {
            _ if node.storage().stats().halted.is_some() => "halted",
            _ if node.log().was_removed() => "removed",
            _ if is_primary => "ready",
            Some(Link::Following) => "following",
            Some(Link::Copying(..)) => "copying",
            Some(Link::Connecting(_)) => "connecting",
            Some(Link::Refused(_) | Link::OtherData(_)) => "refused",
            None if node.log().is_member() => "waiting",
            None => "up",
        };
        NodeReport {
            is_primary,
            run_id: node.run_id().to_owned(),
            name: Some(node.log().name()),
            zone: node.topology().zone().cloned(),
            state: Some(state.to_owned()),
            figures: figures(node),
            read_replicas: Vec::from_iter(
                replicas.iter().map(|replica| {
                    (name(&replica.at.http), replica.behind.map(|lag| lag.as_millis() as u64))
                }),
            ),
        }
    }

    /// # Errors
    /// Why the node has not answered within [`REPORT_MAX`].
    pub(super) async fn ask(
        transport: &dyn Transport,
        node: &Address,
        cluster: Option<&str>,
    ) -> Result<NodeReport, String> {
        decode(&transport.call(node, cluster, STATE, OF_NODE.to_vec(), REPORT_MAX).await?)
    }
}

fn figures(node: &Node) -> Figures {
    let (stats, traffic) = (node.storage().stats(), node.traffic());
    let (samples, _) = traffic.history.read();
    let recent = &samples[samples.len().saturating_sub(RATE_SECONDS)..];
    let requests: u64 = recent.iter().filter_map(|[requests, ..]| *requests).sum();
    let http = traffic.http().map_or(0, |http| http.connected());
    let redis = traffic.redis().map_or(0, |redis| redis.connected.load(Ordering::Relaxed));
    Figures {
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        keys: Some(stats.items),
        bytes: Some(stats.bytes),
        max_bytes: stats.max_bytes,
        resident_bytes: node.storage().tier_stats().map(|_| node.storage().resident_bytes(&stats)),
        disk_room_bytes: node.engine().disk_capacity().map(|capacity| capacity.saturating_sub(stats.bytes)),
        connections: Some(http + redis),
        requests_per_second: Some(requests / recent.len().max(1) as u64),
    }
}
