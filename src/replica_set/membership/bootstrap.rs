//! Forming a replica set of nodes that were started with `--peers`.
//!
//! Before it opens its data, each node asks all others for a [`Hello`]. A set is formed only when every listed node answers, all
//! see the same nodes and have the same limits, no two names are equal, and at most one node has data. Until then all nodes wait,
//! without a timeout, and report the reason. Then all choose the same *founder*: the node with data, else the one with the
//! smallest name. The founder alone forms the set, and the others copy its data set.
//!
//! A node is identified by a random number in its data directory, not by its address. So a node recognises itself in the list,
//! and a node with an emptied disk is a new one.
//!
//! If the others are in a set already, this node joins it if that set lists its number. Otherwise it waits, and never forms a
//! second set. While it waits it is a spare: any set of the cluster may replace a dead member with it.

use std::collections::{BTreeMap, BTreeSet};

use emberkeep_client::internal::{Address, PeerKey};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::identity::is_memory_only;
use crate::{
    error::{Error, Result},
    node::{
        Greeting,
        role::{Formed, Member, TWO_ARE_NO_SET},
    },
    placement::zone_policy::VOTERS_MIN,
    replica_set::timing::{BOOTSTRAP_PAUSE, HELLO_DEADLINE},
    replication::{
        limits::Limits,
        peer::{NoReply, Peer},
    },
};

const MIXED: &str = "either all nodes of a replica set have --memory-only, or none";

/// What a node reports about itself to nodes that form a set with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// Random, chosen when the data directory is created.
    pub id: u64,
    /// Given by the operator, else its host and port.
    pub name: String,
    /// Its Redis port: `host:port`, or `:port` at the same host.
    pub resp: Option<String>,
    /// An engine has opened its directory before, other than in an unfinished first startup of this set. It may have no entries.
    pub has_data: bool,
    /// The data set and the end of the log of a former read replica. It joins only a set with that data, and founds none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied: Option<(String, String)>,
    /// Each member may become the primary, so all need the same. The memory may differ slightly.
    #[serde(default)]
    pub limits: Limits,
    /// The other nodes that answer it, and their addresses.
    pub sees: BTreeMap<u64, Address>,
    /// The set that it is in.
    pub set: Option<Formed>,
}

impl Hello {
    /// Whether the set lists this node. An earlier release may list one without a disk, which must not count for its quorum.
    fn belongs_to(&self, set: &Formed) -> bool {
        set.members.contains_key(&self.id)
            && is_memory_only(self.id) == is_memory_only(set.founder)
            && (self.copied.is_none() || set.founder != self.id)
    }

    /// This node as a member that the others reach at `http`.
    pub(super) fn member_at(&self, http: &Address) -> Member {
        let resp = self.resp.as_ref().and_then(|resp| Address::named(resp, http.host()).ok());
        Member {
            name: self.name.clone(),
            http: http.to_string(),
            resp: resp.map(|resp| resp.authority()),
            base: 0,
        }
    }

    /// Why this node and the one at this address cannot be in the same set.
    pub(crate) fn refusal(&self, other: &Hello, address: &Address) -> Option<String> {
        if is_memory_only(self.id) != is_memory_only(other.id) {
            return Some(format!("{MIXED}, there={address}"));
        }
        let difference = self.limits.mismatch(other.limits)?;
        Some(format!("all nodes of a replica set need the same limits: {difference}, there={address}"))
    }
}

/// What is missing.
type Missing = String;

/// Asks the nodes at `peers` until this node is in a set. `http` is its own address, as in `Names::http`. `greeting` answers
/// other nodes meanwhile. `waiting` is called with each new reason for the wait.
///
/// # Errors
/// `InvalidArgument` for fewer than three nodes.
pub(crate) async fn form(
    own: Hello,
    http: &str,
    peers: &[Address],
    key: Option<&PeerKey>,
    greeting: &Greeting,
    waiting: impl Fn(&str),
) -> Result<Formed> {
    let ask = async |address: &Address| {
        let peer = Peer::new(address.clone(), key.cloned());
        let hello = timeout(HELLO_DEADLINE, peer.hello::<Hello>(http)).await;
        hello.unwrap_or_else(|_| Err(NoReply::Lost("timed out".to_owned())))
    };
    let mut told = String::new();
    let mut own = own;
    loop {
        let hellos = join_all(peers.iter().map(&ask))
            .await
            .into_iter()
            .map(|hello| hello.map_err(|why| why.to_string()));
        let answers: Vec<_> = peers.iter().cloned().zip(hellos).collect();
        own.sees = answers
            .iter()
            .filter_map(|(address, hello)| Some((hello.as_ref().ok()?.id, address.clone())))
            .filter(|(id, _)| *id != own.id)
            .collect();
        greeting.set(&own);
        // A set that adds this node asks for its hello first. It may be a set that is not listed in `peers`.
        for caller in greeting.asked_by() {
            let set = ask(&caller).await.ok().and_then(|hello| hello.set);
            if let Some(set) = set.filter(|set| own.belongs_to(set)) {
                return Ok(set);
            }
        }
        match judge(&own, &answers)? {
            Ok(formed) => return Ok(formed),
            Err(missing) if missing != told => {
                waiting(&missing);
                told = missing;
            }
            Err(_) => {}
        }
        sleep(BOOTSTRAP_PAUSE).await;
    }
}

/// Waits until a set lists this healed node. It never forms a set, and is no spare for another one.
pub(crate) async fn rejoin(
    own: &Hello,
    http: &str,
    members: &[Address],
    key: Option<&PeerKey>,
    greeting: &Greeting,
) -> Formed {
    loop {
        let ask = async |address: Address| {
            let hello: Hello = timeout(HELLO_DEADLINE, Peer::new(address, key.cloned()).greet(http, true))
                .await
                .ok()?
                .ok()?;
            hello.set.filter(|set| own.belongs_to(set))
        };
        let sets = join_all(members.iter().cloned().chain(greeting.asked_by()).map(ask)).await;
        match sets.into_iter().flatten().next() {
            Some(set) => return set,
            None => sleep(BOOTSTRAP_PAUSE).await,
        }
    }
}

/// The set of this node according to these answers, or the reason to wait.
fn judge(own: &Hello, answers: &[(Address, Result<Hello, String>)]) -> Result<Result<Formed, Missing>> {
    let others: BTreeMap<u64, (&Address, &Hello)> = answers
        .iter()
        .filter_map(|(address, hello)| Some((address, hello.as_ref().ok()?)))
        .filter(|(_, hello)| hello.id != own.id)
        .map(|(address, hello)| (hello.id, (address, hello)))
        .collect();
    let sets = || others.values().filter_map(|(address, hello)| Some((address, hello.set.as_ref()?)));
    let knows_this_node = |(_, set): &(_, &Formed)| own.belongs_to(set);
    if let Some((address, set)) = sets().find(knows_this_node).or_else(|| sets().next()) {
        return Ok(match own.belongs_to(set) {
            true => Ok(set.clone()),
            false if is_memory_only(own.id) != is_memory_only(set.founder) => {
                Err(format!("{MIXED}, there={address}"))
            }
            false if is_memory_only(own.id) => Err(format!(
                "{address} is in a replica set that does not know this node: its primary adds a restarted node in seconds, and \
                 another one with `cluster add`; if most nodes have restarted, `export` the data of the rest, then restart \
                 them too: the set begins empty"
            )),
            false => Err(format!(
                "{address} is in a replica set that does not know this node, so it waits to \
                 replace a dead one; to add it at once, run: cluster add URL-OF-THIS-NODE"
            )),
        });
    }
    let why = |(address, hello): &(Address, Result<Hello, String>)| {
        hello.as_ref().err().map(|why| format!("no answer from {address} ({why})"))
    };
    let silent: Vec<String> = answers.iter().filter_map(why).collect();
    if !silent.is_empty() {
        return Ok(Err(silent.join(", ")));
    }
    if others.len() + 1 < VOTERS_MIN {
        let is_own = |(_, hello): &&(Address, Result<Hello, String>)| {
            hello.as_ref().is_ok_and(|hello| hello.id == own.id)
        };
        if answers.iter().filter(is_own).count() > 1 {
            let what = "several addresses in --peers lead to the same node, or two nodes use the same directory: give each a --node-id \
                        of its own";
            return Err(Error::invalid(what));
        }
        return Err(Error::invalid(format!("{TWO_ARE_NO_SET}, nodes={}", others.len() + 1)));
    }
    let all: BTreeSet<u64> = others.keys().copied().chain([own.id]).collect();
    let sees_all =
        |hello: &Hello| hello.sees.keys().copied().chain([hello.id]).collect::<BTreeSet<_>>() == all;
    if let Some((address, _)) = others.values().find(|(_, hello)| !sees_all(hello)) {
        return Ok(Err(format!(
            "{address} does not see the same nodes yet: all need the same nodes in --peers"
        )));
    }
    let hellos = || others.values().map(|(_, hello)| *hello).chain([own]);
    let names: BTreeSet<&str> = hellos().map(|hello| hello.name.as_str()).collect();
    if names.len() < all.len() {
        return Ok(Err("two nodes have the same name: give each a --node-id of its own".to_owned()));
    }
    if let Some(differs) = others.values().find_map(|(address, hello)| own.refusal(hello, address)) {
        return Ok(Err(differs));
    }
    if hellos().any(|hello| hello.copied.is_some()) {
        return Ok(Err(
            "a read replica founds no set: name its primary in --peers, and run `cluster add` there"
                .to_owned(),
        ));
    }
    if hellos().filter(|hello| hello.has_data).count() > 1 {
        let what = "more than one node was in use before, and only one can keep its data: empty the data directories of the others";
        return Ok(Err(what.to_owned()));
    }
    let founder = hellos().min_by_key(|hello| (!hello.has_data, &hello.name)).expect("it has this node").id;
    // Where the others reach this node.
    let own_address = others.values().find_map(|(_, hello)| hello.sees.get(&own.id)).expect("they see it");
    let members = others.values().copied().chain([(own_address, own)]);
    let members = members.map(|(address, hello)| (hello.id, hello.member_at(address))).collect();
    Ok(Ok(Formed { members, founder }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(id: u64) -> Address {
        Address::new("localhost", 8000 + id as u16)
    }

    /// A node that sees these.
    fn hello(id: u64, sees: &[u64]) -> Hello {
        let sees = sees.iter().filter(|other| **other != id).map(|other| (*other, address(*other))).collect();
        Hello { id, name: format!("node{id}"), sees, ..Hello::default() }
    }

    fn answers(hellos: &[Hello]) -> Vec<(Address, Result<Hello, String>)> {
        hellos.iter().map(|hello| (address(hello.id), Ok(hello.clone()))).collect()
    }

    const ALL: [u64; 3] = [1, 2, 3];

    #[test]
    fn all_choose_the_same_founder_whether_they_list_themselves_or_not() {
        let hellos = ALL.map(|id| hello(id, &ALL));
        for own in &hellos {
            let formed = judge(own, &answers(&hellos)).unwrap().unwrap();
            assert_eq!(formed.founder, 1);
            assert_eq!(formed.members.keys().copied().collect::<Vec<_>>(), ALL);
            assert_eq!(formed.members[&2].http, address(2).to_string());
            let others: Vec<Hello> = hellos.iter().filter(|hello| hello.id != own.id).cloned().collect();
            assert_eq!(judge(own, &answers(&others)).unwrap().unwrap(), formed);
        }
    }

    #[test]
    fn the_one_with_data_is_the_founder_and_two_with_data_wait() {
        let mut hellos = ALL.map(|id| hello(id, &ALL));
        hellos[2].has_data = true;
        assert_eq!(judge(&hellos[0], &answers(&hellos)).unwrap().unwrap().founder, 3);
        hellos[0].has_data = true;
        assert!(
            judge(&hellos[0], &answers(&hellos))
                .unwrap()
                .unwrap_err()
                .contains("more than one node was in use")
        );
    }

    #[test]
    fn whoever_is_missing_or_sees_others_is_named() {
        let hellos = ALL.map(|id| hello(id, &ALL));
        let mut slow = answers(&hellos);
        slow[2].1 = Err("refused".to_owned());
        assert!(
            judge(&hellos[0], &slow).unwrap().unwrap_err().contains("no answer from http://localhost:8003")
        );
        let mut differs = hellos.clone();
        differs[1] = hello(2, &[1, 2, 3, 4]);
        assert!(
            judge(&hellos[0], &answers(&differs))
                .unwrap()
                .unwrap_err()
                .contains("8002 does not see the same")
        );
        let mut same_name = hellos.clone();
        same_name[1].name = "node1".to_owned();
        assert!(judge(&hellos[0], &answers(&same_name)).unwrap().unwrap_err().contains("--node-id"));
        assert!(judge(&hellos[0], &answers(&hellos[..2])).is_err(), "two nodes are no set");
    }

    /// Two new disks and one old: the old one is in the set, and the new ones must not form another.
    #[test]
    fn a_set_that_exists_is_joined_only_by_those_that_it_knows() {
        let mut hellos = ALL.map(|id| hello(id, &ALL));
        let formed = judge(&hellos[0], &answers(&hellos)).unwrap().unwrap();
        hellos[2].set = Some(formed.clone());
        assert_eq!(judge(&hellos[0], &answers(&hellos)).unwrap().unwrap(), formed);
        let new = hello(9, &ALL);
        assert!(judge(&new, &answers(&hellos)).unwrap().unwrap_err().contains("does not know this node"));
    }
}
