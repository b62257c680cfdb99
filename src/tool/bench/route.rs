//! Spreads a load over the primaries of a cluster. Each connection keeps to one of them, and sends only keys of its slots.

use emberkeep_client::internal::{SLOTS, Shards, slot_of};

use super::{
    Failure,
    key::key,
    target::{Protocol, Target},
};

/// A server, and the keys that it gets.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) target: Target,
    /// Whether the server has each slot. `None`: it has all keys.
    serves: Option<Vec<bool>>,
}

impl Route {
    /// The servers that have some of the first `keys` keys. Over HTTP any node takes any key.
    pub(super) fn all(target: &Target, keys: u64) -> Result<Vec<Route>, Failure> {
        let shards = match target.protocol {
            Protocol::Http => None,
            Protocol::Resp => {
                let reply = target.connect().map_err(Failure::Unreachable)?.command(&["CLUSTER", "SLOTS"]);
                reply.ok().and_then(|reply| Shards::parse(&reply, &target.authority.parse().ok()?))
            }
        };
        let mut routes = Vec::new();
        if let Some(shards) = shards.filter(|shards| shards.nodes().len() > 1) {
            routes.extend(shards.nodes().iter().map(|node| Route {
                target: Target { authority: node.authority(), ..*target },
                serves: Some((0..SLOTS).map(|slot| shards.owner(slot) == Some(node)).collect()),
            }));
        }
        routes.retain(|route| (0..keys).any(|number| route.has(number)));
        Ok(if routes.is_empty() { vec![Route { target: target.clone(), serves: None }] } else { routes })
    }

    pub(super) fn has(&self, number: u64) -> bool {
        self.serves.as_ref().is_none_or(|serves| serves[usize::from(slot_of(&key(number)))])
    }

    pub(super) fn has_all(&self) -> bool {
        self.serves.is_none()
    }

    /// The route of the connection with this number.
    pub(super) fn of(routes: &[Route], connection: u64) -> &Route {
        &routes[connection as usize % routes.len()]
    }
}
