//! The role of this node, and how it changes.
//!
//! The file `ROLE` in the data directory stores the operator's decision. So a replica that is
//! started without a flag does not become a second primary, and a promoted node does not follow its old primary again.
//!
//! Two primaries are worse than none. So both nodes write the file before they change their role: first the old primary, before
//! it stops taking writes, and then the replica, before it begins its term. After a crash in between, the next start completes
//! the change.

pub(crate) mod known;
pub(crate) mod origin;
mod promotion;
pub(crate) mod restored;

use std::{collections::BTreeMap, io::Write as _, net::ToSocketAddrs, path::Path};

use emberkeep_client::internal::Address;
use emberkeep_storage::AckBarrier;
use emberkeep_storage::internal::{
    Position, ROLE_FILE, Role,
    vfs::{OpenMode, Vfs, read_exact_at},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::known::Known;
pub(crate) use self::promotion::Promotion;
pub(crate) use self::promotion::member_answers;
use super::Topology;
use crate::{
    authority::Incarnation,
    error::{Code, Error, Result},
    export::NewFile,
    node::replication::{Order, show_id},
};

/// Why two nodes do not form a replica set.
pub(crate) const TWO_ARE_NO_SET: &str = "a replica set needs at least three nodes: with two, the failure of one would stop the other; start the \
                                  second one with --replica-of the first";

/// Maximum length of the file. A longer one is invalid.
const FILE_LEN_MAX: u64 = 32 << 10;

/// The operator's decision about the role of a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The primary that this directory is a replica of.
    pub follows: Option<Address>,
    /// The former primary, if this directory was promoted.
    pub left: Option<Address>,
    /// The incarnation in which this directory has become a primary. After a forced command, its log may not have it yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<Incarnation>,
    /// The run in which this node was the primary, if it has stopped for the node that it follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub yielded: Option<String>,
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

impl Decision {
    /// Reads the file; the default if there is none.
    ///
    /// # Errors
    /// `Io`, or `Unsupported` if the file is not one of ours.
    pub fn load(vfs: &dyn Vfs, data_dir: &Path) -> Result<Decision> {
        load(vfs, data_dir).map(Option::unwrap_or_default)
    }

    /// Replaces the file atomically. On `Ok` it survives a power failure.
    ///
    /// # Errors
    /// `Io`.
    pub fn save(&self, vfs: &dyn Vfs, data_dir: &Path) -> Result<()> {
        self.save_with(&Known::load(vfs, data_dir), vfs, data_dir)
    }

    /// As [`save`](Self::save), and replaces the rest of the file too.
    pub(crate) fn save_with(&self, known: &Known, vfs: &dyn Vfs, data_dir: &Path) -> Result<()> {
        save(self, known, vfs, data_dir)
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

/// Reads a part of the file, if there is one.
fn load<T: DeserializeOwned>(vfs: &dyn Vfs, data_dir: &Path) -> Result<Option<T>> {
    let path = data_dir.join(ROLE_FILE);
    let read = || {
        let file = vfs.open(&path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()?.min(FILE_LEN_MAX) as usize];
        read_exact_at(&*file, 0, &mut bytes).map(|()| bytes)
    };
    match read() {
        // The engine reports errors of the directory itself.
        Err(e) if matches!(e.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(e) => Err(Error::new(Code::Io, format!("cannot read file={}: {e}", path.display()))),
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|e| {
            let what = "this file stores whether the directory is a replica, and it cannot be read; restore it from a backup, and do not delete it: the node would forget that it is a replica, or a member of a replica set";
            Error::new(Code::Unsupported, format!("{what}, file={}: {e}", path.display()))
        }),
    }
}

fn save(decision: &Decision, known: &Known, vfs: &dyn Vfs, data_dir: &Path) -> Result<()> {
    #[derive(Serialize)]
    struct Both<'a> {
        #[serde(flatten)]
        decision: &'a Decision,
        #[serde(flatten)]
        known: &'a Known,
    }
    let save = || {
        let text = serde_json::to_string(&Both { decision, known })? + "\n";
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
        let before = self.decision()?;
        let yielded = match &before.follows {
            Some(followed) => before.yielded.filter(|_| is_same(followed, &primary)),
            // A primary was restarted as a replica.
            None => self.last_run().filter(|_| !self.known().replicas.is_empty()),
        };
        self.decide(Decision { follows: Some(primary.clone()), yielded, ..Decision::default() })?;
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

    /// Replaces the decision in the file `ROLE`.
    pub(crate) fn decide(&self, decision: Decision) -> Result<()> {
        let _turn = self.deciding.lock();
        save(&decision, &self.known(), &*self.storage.vfs, self.storage.data_dir())?;
        self.expect_incarnation(decision.incarnation);
        Ok(())
    }

    /// Begins an incarnation on this primary, for `cluster attach` or `cluster recover`. Other nodes know of `highest`.
    ///
    /// # Errors
    /// `Io`; the errors of a write.
    pub(crate) fn force(&self, highest: Incarnation) -> Result<AckBarrier> {
        let listed = self.placement().map(|own| own.map.nodes(own.own).to_vec()).unwrap_or_default();
        listed.iter().try_for_each(|old| self.remember_replica(&old.http))?;
        self.decide(Decision { incarnation: Some(self.next_incarnation(highest)), ..self.decision()? })?;
        self.resume_incarnation()
    }

    /// In a cluster, this node serves no key until its log has the incarnation of a forced command.
    fn expect_incarnation(&self, forced: Option<Incarnation>) {
        *self.forced.lock() = forced.unwrap_or_default();
        self.reread_placement();
    }

    /// The id of the run that has written the last frame, as peers show it.
    fn last_run(&self) -> Option<String> {
        self.storage.engine.runs().last().map(|(id, _)| show_id(*id))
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

    /// Keeps this single primary in its role, until the caller has made it the founder of a replica set.
    ///
    /// # Errors
    /// `InvalidArgument` if it is no such node, or is busy; `Moving` if it is fenced; `NoMember` for a detached copy.
    pub(crate) fn turn_to_found(&self) -> Result<tokio::sync::MutexGuard<'_, ()>> {
        self.refuse_fixed_role()?;
        self.refuse_fenced()?;
        // A move may raise the term, which the founder must keep.
        let is_moving =
            self.placement().is_some_and(|placement| placement.is_changing() || placement.is_awaited());
        let is_ready = self.log.role() == Role::Primary && !is_moving && !self.lacks_incarnation();
        let busy = || {
            Error::invalid(
                "only a primary founds a replica set, and not while its role or its slots change: retry",
            )
        };
        self.promotion.try_lock().ok().filter(|_| is_ready).ok_or_else(busy)
    }

    fn lacks_incarnation(&self) -> bool {
        self.incarnation_due() > self.authority().authority.own
    }

    /// Call this after starting as a primary.
    pub(in crate::node) fn continue_to_lead(&self) -> Result<()> {
        self.expect_incarnation(self.decision()?.incarnation);
        // The exchange of news repeats this.
        self.resume_incarnation().map(|barrier| self.log.request(barrier)).ok();
        Ok(())
    }

    /// Stops taking writes and follows `successor`, which continues the incarnation.
    pub(crate) fn hand_over(&self, successor: Address) -> Result<Position> {
        self.refuse_fixed_role()?;
        // Otherwise two replicas could both find this node to be the primary, and both would be promoted.
        let _only_one = self.handing_over.lock();
        // Otherwise two nodes that follow each other would each hand over to the other.
        let _turn =
            self.promotion.try_lock().map_err(|_| Error::invalid("this node is being promoted too"))?;
        if self.lacks_incarnation() {
            return Err(Error::invalid("the log of this node lacks the latest incarnation of its set"));
        }
        let yielded = self.last_run();
        if self.log.role() == Role::Replica {
            // Only the last writer can repeat its handover. It may know its successor by a host name.
            let stored = self.decision()?;
            if stored.yielded != yielded
                || !stored.follows.is_some_and(|followed| is_same(&followed, &successor))
            {
                return Err(Error::invalid("this node is a replica, so it cannot hand over"));
            }
            return self.storage.engine.position().wait().map_err(Error::from_engine);
        }
        tracing::warn!("this node takes no more writes, its successor is {successor}");
        self.decide(Decision { follows: Some(successor.clone()), yielded, ..Decision::default() })?;
        let position = self.storage.engine.demote();
        if self.log.role() == Role::Replica {
            // Also after an error: this node takes no more writes, so it has to follow its successor.
            self.begin_to_follow(successor);
        }
        position.map_err(Error::from_engine)
    }

    /// Follows the node that has replaced this former primary.
    pub(super) fn follow_successor(&self, successor: Address) -> Result<()> {
        self.begin_to_follow(successor.clone());
        self.decide(Decision { follows: Some(successor), ..Decision::default() })
    }

    fn begin_to_follow(&self, successor: Address) {
        self.log.replication.applied(self.storage.engine.stats().appended);
        self.log.replication.order(Order::Follow(successor));
    }
}

#[cfg(test)]
mod tests {
    use emberkeep_storage::internal::sim::disk::SimDisk;

    use super::*;
    use crate::node::{Node, replication::HandOver};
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
    fn a_startup_completes_a_forced_promotion_that_a_crash_has_interrupted() {
        let disk = SimDisk::new();
        let node = Node::simulated_on(&disk);
        let forced = node.topology().next_incarnation(Incarnation::default());
        node.topology().decide(Decision { incarnation: Some(forced), ..Decision::default() }).unwrap();
        drop(node);
        assert_eq!(Node::simulated_on(&disk).topology().authority().authority.own, forced);
    }

    /// Two replicas that follow each other would otherwise make a second writer without a forced command.
    #[test]
    fn a_replica_repeats_only_its_own_handover() {
        let ([a, b], node): ([Address; 2], _) =
            (["a:1", "b:2"].map(|at| at.parse().unwrap()), Node::simulated());
        let position = node.topology().hand_over(a.clone()).unwrap();
        assert_eq!(node.topology().hand_over(a).unwrap(), position);
        assert!(node.topology().hand_over(b.clone()).is_err());
        node.topology().follow(b.clone()).unwrap();
        assert!(node.topology().hand_over(b).is_err());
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
                node.log().replication().released(HandOver::Done);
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
            node.log().replication().released(HandOver::Done);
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
