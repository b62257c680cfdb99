//! Which primary has which slot, according to `CLUSTER SLOTS` of Emberkeep, Redis or Valkey.

use super::resp::Value;
use crate::{address::Address, slot::SLOTS};

/// The errors after which a command may be sent again, to the node that has its slot then.
const REDIRECTS: [&str; 5] = ["MOVED ", "ASK ", "TRYAGAIN ", "CLUSTERDOWN ", "READONLY "];

/// The Redis ports of the primaries, by slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shards {
    nodes: Vec<Address>,
    /// For each slot, the index of its primary in `nodes`.
    owners: Vec<Option<usize>>,
}

impl Shards {
    /// One server with all slots.
    pub fn of_one(node: Address) -> Shards {
        Shards { nodes: vec![node], owners: vec![Some(0); SLOTS.into()] }
    }

    /// Reads the reply of the node `asked`. `None` if it is malformed.
    pub fn parse(reply: &Value, asked: &Address) -> Option<Shards> {
        let Value::Array(ranges) = reply else { return None };
        let mut shards = Shards { nodes: Vec::new(), owners: vec![None; SLOTS.into()] };
        for range in ranges {
            let Value::Array(range) = range else { return None };
            let [Value::Int(first), Value::Int(last), Value::Array(primary), ..] = &range[..] else {
                return None;
            };
            let [host, Value::Int(port), ..] = &primary[..] else { return None };
            let host = match host {
                Value::Bulk(host) => std::str::from_utf8(host).ok()?,
                _ => "",
            };
            // The node may not know its own host.
            let host = if ["", "?", "0.0.0.0", "::"].contains(&host) { asked.host() } else { host };
            let node = Address::new(host, u16::try_from(*port).ok()?).encrypted(asked.is_encrypted());
            let at = shards.nodes.iter().position(|known| *known == node).unwrap_or_else(|| {
                shards.nodes.push(node);
                shards.nodes.len() - 1
            });
            shards
                .owners
                .get_mut(usize::try_from(*first).ok()?..=usize::try_from(*last).ok()?)?
                .fill(Some(at));
        }
        Some(shards)
    }

    /// The primaries.
    pub fn nodes(&self) -> &[Address] {
        &self.nodes
    }

    /// The primary of a slot, if it has one.
    pub fn owner(&self, slot: u16) -> Option<&Address> {
        Some(&self.nodes[(*self.owners.get(usize::from(slot))?)?])
    }

    /// Whether an error says that the command did not run, because another node has its slot, or will have it.
    pub fn is_redirect(error: &str) -> bool {
        REDIRECTS.iter().any(|word| error.starts_with(word))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_map_to_their_primaries_and_a_missing_host_defaults_to_the_queried_node() {
        let range = |first, last, host: &str, port| {
            let node = Value::Array(vec![Value::Bulk(host.into()), Value::Int(port)]);
            Value::Array(vec![Value::Int(first), Value::Int(last), node])
        };
        let parse = |ranges| Shards::parse(&Value::Array(ranges), &Address::new("seed", 1));
        let shards =
            parse(vec![range(0, 9, "", 1), range(20, 29, "b", 2), range(30, 39, "seed", 1)]).unwrap();
        assert_eq!(shards.nodes(), [Address::new("seed", 1), Address::new("b", 2)]);
        assert_eq!([9, 10, 20].map(|slot| shards.owner(slot).map(Address::port)), [Some(1), None, Some(2)]);
        for wrong in [
            range(0, 16_384, "a", 1),
            range(-1, 0, "a", 1),
            range(5, 2, "a", 1),
            range(0, 0, "a", 70_000),
            Value::Nil,
        ] {
            assert_eq!(parse(vec![wrong]), None);
        }
    }
}
