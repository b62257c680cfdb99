//! Which node has a key, as far as this client knows. Pure: [`crate::directory`] asks the nodes.
//!
//! | servers | sets | learned from |
//! |---|---|---|
//! | one, or a primary with replicas | one, all keys | `/v1/replication` |
//! | a replica set | one, all keys | `/cluster/status` |
//! | a cluster | several, each with its slots | `/cluster/status` |
//!
//! A map can be outdated. Then a wrong node replies with the address of the right one, and [`Map::corrected`] applies that.

use serde::Deserialize;

use crate::{address::Address, slot::SLOTS};

/// A replica set: nodes with the same keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Set {
    /// Its number in the cluster. `None`: the nodes are in no cluster.
    pub(crate) number: Option<u16>,
    /// The primary first, if one is known.
    pub(crate) nodes: Vec<Address>,
    pub(crate) has_primary: bool,
    /// The nodes that reads avoid: those outside the zone of this client, or else those without a vote, which may be far behind.
    pub(crate) far: Vec<Address>,
}

/// All sets, and the set of each slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Map {
    pub(crate) sets: Vec<Set>,
    /// For each slot the index of its set in `sets`. Empty: the first set has all slots.
    slots: Vec<u16>,
}

/// `GET /cluster/status`.
#[derive(Debug, Deserialize)]
pub(crate) struct Status {
    primary: Option<String>,
    #[serde(default)]
    nodes: Vec<Member>,
    cluster: Option<Cluster>,
}

#[derive(Debug, Deserialize)]
struct Member {
    id: String,
    #[serde(flatten)]
    node: Node,
}

#[derive(Debug, Deserialize)]
struct Cluster {
    own: u16,
    sets: Vec<Listed>,
}

#[derive(Debug, Deserialize)]
struct Listed {
    number: u16,
    ranges: String,
    nodes: Vec<Node>,
}

#[derive(Debug, Deserialize)]
struct Node {
    url: String,
    zone: Option<String>,
    votes: Option<bool>,
}

/// `GET /v1/replication`.
#[derive(Debug, Deserialize)]
pub(crate) struct Replication {
    primary: Option<Node>,
    #[serde(default)]
    replicas: Vec<Node>,
}

impl Replication {
    /// The node that this one follows. `None`: it is a primary.
    pub(crate) fn primary(&self, asked: &Address) -> Option<Address> {
        Address::named(&self.primary.as_ref()?.url, asked.host()).ok()
    }
}

impl Map {
    /// The map that a member of a replica set or a cluster reports. Addresses may be relative to the node that was `asked`.
    pub(crate) fn of_status(status: Status, asked: &Address, zone: Option<&str>) -> Map {
        let address = |url: &str| Address::named(url, asked.host()).ok();
        let far = |nodes: Vec<&Node>| {
            let is_near = |node: &Node| zone.is_some() && node.zone.as_deref() == zone;
            let has_near = nodes.iter().any(|node| is_near(node));
            let far = nodes
                .into_iter()
                .filter(|node| if has_near { !is_near(node) } else { node.votes == Some(false) });
            far.filter_map(|node| address(&node.url)).collect()
        };
        let (members, primary) = (status.nodes, status.primary);
        // A node learns a new primary of its own set at once, and one of another set later.
        let first = members.iter().filter(|member| Some(&member.id) == primary.as_ref());
        let others = members.iter().filter(|member| Some(&member.id) != primary.as_ref());
        let own = Set {
            number: status.cluster.as_ref().map(|cluster| cluster.own),
            nodes: first.chain(others).filter_map(|member| address(&member.node.url)).collect(),
            has_primary: primary.is_some(),
            far: far(members.iter().map(|member| &member.node).collect()),
        };
        let Some(cluster) = status.cluster else { return Map { sets: vec![own], slots: vec![] } };
        let mut slots = vec![0; usize::from(SLOTS)];
        for (at, listed) in cluster.sets.iter().enumerate() {
            for (first, last) in ranges(&listed.ranges) {
                slots[first..=last].fill(at as u16);
            }
        }
        let set = |listed: &Listed| match Some(listed.number) == own.number && !own.nodes.is_empty() {
            true => own.clone(),
            false => Set {
                number: Some(listed.number),
                nodes: listed.nodes.iter().filter_map(|node| address(&node.url)).collect(),
                has_primary: true,
                far: far(listed.nodes.iter().collect()),
            },
        };
        Map { sets: cluster.sets.iter().map(set).collect(), slots }
    }

    /// The map that a node outside a replica set reports.
    pub(crate) fn of_replication(report: &Replication, asked: &Address) -> Map {
        let address = |node: &Node| Address::named(&node.url, asked.host()).ok();
        let first = report.primary(asked);
        let nodes =
            first.into_iter().chain([asked.clone()]).chain(report.replicas.iter().filter_map(address));
        Map {
            sets: vec![Set { number: None, nodes: nodes.collect(), has_primary: true, far: vec![] }],
            slots: vec![],
        }
    }

    /// The set that has a slot. `None` only if the map is empty.
    pub(crate) fn set_of(&self, slot: u16) -> Option<&Set> {
        self.sets.get(self.slots.get(usize::from(slot)).copied().map_or(0, usize::from))
    }

    /// All nodes, each set after the other.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Address> + Clone {
        self.sets.iter().flat_map(|set| &set.nodes)
    }

    /// A copy of the map in which `owner` is the primary for a slot. `None` if that node is not in the map.
    pub(crate) fn corrected(&self, slot: u16, owner: &Address) -> Option<Map> {
        let place = |set: &Set| set.nodes.iter().position(|node| node == owner);
        let (at, node) = self.sets.iter().enumerate().find_map(|(at, set)| Some((at, place(set)?)))?;
        let mut map = self.clone();
        if let Some(slot) = map.slots.get_mut(usize::from(slot)) {
            *slot = at as u16;
        }
        map.sets[at].nodes[..=node].rotate_right(1);
        map.sets[at].has_primary = true;
        Some(map)
    }
}

/// The ranges of slots in `0-99,200`. Invalid ranges are left out.
fn ranges(text: &str) -> impl Iterator<Item = (usize, usize)> {
    text.split(',').filter_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        (first <= last && last < usize::from(SLOTS)).then_some((first, last))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Address {
        text.parse().unwrap()
    }

    fn map(status: &str) -> Map {
        Map::of_status(serde_json::from_str(status).unwrap(), &address("10.0.0.1:8080"), None)
    }

    const CLUSTER: &str = r#"{"primary":"b","term":7,"nodes":[
        {"id":"a","uid":"1","url":"http://a:1","role":"replica","state":"following","lag":null},
        {"id":"b","uid":"2","url":"http://b:1","role":"primary","state":"ready","lag":null}],
        "cluster":{"own":1,"epoch":9,"moves":[],"sets":[
        {"number":1,"weight":1,"slots":8193,"ranges":"0-8191,16383","nodes":[{"url":"http://a:1"},{"url":"http://b:1"}]},
        {"number":3,"weight":1,"slots":8191,"ranges":"8192-16382","nodes":[{"url":"http://c:1"},{"url":"http://d:1"}]}]},
        "spares":[]}"#;

    #[test]
    fn the_primary_of_the_set_of_a_key_comes_first() {
        let map = map(CLUSTER);
        let first = |slot| map.set_of(slot).map(|set| (set.number, set.nodes[0].clone()));
        assert_eq!(first(0), Some((Some(1), address("b:1"))));
        assert_eq!(first(8191), first(16383));
        assert_eq!(first(8192), Some((Some(3), address("c:1"))));
        assert_eq!(map.nodes().count(), 4);
    }

    #[test]
    fn a_replica_set_without_a_primary_is_known_to_have_none() {
        let map = map(r#"{"primary":null,"nodes":[{"id":"a","url":"http://a:1"},{"id":"b","url":":2"}]}"#);
        let set = map.set_of(5).unwrap();
        assert!(!set.has_primary && set.number.is_none());
        assert_eq!(
            set.nodes,
            ["a:1", "10.0.0.1:2"].map(address),
            "one is relative to the node that was asked"
        );
    }

    #[test]
    fn a_primary_and_its_replicas_are_found_from_either() {
        let asked = address("p:1");
        let report = r#"{"role":"primary","primary":null,"replicas":[{"url":"http://r:1"}]}"#;
        let of_primary = Map::of_replication(&serde_json::from_str(report).unwrap(), &asked);
        assert_eq!(of_primary.set_of(9).unwrap().nodes, ["p:1", "r:1"].map(address));
        let report = r#"{"role":"replica","primary":{"url":"http://p:1","state":"following"},"replicas":[]}"#;
        let of_replica = Map::of_replication(&serde_json::from_str(report).unwrap(), &address("r:1"));
        assert_eq!(of_replica, of_primary);
    }

    #[test]
    fn a_node_that_knows_better_corrects_one_slot_and_the_order() {
        let map = map(CLUSTER);
        let corrected = map.corrected(5, &address("d:1")).unwrap();
        assert_eq!(corrected.set_of(5).unwrap().nodes, ["d:1", "c:1"].map(address));
        assert_eq!(corrected.set_of(6), map.set_of(6), "the others stay");
        assert_eq!(map.corrected(5, &address("unknown:1")), None);
    }

    #[test]
    fn reads_stay_in_the_zone_of_the_client_or_else_with_the_voters() {
        let status = r#"{"primary":"a","nodes":[{"id":"a","url":"a:1","zone":"east","votes":true},{"id":"b","url":"b:1","zone":"west","votes":false}]}"#;
        for (zone, far) in
            [(Some("west"), "a:1"), (Some("east"), "b:1"), (Some("north"), "b:1"), (None, "b:1")]
        {
            assert_eq!(
                Map::of_status(serde_json::from_str(status).unwrap(), &address("a:1"), zone).sets[0].far,
                [address(far)]
            );
        }
    }

    /// A status comes from a network.
    #[test]
    fn ranges_that_cannot_be_are_left_out() {
        for ranges in ["", "x", "9-3", "16384-20000", "0-99999", "-1", "1-2-3"] {
            let text = CLUSTER.replace("8192-16382", ranges);
            assert_eq!(map(&text).set_of(9000).unwrap().number, Some(1), "{ranges}");
        }
    }
}
