//! Routing in a cluster of several replica sets: redirects commands on keys of other sets, with the errors of Redis Cluster.

use emberkeep_client::internal::slot_of;

use super::{
    control::Control,
    flag::Flag,
    key_spec::KeySpec,
    row::{Command, Run},
};
use crate::{
    node::{Role, access::Right, cluster::NOT_IN_COPY, replication::Advertised},
    placement::Owner,
    resp::{
        fail::{Done, Fail},
        shared::Shared,
        wire::request::Args,
    },
};

/// Refuses a command whose keys this node does not serve.
///
/// # Errors
/// `MOVED` with the node that serves the keys; `CROSSSLOT`; `CLUSTERDOWN` if no node is known; `Fail::Moving` while the owner is
/// undecided; `Fail::Throttled`.
pub(crate) fn check(control: &mut Control<'_>, command: &Command, args: Args<'_>) -> Done {
    let session = &mut *control.session;
    let slot = match (common_slot(command, args)?, &mut session.queue) {
        (None, Some(queue)) if command.is_exec() => queue.slot,
        (None, _) => None,

        (Some(slot), Some(queue)) => match *queue.slot.get_or_insert(slot) == slot {
            true => Some(slot),
            false => return Err(Fail::CROSS_SLOT),
        },
        (Some(slot), None) => Some(slot),
    };
    let node = &control.shared.node;
    let throttle = node.topology().throttle();
    if !std::mem::take(&mut session.has_turn) && throttle.is_on() && command.needs == Right::Writer {
        // A script that names no key may write to any slot.
        let is_covered = slot.map_or(matches!(command.run, Run::Script), |slot| throttle.covers(slot));
        if is_covered && !throttle.try_pass(args.bytes()) {
            return Err(Fail::Throttled(args.bytes()));
        }
    }
    let Some(slot) = slot else {
        // FLUSHALL and SCAN use keys without naming one.
        let is_refused = node.topology().is_fenced() && (command.reads_keys() || command.writes());
        return if is_refused { Err(Fail::Moving) } else { Ok(()) };
    };
    let Some(placement) = session.known_placement() else { return Ok(()) };
    match node.topology().owner(placement, slot) {
        Owner::Undecided => match node.topology().refuse_detached(NOT_IN_COPY) {
            // Not CLUSTERDOWN, which clients retry.
            Err(error) => Err(Fail::Text(format!("ERR {}", error.detail()).into())),
            Ok(()) => Err(Fail::Moving),
        },
        Owner::Other(_, set) => Err(moved(slot, node.topology().way_to(&set.nodes).as_ref())),
        Owner::Own if node.log().role() == Role::Primary || node.topology().is_detached() => Ok(()),
        Owner::Own if session.reads_replica && (command.reads_keys() || command.is_exec()) => Ok(()),
        // Each member gets the messages of the others.
        Owner::Own if command.has(Flag::PubSub) => Ok(()),
        Owner::Own => Err(moved_to_primary(slot, control.shared)),
    }
}

/// The slot of all keys of a request, if it has any.
fn common_slot(command: &Command, args: Args<'_>) -> Result<Option<u16>, Fail> {
    // Most commands have one key, and need no list.
    if matches!(command.keys, KeySpec::Range(1, 1, 1)) {
        return Ok(args.get(1).map(slot_of));
    }
    let mut slots = command.keys.of(args).into_iter().map(slot_of);
    let first = slots.next();
    if slots.all(|slot| Some(slot) == first) { Ok(first) } else { Err(Fail::CROSS_SLOT) }
}

/// Refuses a command that needs the primary. Only `MOVED` makes a client of Redis Cluster look for it.
pub(crate) fn to_primary(shared: &Shared, command: &Command, args: Args<'_>) -> Fail {
    redirect(shared, command, args).unwrap_or(Fail::READ_ONLY)
}

/// `MOVED` to the primary, if the command has a key and this member speaks Redis Cluster.
pub(crate) fn redirect(shared: &Shared, command: &Command, args: Args<'_>) -> Option<Fail> {
    let is_cluster = shared.settings.redis_cluster
        && shared.node.log().is_member()
        && !shared.node.topology().is_detached();
    command.keys.of(args).first().filter(|_| is_cluster).map(|key| moved_to_primary(slot_of(key), shared))
}

fn moved_to_primary(slot: u16, shared: &Shared) -> Fail {
    moved(
        slot,
        shared.node.log().upstream().map(|up| Advertised { http: up.primary, resp: up.resp }).as_ref(),
    )
}

fn moved(slot: u16, to: Option<&Advertised>) -> Fail {
    match to.and_then(|node| node.resp.as_ref()) {
        // Clients split at the last colon, and would take the brackets of an IPv6 address for a part of a name.
        Some(address) => Fail::Text(format!("MOVED {slot} {}:{}", address.host(), address.port()).into()),
        None => Fail::text("CLUSTERDOWN no node with a Redis port is known for this key, try again"),
    }
}
