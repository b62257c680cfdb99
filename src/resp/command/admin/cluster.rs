//! `CLUSTER`: the map of the cluster, in the format of Redis Cluster.
//!
//! With a single replica set it works only with `--redis-cluster`, because some clients take every server that answers it for a
//! cluster.

use std::{collections::BTreeMap, fmt::Write as _, net::IpAddr, sync::Arc};

use emberkeep_client::internal::{Address, SLOTS, slot_of};

use super::link::COPYING;
use crate::{
    node::replication::{Advertised, ReplicaSet, view::Cause},
    placement::{Map, Placement, Set},
    resp::{
        command::subcommand::other_subcommand,
        fail::{Done, Fail},
        shared::Shared,
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// The cluster as clients see it; `None` if there is none.
pub(crate) fn seen(shared: &Shared) -> Option<Arc<Placement>> {
    // Its address is still among the seeds of clients, which would take its map.
    if shared.node.topology().is_superseded() {
        return None;
    }
    shared
        .node
        .topology()
        .placement()
        .or_else(|| shared.settings.redis_cluster.then(|| Arc::new(of_one_set(shared))))
}

fn of_one_set(shared: &Shared) -> Placement {
    let mut nodes = own_nodes(shared);
    if nodes.is_empty() {
        let at = advertised_port(shared);
        nodes.push(Advertised { http: at.clone(), resp: Some(at) });
    }
    Placement { own: 1, map: Map::of_one(shared.run_id(), nodes), frozen: [].into() }
}

/// The members of this node's set. The primary is first, and during an election the last one.
fn own_nodes(shared: &Shared) -> Vec<Advertised> {
    let set = shared.node.log().replica_set();
    ReplicaSet { primary: set.last_primary, ..set }.nodes().into_iter().cloned().collect()
}

/// The Redis port of a node that is in no replica set.
fn advertised_port(shared: &Shared) -> Address {
    let bound = Address::new(shared.address.ip().to_string(), shared.address.port());
    let named = shared.node.log().names().resp.as_ref().filter(|_| !shared.node.topology().is_detached());
    named.and_then(|name| Address::named(name, bound.host()).ok()).unwrap_or(bound)
}

/// The Redis ports that clients should not use: those of members that the primary reports as silent, broken or copying, of a primary that
/// cannot commit, and of nodes of other sets that do not answer.
fn failed_ports(shared: &Shared, placement: &Placement) -> Vec<Address> {
    let (set, view) = (shared.node.log().replica_set(), shared.node.log().set_view());
    let is_out = view.trouble.as_ref().is_some_and(|trouble| trouble.cause == Cause::Outage);
    let is_failed = |id: &u64| set.is_down(*id, &view) || is_out && set.last_primary == Some(*id);
    let own = set.members.iter().filter(|(id, _)| is_failed(id)).map(|(_, node)| node);
    let others = placement
        .map
        .sets
        .iter()
        .filter(|(number, _)| **number != placement.own)
        .flat_map(|(_, set)| &set.nodes);
    own.chain(others.filter(|node| shared.node.topology().is_avoided(node)))
        .filter_map(|node| node.resp.clone())
        .collect()
}

/// The subcommands that describe the map. `local`: the address that the client has connected to.
pub(crate) fn describe(shared: &Shared, local: IpAddr, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let placement = seen(shared).ok_or(Fail::text("ERR This instance has cluster support disabled"))?;
    let (mut placement, members) = (Arc::unwrap_or_clone(placement), own_nodes(shared));
    // It would present itself as the primary of all slots.
    if members.is_empty()
        && shared.node.log().is_member()
        && shared.node.log().is_incomplete()
        && shared.node.topology().placement().is_none()
    {
        return Err(COPYING);
    }
    // The map learns of a new primary only through the first set, which may have none itself.
    if let Some(own) = placement.map.sets.get_mut(&placement.own).filter(|_| !members.is_empty()) {
        own.nodes = members;
    }
    let failed = failed_ports(shared, &placement);
    let placement = reached_at(placement, local);
    let sets = &placement.map.sets;
    match (&args[1], args.len()) {
        (w, 2) if is(w, "SLOTS") => {
            // Some clients fail on a range without a node.
            let reachable = || sets.values().filter(|set| !redis_ports(set).is_empty());
            reply.array(reachable().map(|set| set.slots.ranges().len()).sum());
            for set in reachable() {
                for (first, last) in set.slots.ranges() {
                    // As in Redis Cluster, a failed primary stays until it is replaced.
                    let mut nodes = redis_ports(set);
                    let primary = nodes[0];
                    nodes.retain(|address| *address == primary || !failed.contains(address));
                    reply.array(2 + nodes.len());
                    reply.int(first.into());
                    reply.int(last.into());
                    for address in nodes {
                        reply.array(4);
                        reply.bulk(address.host().as_bytes());
                        reply.int(address.port().into());
                        reply.bulk(id_of(address).as_bytes());
                        reply.array(0);
                    }
                }
            }
        }
        (w, 2) if is(w, "SHARDS") => {
            reply.array(sets.len());
            sets.values().for_each(|set| write_shard(set, &failed, reply));
        }
        (w, 2) if is(w, "NODES") => reply.verbatim(&nodes(shared, &placement, &failed)),
        (w, 3) if is(w, "REPLICAS") || is(w, "SLAVES") => {
            return write_replicas(&nodes(shared, &placement, &failed), &args[2], reply);
        }
        (w, 2) if is(w, "INFO") => {
            let is_out = shared
                .node
                .log()
                .set_view()
                .trouble
                .as_ref()
                .is_some_and(|trouble| trouble.cause == Cause::Outage);
            let down: Vec<u16> = shared
                .node
                .topology()
                .silent_sets()
                .into_iter()
                .chain(is_out.then_some(placement.own))
                .collect();
            reply.verbatim(&info(&placement, &down));
        }
        (w, 2) if is(w, "MYID") => reply.bulk(id_of(&own_port(shared, &placement)).as_bytes()),
        (w, 3) if is(w, "KEYSLOT") => reply.int(slot_of(&args[2]).into()),
        _ => return other_subcommand("CLUSTER", args, reply),
    }
    Ok(())
}

/// Names a port that listens on all addresses by the one that the client has used. `0.0.0.0` would lead the client to its own
/// machine, where another server may have that port.
fn reached_at(mut placement: Placement, local: IpAddr) -> Placement {
    let nodes = placement.map.sets.values_mut().flat_map(|set| &mut set.nodes);
    for address in nodes.filter_map(|node| node.resp.as_mut()) {
        if address.host().parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
            *address = Address::new(local.to_canonical().to_string(), address.port());
        }
    }
    placement
}

/// The Redis ports of a set, that of the primary first.
fn redis_ports(set: &Set) -> Vec<&Address> {
    set.nodes.iter().filter_map(|node| node.resp.as_ref()).collect()
}

/// Forty hexadecimal digits, as clients expect them. Every node returns the same ones.
fn id_of(address: &Address) -> String {
    sha1_smol::Sha1::from(address.authority()).digest().to_string()
}

/// The address of the Redis port of this node in the map.
fn own_port(shared: &Shared, placement: &Placement) -> Address {
    // On several machines all nodes may have the same port.
    let members = shared.node.log().replica_set();
    if let Some(own) = members.members.get(&members.own).and_then(|own| own.resp.clone()) {
        return own;
    }
    let advertised = advertised_port(shared);
    let own = placement.map.sets.get(&placement.own).into_iter().flat_map(redis_ports);
    let own = own.into_iter().find(|address| address.port() == advertised.port()).cloned();
    own.unwrap_or(advertised)
}

fn write_shard(set: &Set, failed: &[Address], reply: &mut Reply<'_>) {
    reply.map(2);
    reply.bulk(b"slots");
    let ranges = set.slots.ranges();
    reply.array(2 * ranges.len());
    ranges.into_iter().flat_map(|(first, last)| [first, last]).for_each(|slot| reply.int(slot.into()));
    reply.bulk(b"nodes");
    let nodes = redis_ports(set);
    reply.array(nodes.len());
    for (number, address) in nodes.into_iter().enumerate() {
        let (id, role) = (id_of(address), if number == 0 { "master" } else { "replica" });
        let texts = [
            ("id", &*id),
            ("ip", address.host()),
            ("endpoint", address.host()),
            ("role", role),
            ("health", if failed.contains(address) { "fail" } else { "online" }),
        ];
        reply.map(texts.len() + 2);
        for (name, text) in texts {
            reply.bulk(name.as_bytes());
            reply.bulk(text.as_bytes());
        }
        for (name, value) in [("port", i64::from(address.port())), ("replication-offset", 0)] {
            reply.bulk(name.as_bytes());
            reply.int(value);
        }
    }
}

/// A line for each node: id, address, flags, primary, times, epoch, state, slots.
fn nodes(shared: &Shared, placement: &Placement, failed: &[Address]) -> String {
    let (own, mut text) = (own_port(shared, placement), String::new());
    for set in placement.map.sets.values() {
        let ports = redis_ports(set);
        for (number, address) in ports.iter().enumerate() {
            let myself = if **address == own { "myself," } else { "" };
            let (role, primary, slots) = match number {
                0 => ("master", "-".to_owned(), set.slots.to_string().replace(',', " ")),
                _ => ("slave", id_of(ports[0]), String::new()),
            };
            let (id, host, port) = (id_of(address), address.host(), address.port());
            let (fail, link) =
                if failed.contains(address) { (",fail", "disconnected") } else { ("", "connected") };
            let epoch = placement.map.epoch;
            let line = format!(
                "{id} {host}:{port}@{port} {myself}{role}{fail} {primary} 0 0 {epoch} {link} {slots}"
            );
            writeln!(text, "{}", line.trim_end()).expect("writing to a string does not fail");
        }
    }
    text
}

/// Writes the lines of [`nodes`] that name this primary.
fn write_replicas(nodes: &str, primary: &[u8], reply: &mut Reply<'_>) -> Done {
    let has = |line: &str, column, word: &[u8]| line.split(' ').nth(column).map(str::as_bytes) == Some(word);
    let Some(own) = nodes.lines().find(|line| has(line, 0, primary)) else {
        return Err(Fail::Text(
            format!("ERR Unknown node {}", primary[..primary.len().min(128)].escape_ascii()).into(),
        ));
    };
    if !has(own, 3, b"-") {
        return Err(Fail::text("ERR The specified node is not a master"));
    }
    let replicas = nodes.lines().filter(|line| has(line, 3, primary));
    reply.array(replicas.clone().count());
    replicas.for_each(|line| reply.bulk(line.as_bytes()));
    Ok(())
}

/// `silent`: the sets that take no writes.
fn info(placement: &Placement, silent: &[u16]) -> String {
    let map = &placement.map;
    let assigned: usize = map.sets.values().map(|set| set.slots.len()).sum();
    let failed: usize =
        silent.iter().filter_map(|number| map.sets.get(number)).map(|set| set.slots.len()).sum();
    let state = if assigned - failed == usize::from(SLOTS) { "ok" } else { "fail" };
    let with_slots = map.sets.values().filter(|set| !set.slots.is_empty()).count();
    let known: usize = map.sets.values().map(|set| set.nodes.len()).sum();
    let fields = BTreeMap::from([
        ("cluster_state", state.to_owned()),
        ("cluster_slots_assigned", assigned.to_string()),
        ("cluster_slots_ok", (assigned - failed).to_string()),
        ("cluster_slots_pfail", "0".to_owned()),
        ("cluster_slots_fail", failed.to_string()),
        ("cluster_known_nodes", known.to_string()),
        ("cluster_size", with_slots.to_string()),
        ("cluster_current_epoch", map.epoch.to_string()),
        ("cluster_my_epoch", map.epoch.to_string()),
    ]);
    fields.iter().map(|(field, value)| format!("{field}:{value}\r\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_on_all_addresses_is_named_by_the_one_that_the_client_used() {
        let node = |host| Advertised { http: Address::new(host, 8080), resp: Some(Address::new(host, 6379)) };
        let map = Map::of_one(String::new(), ["0.0.0.0", "::", "other"].map(node).into());
        let reached =
            reached_at(Placement { own: 1, map, frozen: [].into() }, "::ffff:127.0.0.7".parse().unwrap());
        let named: Vec<_> = redis_ports(&reached.map.sets[&1]).into_iter().map(Address::authority).collect();
        assert_eq!(named, ["127.0.0.7:6379", "127.0.0.7:6379", "other:6379"]);
    }
}
