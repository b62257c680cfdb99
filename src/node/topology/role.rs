//! The role of this node, and how it changes.
//!
//! The file `ROLE` in the data directory stores the operator's decision, and the replicas of this node. So a replica that is
//! started without a flag does not become a second primary, and a promoted node does not follow its old primary again.
//!
//! Two primaries are worse than none. So both nodes write the file before they change their role: first the old primary, before
//! it stops taking writes, and then the replica, before it begins its term. After a crash in between, the next start completes
//! the change.

pub(crate) mod origin;
mod promotion;
pub(crate) mod restored;
pub(crate) mod sources;

use std::{
    collections::BTreeMap, io::Write as _, net::ToSocketAddrs, path::Path, sync::atomic::Ordering,
    time::Duration,
};

use emberkeep_client::internal::Address;
use emberkeep_storage::internal::{
    Position, ROLE_FILE, Role,
    vfs::{OpenMode, Vfs, read_exact_at},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::sources::StoredSources;
use super::Topology;
use crate::{
    error::{Code, Error, Result},
    export::NewFile,
    node::replication::{Link, Order, Upstream, show_id},
};

/// Why two nodes do not form a replica set.
pub(crate) const TWO_ARE_NO_SET: &str = "a replica set needs at least three nodes: with two, the failure of one would stop the other; start the \
                                  second one with --replica-of the first";

/// The maximum number of replicas that a primary asks after a restart.
const REPLICAS_MAX: usize = 16;
/// Maximum length of the file. A longer one is invalid.
const FILE_LEN_MAX: u64 = 16 << 10;

/// The operator's decision about the role of a data directory, and the replicas to ask after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The primary that this directory is a replica of.
    pub follows: Option<Address>,
    /// The former primary, if this directory was promoted.
    pub left: Option<Address>,
    /// The old primary knows of the promotion, and takes no more writes. Or the map of the cluster tells it.
    #[serde(default)]
    pub left_knows: bool,
    /// The nodes that have followed this one or its chain, the latest last. One of them may be promoted while this node is down.
    /// Without stored sources, a read replica that is not part of a plain pair also lists one further node with its data.
    #[serde(default)]
    pub replicas: Vec<Address>,
    /// Set if this directory is a member of a replica set, or will become one.
    #[serde(default)]
    pub membership: Option<Membership>,
}

/// The place of a data directory in a replica set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// A random number, created with the directory. An emptied directory is a new member.
    pub id: u64,
    /// The set as it was formed. `None`: its members have not met yet.
    pub set: Option<Formed>,
    /// An operator has given up that set, and this directory is being made independent of it.
    #[serde(default)]
    pub is_given_up: bool,
    /// The directory has had a ledger, with votes and the latest writes. Without its ledger, this member must not start.
    #[serde(default)]
    pub has_ledger: bool,
}

/// The members that have formed a replica set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Formed {
    /// All members, by their numbers.
    pub members: BTreeMap<u64, Member>,
    /// The member that begins the set, with its own data.
    pub founder: u64,
}

/// The description of a member that the others in its replica set know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The name that the operator gave.
    pub name: String,
    /// Address of the HTTP port, which also takes the messages of the other members.
    pub http: String,
    /// Address of the Redis port, if it has one.
    pub resp: Option<String>,
    /// Added to a vote term to get the term of an LSN.
    pub base: u64,
}

/// The result of a promotion.
#[derive(Clone, Debug)]
pub struct Promotion {
    /// The last frame of the old primary that this node has.
    pub position: Position,
    /// The old primary has handed over: nothing is lost.
    pub is_handed_over: bool,
    /// Without a handover: how long ago this node was last up to date. `None`: not since the start.
    pub behind: Option<Duration>,
}

impl Decision {
    /// Reads the file; the default if there is none.
    ///
    /// # Errors
    /// `Io`, or `Unsupported` if the file is not one of ours.
    pub fn load(vfs: &dyn Vfs, data_dir: &Path) -> Result<Decision> {
        load(vfs, data_dir)
    }

    /// Replaces the file atomically. On `Ok` it survives a power failure.
    ///
    /// # Errors
    /// `Io`.
    pub fn save(&self, vfs: &dyn Vfs, data_dir: &Path) -> Result<()> {
        save(self, &StoredSources::load(vfs, data_dir), vfs, data_dir)
    }

    /// The id and the address of this node in its replica set, once that is formed.
    pub(crate) fn member(&self) -> Option<(u64, Address)> {
        let Membership { id, set, .. } = self.membership.as_ref()?;
        Some((*id, set.as_ref()?.members.get(id)?.http.parse().ok()?))
    }

    /// Whether the directory is that of a replica or of a member.
    pub(crate) fn is_follower(&self) -> bool {
        self.follows.is_some() || self.member().is_some()
    }

    /// Whether the directory is or was that of a replica, or is that of a member.
    pub(crate) fn has_followed(&self) -> bool {
        self.is_follower() || self.left.is_some()
    }

    /// The old primary of this promoted node, unless it knows of the promotion.
    pub(crate) fn uninformed_primary(&self) -> Option<&Address> {
        self.left.as_ref().filter(|_| !self.left_knows)
    }

    /// The replicas that may have replaced this node. The [`uninformed_primary`](Self::uninformed_primary) cannot have.
    pub(crate) fn possible_successors(&self) -> Vec<Address> {
        let left = self.uninformed_primary();
        self.replicas.iter().filter(|at| !left.is_some_and(|left| is_same(at, left))).cloned().collect()
    }

    /// The primary to follow. `flag` is the address in `--replica-of`.
    pub fn primary(&self, flag: Option<&Address>) -> Option<Address> {
        match (flag, &self.left) {
            (Some(flag), Some(left)) if flag == left => {
                tracing::warn!(
                    "this node was promoted, so it does not follow its old primary: remove --replica-of {flag}"
                );
                None
            }
            (Some(flag), _) => Some(flag.clone()),
            (None, _) => self.follows.clone(),
        }
    }
}

/// Reads a part of the file; the default if there is none.
fn load<T: Default + DeserializeOwned>(vfs: &dyn Vfs, data_dir: &Path) -> Result<T> {
    let path = data_dir.join(ROLE_FILE);
    let read = || {
        let file = vfs.open(&path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()?.min(FILE_LEN_MAX) as usize];
        read_exact_at(&*file, 0, &mut bytes).map(|()| bytes)
    };
    match read() {
        // The engine reports errors of the directory itself.
        Err(e) if matches!(e.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory) => {
            Ok(T::default())
        }
        Err(e) => Err(Error::new(Code::Io, format!("cannot read file={}: {e}", path.display()))),
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| {
            let what = "this file stores whether the directory is a replica, and it cannot be read; restore it from a backup, and do not delete it: the node would forget that it is a replica, or a member of a replica set";
            Error::new(Code::Unsupported, format!("{what}, file={}: {e}", path.display()))
        }),
    }
}

fn save(decision: &Decision, sources: &StoredSources, vfs: &dyn Vfs, data_dir: &Path) -> Result<()> {
    #[derive(Serialize)]
    struct Both<'a> {
        #[serde(flatten)]
        decision: &'a Decision,
        #[serde(flatten)]
        sources: &'a StoredSources,
    }
    let save = || {
        let text = serde_json::to_string(&Both { decision, sources })? + "\n";
        if text.len() as u64 > FILE_LEN_MAX {
            return Err(std::io::Error::other(format!("its addresses exceed {FILE_LEN_MAX} bytes")));
        }
        let mut file = NewFile::create(vfs, data_dir, ROLE_FILE, "ROLE.tmp")?;
        file.write_all(text.as_bytes())?;
        file.publish()
    };
    let failed =
        |e| Error::new(Code::Io, format!("cannot write file={}: {e}", data_dir.join(ROLE_FILE).display()));
    save().map(drop).map_err(failed)
}

/// Whether two addresses are the same, also if one has a host name and the other an IP address.
pub(crate) fn is_same(a: &Address, b: &Address) -> bool {
    let resolved = |address: &Address| {
        (address.host(), address.port()).to_socket_addrs().into_iter().flatten().collect::<Vec<_>>()
    };
    a == b
        || a.port() == b.port() && {
            let a = resolved(a);
            resolved(b).iter().any(|b| a.contains(b))
        }
}

/// An operator's decision that this node replaces others, until the cluster accepts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The decision may be later than any map.
    Firm,
    /// The node was promoted to replace this one, and has no other mark of that. The promotion may be long ago, because release
    /// 0.2.0 did not record an acceptance.
    Against(Address),
}

impl Topology {
    /// Stores the primary in the file `ROLE`, and follows it from now on.
    pub(crate) fn follow(&self, primary: Address) -> Result<()> {
        let _turn =
            self.promotion.try_lock().map_err(|_| Error::invalid("this node is changing its role: retry"))?;
        self.follow_in_turn(primary)
    }

    /// The caller holds the lock `promotion`.
    fn follow_in_turn(&self, primary: Address) -> Result<()> {
        self.refuse_fixed_role()?;
        self.refuse_before_restart()?;
        if self.log.role() == Role::Primary {
            let what = "this node is a primary: to make it a replica, restart it with --replica-of";
            return Err(Error::invalid(format!("{what} {primary}")));
        }
        self.keep_followed_as_source(&primary)?;
        self.decide(Decision { follows: Some(primary.clone()), ..Decision::default() })?;
        self.log.replication.order(Order::Follow(primary));
        Ok(())
    }

    /// As [`follow`](Self::follow), unless this node is being promoted.
    pub(crate) fn follow_another(&self, primary: Address) -> Result<()> {
        match self.promotion.try_lock() {
            Ok(_turn) => self.follow_in_turn(primary),
            Err(_) => Ok(()),
        }
    }

    /// # Errors
    /// `InvalidArgument` for a member of a replica set; `NoMember` for a detached copy.
    fn refuse_fixed_role(&self) -> Result<()> {
        self.refuse_detached("its role cannot change")?;
        match self.log.is_member() {
            true => Err(Error::invalid("this node is in a replica set, and its members elect the primary")),
            false => Ok(()),
        }
    }

    /// # Errors
    /// `InvalidArgument` if a restart would undo a change of the role.
    fn refuse_before_restart(&self) -> Result<()> {
        match self.is_restart_requested() {
            true => Err(Error::invalid(
                "this node is about to restart in another role: wait for the restart, and check its role in /health",
            )),
            false => Ok(()),
        }
    }

    /// Reads the file `ROLE`.
    ///
    /// # Errors
    /// As [`Decision::load`].
    pub(crate) fn decision(&self) -> Result<Decision> {
        Decision::load(&*self.storage.vfs, self.storage.data_dir())
    }

    pub(super) fn decide(&self, decision: Decision) -> Result<()> {
        let _turn = self.deciding.lock();
        let replicas = self.remembered_replicas()?;
        Decision { replicas, ..decision }.save(&*self.storage.vfs, self.storage.data_dir())
    }

    /// Records that a node follows this one. The replica is asked after a restart, because it may have been promoted meanwhile.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn remember_replica(&self, replica: &Address) -> Result<()> {
        let _turn = self.deciding.lock();
        let mut decision = self.decision()?;
        // In a replica set the members elect the primary.
        if self.log.is_member() || decision.replicas.last() == Some(replica) {
            return Ok(());
        }
        decision.replicas.retain(|known| known != replica);
        if decision.replicas.len() >= REPLICAS_MAX {
            let connected: Vec<_> = self.log.replicas().into_iter().map(|replica| replica.at.http).collect();
            let gone = decision.replicas.iter().position(|known| !connected.contains(known));
            decision.replicas.remove(gone.unwrap_or(0));
        }
        decision.replicas.push(replica.clone());
        self.has_added_replica.store(true, Ordering::Relaxed);
        decision.save(&*self.storage.vfs, self.storage.data_dir())
    }

    /// Whether [`remember_replica`](Self::remember_replica) has added one since the startup.
    pub(crate) fn has_added_replica(&self) -> bool {
        self.has_added_replica.load(Ordering::Relaxed)
    }

    /// As [`remember_replica`](Self::remember_replica), for a later node of a chain. That displaces no other replica.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn remember_indirect_replica(&self, replica: &Address) -> Result<()> {
        let known = self.remembered_replicas()?;
        if known.len() >= REPLICAS_MAX || known.contains(replica) {
            return Ok(());
        }
        self.remember_replica(replica)
    }

    /// Stores the current addresses of the members that the file names.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn remember_addresses(&self, current: &BTreeMap<u64, Member>) -> Result<()> {
        let _turn = self.deciding.lock();
        let before = self.decision()?;
        let mut decision = before.clone();
        let set = decision.membership.as_mut().and_then(|membership| membership.set.as_mut());
        for (id, member) in set.into_iter().flat_map(|set| &mut set.members) {
            if let Some(Member { http, resp, .. }) = current.get(id).cloned() {
                (member.http, member.resp) = (http, resp);
            }
        }
        if decision == before { Ok(()) } else { decision.save(&*self.storage.vfs, self.storage.data_dir()) }
    }

    /// Whether an operator has promoted this node since its data were copied or restored. Reads a file.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn was_promoted(&self) -> Result<bool> {
        Ok(self.decision()?.left.is_some())
    }

    /// Records that a server at the address of the old primary rejects this node. `/health` warns for a while.
    pub(crate) fn note_rejection(&self, why: &str) {
        self.log.replication.rejection.note(self.storage.monotonic(), why);
    }

    /// Records that another server takes writes for the same data. `/health` warns for a while.
    pub(crate) fn note_rival(&self, why: &str) {
        self.log.replication.rival.note(self.storage.monotonic(), why);
    }

    /// Call this after starting as a primary: the old primary may not know of the promotion yet, and may still take writes.
    pub(in crate::node) fn continue_to_lead(&self) -> Result<()> {
        let left = self.decision()?.uninformed_primary().cloned();
        if let Some(claim) =
            self.has_inherited_map().then_some(Claim::Firm).or(left.clone().map(Claim::Against))
        {
            self.begin_takeover(claim);
        }
        self.log.replication.order(Order::Lead(left));
        Ok(())
    }

    /// Records that the old primary takes no more writes. The old primary is then not informed again after a restart: another
    /// node may have its address by then.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn old_primary_knows(&self) -> Result<()> {
        let _turn = self.deciding.lock();
        let decision = self.decision()?;
        // Otherwise this node has handed over its role meanwhile.
        if decision.left.is_some() {
            Decision { left_knows: true, ..decision }.save(&*self.storage.vfs, self.storage.data_dir())?;
        }
        Ok(())
    }

    /// Stops taking writes and follows `successor`.
    pub(crate) fn hand_over(&self, successor: Address) -> Result<Position> {
        self.refuse_fixed_role()?;
        // Otherwise two replicas could both find this node to be the primary, and both would be promoted.
        let _only_one = self.handing_over.lock();
        // Otherwise two nodes that follow each other would each hand over to the other.
        let _turn =
            self.promotion.try_lock().map_err(|_| Error::invalid("this node is being promoted too"))?;
        if self.log.role() == Role::Replica {
            let followed = self.log.upstream().map(|upstream| upstream.primary);
            // If the two follow each other, this node may know its successor by a host name.
            if !followed.is_some_and(|followed| is_same(&followed, &successor)) {
                return Err(Error::invalid("this node is a replica of another node, so it cannot hand over"));
            }
            // Neither of the two takes writes, so this position is final.
            return self.storage.engine.position().wait().map_err(Error::from_engine);
        }
        tracing::warn!("this node takes no more writes, its successor is {successor}");
        self.decide(Decision { follows: Some(successor.clone()), ..Decision::default() })?;
        let position = self.storage.engine.demote();
        if self.log.role() == Role::Replica {
            // Also after an error: this node takes no more writes, so it has to follow its successor.
            self.log.replication.applied(self.storage.engine.stats().appended);
            self.log.replication.order(Order::Follow(successor));
        }
        position.map_err(Error::from_engine)
    }

    /// Another node was promoted in `term` of this data set.
    pub(crate) fn succeeded_by(&self, successor: Address, data_set: &str, term: u64) -> Result<()> {
        let own = self.storage.engine.data_set().map_err(Error::from_engine)?;
        if show_id(own.id) != data_set {
            return Err(Error::invalid(
                "this node has other data than the one that calls itself its successor",
            ));
        }
        if self.log.is_member() {
            // A fenced member takes no writes, and gives its own reason.
            if !self.is_refused() {
                self.note_rival(&format!(
                    "the read replica {successor} was promoted, stop it or this replica set"
                ));
            }
            let what = "the replica set of this data still runs, and follows no promoted replica: stop the set or the replica";
            return Err(Error::new(Code::Fork, what));
        }
        if self.log.role() == Role::Replica {
            return match self.log.upstream() {
                Some(Upstream { primary, follows: None, link: Link::Following, .. })
                    if !is_same(&primary, &successor) =>
                {
                    Err(Error::new(
                        Code::Fork,
                        format!("this node follows {primary}, which takes writes too"),
                    ))
                }
                _ => Ok(()),
            };
        }
        if self.is_in_service() {
            self.note_rival(&format!("the read replica {successor} was promoted, stop one of the two"));
            let what = "this node still serves its cluster, which does not replace it: stop one of the two";
            return Err(Error::new(Code::Fork, what));
        }
        let own = self.storage.engine.stats().appended.term();
        if term <= own {
            let what = "this node was promoted too, so it does not follow the one that calls itself its successor: stop one \
                        of them, and start it again with --replica-of the other one";
            self.note_rival(&format!("{successor} was promoted too, stop one of the two"));
            return Err(Error::new(Code::Fork, format!("{what}, term={own} successor_term={term}")));
        }
        self.hand_over(successor).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use emberkeep_storage::internal::sim::disk::SimDisk;

    use super::*;
    use crate::node::{
        Node,
        replication::{HandOver, TakeOverAnswer},
    };
    use std::sync::Arc;

    #[test]
    fn a_replica_stays_one_and_a_promoted_one_ignores_only_the_primary_that_it_has_left() {
        let [a, b]: [Address; 2] = ["a:1", "b:1"].map(|text| text.parse().unwrap());
        let replica = Decision { follows: Some(a.clone()), ..Decision::default() };
        assert_eq!(replica.primary(None), Some(a.clone()));
        assert_eq!(replica.primary(Some(&b)), Some(b.clone()));
        let promoted = Decision { left: Some(a.clone()), ..Decision::default() };
        assert_eq!(promoted.primary(None), None);
        assert_eq!(promoted.primary(Some(&a)), None);
        assert_eq!(promoted.primary(Some(&b)), Some(b));
        assert_eq!(Decision::default().primary(Some(&a)), Some(a));
    }

    #[test]
    fn the_old_primary_is_notified_after_each_restart_until_it_confirms() {
        let disk = SimDisk::new();
        let order_after_start = || Node::simulated_on(&disk).log().replication().orders().borrow().clone();
        assert_eq!(order_after_start(), Order::Lead(None));
        let left: Address = "a:1".parse().unwrap();
        let node = Node::simulated_on(&disk);
        node.topology().decide(Decision { left: Some(left.clone()), ..Decision::default() }).unwrap();
        drop(node);
        assert_eq!(order_after_start(), Order::Lead(Some(left)));
        Node::simulated_on(&disk).topology().old_primary_knows().unwrap();
        assert_eq!(order_after_start(), Order::Lead(None));

        // A node that has handed over meanwhile stays a replica.
        let node = Node::simulated_on(&disk);
        let replica = Decision { follows: Some("b:1".parse().unwrap()), ..Decision::default() };
        node.topology().decide(replica.clone()).unwrap();
        node.topology().old_primary_knows().unwrap();
        assert_eq!(Decision::load(&disk, node.storage().data_dir()).unwrap(), replica);
    }

    /// The role was written after the promotion: without it, a restart made a replica of the only primary.
    #[tokio::test]
    async fn a_node_becomes_a_primary_only_after_its_role_is_stored() {
        let disk = SimDisk::new();
        let node = Arc::new(Node::simulated_on(&disk));
        node.topology().hand_over("a:1".parse().unwrap()).unwrap();
        let promote = || async {
            let answer = async {
                let is_asked = |order: &Order| matches!(order, Order::TakeOver(_));
                node.log().replication().orders().wait_for(is_asked).await.unwrap();
                node.log().replication().released(TakeOverAnswer::Primary(HandOver::NoAnswer));
            };
            tokio::join!(node.promote(false), answer).0
        };
        disk.set_read_only(true);
        assert_eq!(promote().await.unwrap_err().code(), Code::Io);
        assert_eq!(node.log().role(), Role::Replica);
        assert_eq!(node.log().upstream().unwrap().primary, "a:1".parse().unwrap(), "it still follows");
        disk.set_read_only(false);
        node.committing(promote()).await.unwrap();
        assert_eq!(Decision::load(&disk, node.storage().data_dir()).unwrap().primary(None), None);
    }

    /// Regression: the node answered OK, and its role then did not match the file.
    #[tokio::test]
    async fn a_replica_keeps_its_primary_while_it_is_promoted() {
        let node = Arc::new(Node::simulated_on(&SimDisk::new()));
        node.topology().hand_over("a:1".parse().unwrap()).unwrap();
        let follow = async {
            let is_asked = |order: &Order| matches!(order, Order::TakeOver(_));
            node.log().replication().orders().wait_for(is_asked).await.unwrap();
            assert!(
                node.topology()
                    .follow("b:1".parse().unwrap())
                    .unwrap_err()
                    .detail()
                    .contains("changing its role")
            );
            node.log().replication().released(TakeOverAnswer::Primary(HandOver::NoAnswer));
        };
        tokio::join!(node.committing(node.promote(false)), follow).0.unwrap();
        assert_eq!(node.topology().decision().unwrap().primary(None), None);
    }

    #[tokio::test]
    async fn a_replica_that_is_about_to_restart_keeps_its_role_and_its_primary() {
        let node = Arc::new(Node::simulated_on(&SimDisk::new()));
        node.topology().hand_over("a:1".parse().unwrap()).unwrap();
        node.topology().request_restart();
        for refusal in [
            node.topology().follow("b:1".parse().unwrap()).unwrap_err(),
            node.promote(false).await.unwrap_err(),
        ] {
            assert!(refusal.detail().contains("about to restart"), "{refusal}");
        }
    }

    #[test]
    fn a_decision_is_read_back_and_a_damaged_file_is_named() {
        let disk = SimDisk::new();
        let vfs: Arc<dyn Vfs> = Arc::new(disk.clone());
        let dir = Path::new("/data");
        vfs.create_dir(dir).unwrap();
        assert_eq!(Decision::load(&*vfs, dir).unwrap(), Decision::default());
        let decision = Decision { follows: Some("[::1]:7".parse().unwrap()), ..Decision::default() };
        decision.save(&*vfs, dir).unwrap();
        assert_eq!(Decision::load(&*vfs, dir).unwrap(), decision);
        disk.write_file(dir.join(ROLE_FILE), b"{");
        assert!(Decision::load(&*vfs, dir).unwrap_err().detail().contains("/data/ROLE"));
    }
}
