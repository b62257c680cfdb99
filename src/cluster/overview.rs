//! Lists all nodes of any topology, with their roles and their figures.
//!
//! Roles and states come from the same reports as the verdict. The figures and the read replicas come from the nodes
//! themselves. They are asked at the same time, except for those that are known to be silent.

use std::{collections::BTreeSet, sync::OnceLock};

use emberkeep_client::internal::Address;
use futures_util::future::{BoxFuture, join_all};

use super::{
    handlers::Cluster,
    node_report::{NodeReport, REPORT_MAX},
};
use crate::{
    node::{
        Node, Role,
        finding::{
            Finding,
            Severity::{Note, Warn},
        },
        replication::{AGE_UNKNOWN, Upstream},
        set_state::{MemberState, SetState},
        verdict::Verdict,
    },
    placement::Set,
    replies::{
        node::AnyVerdict,
        overview::{NodeRow, Overview, SetRows, Totals},
    },
};

/// The longest chain of read replicas that is followed. The limit also ends a cycle.
const CHAIN_MAX: usize = 4;
const READ_REPLICA: &str = "read replica";
const SILENT: &str = "silent";
const UNKNOWN: &str = "unknown";

/// The overview, without the advice of the autoscaler. `own` is the address of this node if no set lists it. A detached copy has
/// no `cluster`, and lists only itself.
pub(crate) async fn overview(node: &Node, cluster: Option<&Cluster>, own: Address) -> Overview {
    tokio::time::timeout(REPORT_MAX, node.topology().until_surveyed()).await.ok();
    let listing = Listing { node, cluster, own, has_met_itself: OnceLock::new() };
    let (mut verdict, known) = (node.monitor().verdict(), listing.known_sets());
    let sets = join_all(known.into_iter().map(|set| listing.complete_set(set))).await;
    warn_of_new_silence(&mut verdict, &sets);
    Overview {
        verdict: Some(AnyVerdict::Known(verdict)),
        totals: Totals::of(&sets),
        sets,
        operations: node.monitor().all_operations(),
        spares: cluster.map(Cluster::spares).iter().flatten().map(Address::to_string).collect(),
        autoscale: None,
    }
}

/// Adds a member that has just stopped to the verdict, which may be some seconds older than the rows.
fn warn_of_new_silence(verdict: &mut Verdict, sets: &[SetRows]) {
    let mut members =
        sets.iter().flat_map(|set| &set.nodes).filter(|row| row.role.as_deref() != Some(READ_REPLICA));
    if verdict.level < Warn
        && let Some(row) = members.find(|row| row.state == SILENT)
    {
        let sentence =
            format!("Warning: {} has stopped answering, and the effect is not known yet.", row.url);
        verdict.findings.retain(|finding| finding.level >= Note);
        verdict.findings.insert(0, Finding::new(Warn, sentence));
        (verdict.level, verdict.survives_failures) = (Warn, 0);
    }
}

struct Listing<'a> {
    node: &'a Node,
    cluster: Option<&'a Cluster>,
    own: Address,
    /// Set when the address of a listed read replica has led to this node.
    has_met_itself: OnceLock<()>,
}

impl Listing<'_> {
    /// The rows that this node knows without a request.
    fn known_sets(&self) -> Vec<SetRows> {
        let mut sets = vec![SetRows { nodes: self.own_set(), ..SetRows::default() }];
        let placement = self.node.topology().joined_placement().filter(|_| self.cluster.is_some());
        let Some(placement) = placement else { return sets };
        // A drained set is no longer in the map.
        let slots = placement.map.sets.get(&placement.own).map(|set| set.slots.clone()).unwrap_or_default();
        (sets[0].slots, sets[0].ranges) = (Some(slots.len()), Some(slots.to_string()));
        sets[0].number = Some(placement.own);
        let others = placement.map.sets.iter().filter(|(number, _)| **number != placement.own);
        sets.extend(others.map(|(number, set)| self.other_set(*number, set)));
        sets.sort_by_key(|set| set.number);
        sets
    }

    fn surveyed(&self, set: Option<u16>) -> SetState {
        self.node.topology().survey.answers().get(&set).cloned().unwrap_or_default()
    }

    fn own_set(&self) -> Vec<NodeRow> {
        let (node, set) = (self.node, self.node.log().replica_set());
        let mut rows = match node.log().upstream() {
            _ if self.cluster.is_none() || node.log().was_removed() => vec![],
            _ if node.log().is_member() => rows_of(&node.monitor().set_state(), &[]),
            Some(upstream) => self.upstream_rows(&upstream),
            None => vec![],
        };
        let url = set.members.get(&set.own).map_or(&self.own, |member| &member.http).to_string();
        match rows.iter_mut().find(|row| node.log().is_member() && row.url == url) {
            Some(row) => row.is_own = true,
            None => rows.push(NodeRow {
                is_own: true,
                lag_ms: node
                    .log()
                    .staleness()
                    .filter(|age| *age != AGE_UNKNOWN)
                    .map(|age| age.as_millis() as u64),
                role: self.is_read_replica().then(|| READ_REPLICA.to_owned()),
                ..unknown(url)
            }),
        }
        rows
    }

    fn upstream_rows(&self, upstream: &Upstream) -> Vec<NodeRow> {
        let state = self.surveyed(None);
        let mut rows = rows_of(&state, &[upstream.takes_writes()]);
        // No primary lists the read replica between it and this one.
        if state.members.is_empty() && upstream.follows.is_some() {
            rows.push(NodeRow {
                role: Some(READ_REPLICA.to_owned()),
                ..unknown(upstream.primary.to_string())
            });
        }
        rows
    }

    fn is_read_replica(&self) -> bool {
        !self.node.log().is_member() && self.node.log().role() == Role::Replica
    }

    fn other_set(&self, number: u16, set: &Set) -> SetRows {
        let state = self.surveyed(Some(number));
        let mut nodes = rows_of(&state, &Vec::from_iter(set.nodes.iter().map(|node| &node.http)));
        if state.is_silent {
            nodes.iter_mut().for_each(|row| row.state = SILENT.to_owned());
        }
        SetRows {
            number: Some(number),
            slots: Some(set.slots.len()),
            ranges: Some(set.slots.to_string()),
            nodes,
        }
    }

    async fn complete_set(&self, set: SetRows) -> SetRows {
        let found = join_all(set.nodes.into_iter().map(|row| self.complete(row, 0))).await;
        let mut nodes = Vec::from_iter(found.into_iter().flatten());
        self.drop_own_alias(&mut nodes);
        // Shorter names come first, so that `node2` precedes `node10`.
        nodes.sort_by_cached_key(|NodeRow { role, name, url, .. }| {
            (role.as_deref() == Some(READ_REPLICA), name.as_ref().map(String::len), name.clone(), url.clone())
        });
        // A member that copies the data also looks like a read replica.
        let mut urls = BTreeSet::new();
        nodes.retain(|row| urls.insert(row.url.clone()) || row.is_own);
        SetRows { nodes, ..set }
    }

    /// The primary lists this read replica too, perhaps at an address that does not lead here.
    fn drop_own_alias(&self, rows: &mut Vec<NodeRow>) {
        let is_listed =
            rows.iter().any(|row| row.is_own && row.state == "following") && self.is_read_replica();
        let port = format!(":{}", self.own.port());
        let alias = rows.iter().position(|row| {
            row.role.as_deref() == Some(READ_REPLICA) && row.state == SILENT && row.url.ends_with(&port)
        });
        if let Some(alias) = alias.filter(|_| is_listed && self.has_met_itself.get().is_none()) {
            rows.remove(alias);
        }
    }

    /// The row with the report of its node, and the rows of that node's read replicas.
    fn complete(&self, row: NodeRow, depth: usize) -> BoxFuture<'_, Vec<NodeRow>> {
        Box::pin(async move {
            let Some(address) = row.url.parse::<Address>().ok().filter(|_| row.state != SILENT || row.is_own)
            else {
                return vec![row];
            };
            let report = match self.cluster.filter(|_| !row.is_own) {
                Some(cluster) => {
                    let placement = self.node.topology().joined_placement();
                    let id = placement.as_ref().map(|placement| placement.map.cluster.as_str());
                    NodeReport::ask(&*cluster.overview_transport, &address, id).await
                }
                // Whole addresses, because the caller may have chosen the host of this row, and a peer proves its key.
                None => Ok(NodeReport::of(self.node, Address::to_string)),
            };
            let report = match report {
                Ok(report) if depth > 0 && report.run_id == self.node.run_id() => {
                    self.has_met_itself.get_or_init(|| ());
                    return vec![];
                }
                Ok(report) => report,
                Err(why) => return vec![without_report(row, why)],
            };
            let replicas = if depth < CHAIN_MAX { read_replicas(&report, address.host()) } else { vec![] };
            let mut rows = vec![with_report(row, report)];
            let below = join_all(replicas.into_iter().map(|row| self.complete(row, depth + 1))).await;
            rows.extend(below.into_iter().flatten());
            rows
        })
    }
}

/// The members that a set has reported. Without a report, its rows come from `addresses`.
fn rows_of(state: &SetState, addresses: &[&Address]) -> Vec<NodeRow> {
    let of_address = |address: &&Address| {
        let member = state.zones.at(&address.to_string());
        NodeRow {
            name: member.map(|member| member.name.clone()),
            zone: member.and_then(|member| member.zone.clone()),
            role: member.filter(|member| !member.votes).map(|_| role(false, false)),
            ..unknown(address.to_string())
        }
    };
    let of_member = |member: MemberState| {
        let url = member.url.or_else(|| addresses.first().map(ToString::to_string))?;
        let row = NodeRow { name: Some(member.name), zone: member.zone, ..unknown(url) };
        if state.is_silent {
            return Some(row);
        }
        let role = (member.state != SILENT).then(|| role(member.is_primary, member.votes));
        Some(NodeRow { role, state: member.state, problem: member.problem, lag_ms: member.lag_ms, ..row })
    };
    match state.members.is_empty() {
        true => addresses.iter().map(of_address).collect(),
        false => state.members.iter().cloned().filter_map(of_member).collect(),
    }
}

fn read_replicas(report: &NodeReport, host: &str) -> Vec<NodeRow> {
    let row = |(name, lag_ms): &(String, Option<u64>)| {
        Some(NodeRow {
            url: Address::named(name, host).ok()?.to_string(),
            role: Some(READ_REPLICA.to_owned()),
            state: UNKNOWN.to_owned(),
            lag_ms: *lag_ms,
            ..NodeRow::default()
        })
    };
    report.read_replicas.iter().filter_map(row).collect()
}

fn unknown(url: String) -> NodeRow {
    NodeRow { url, state: UNKNOWN.to_owned(), ..NodeRow::default() }
}

fn role(is_primary: bool, votes: bool) -> String {
    let name = match (is_primary, votes) {
        (true, _) => "primary",
        (false, true) => "replica",
        (false, false) => "remote member",
    };
    name.to_owned()
}

/// The judgement of the set takes precedence, because a deposed primary may not know of its successor.
fn with_report(row: NodeRow, report: NodeReport) -> NodeRow {
    let is_judged = row.state != UNKNOWN;
    NodeRow {
        name: row.name.or(report.name),
        zone: row.zone.or(report.zone),
        role: row.role.or_else(|| Some(role(report.is_primary, true))),
        state: if is_judged { row.state } else { report.state.unwrap_or_else(|| "up".to_owned()) },
        figures: report.figures,
        ..row
    }
}

/// Only a refused connection overrules the judgement of the set. A timeout may come from a busy node.
fn without_report(row: NodeRow, why: String) -> NodeRow {
    match row.state == UNKNOWN || why.contains("Connection refused") {
        true => NodeRow {
            role: row.role.filter(|role| role == READ_REPLICA),
            state: SILENT.to_owned(),
            problem: Some(why),
            ..row
        },
        false => NodeRow { problem: row.problem.or(Some(format!("its figures are missing: {why}"))), ..row },
    }
}
