//! Decides at startup whether this server is a *detached* copy, which neither calls other nodes nor answers them.
//!
//! | the directory | the server |
//! |---|---|
//! | was restored, or its files were copied | is detached, without a single connection |
//! | the same, but it names no other node | is an ordinary server |
//! | was copied, and is served at the address of its original | continues as that node |
//! | looks like the original, as a disk snapshot does | is detached if the original answers |
//! | was attached or recovered | begins an incarnation, or is detached and read-only if the original answers |
//!
//! The decision is stored before clients are served, and holds until `cluster attach`. A copy that is not detached distrusts its
//! cluster map at first (`cluster::copies`).

use std::{net::TcpListener, sync::Arc, time::Duration};

use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::{
    Fsync,
    internal::{Role, holds_data, ledger::Ledger, vfs::Vfs},
};
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::{
    cli::{peers::is_own, replica_set::RECOVERY_INTERRUPTED},
    cluster,
    error::{Error, Result},
    node::{
        Node, Opening, Topology,
        replication::{Advertised, show_id},
        role::{
            Decision,
            known::Known,
            origin::{Origin, REFUSED, SUPERSEDED, is_replaced},
            restored,
        },
    },
    replica_set::{self, driver::Start, healing::Healing},
    replication::peer::Peer,
    settings::Config,
    tool,
};

/// How long startup waits for a node that may be the original.
const ANSWER_DEADLINE: Duration = Duration::from_secs(2);

/// A node, and what starts it as a member of its replica set.
type Opened = (Node, Option<Start>);

/// A server that listens, and has not opened its data yet.
pub(super) struct Startup<'a> {
    pub settings: &'a Config,
    pub http: &'a TcpListener,
    pub resp: Option<&'a TcpListener>,
    pub key: Option<&'a PeerKey>,
    pub vfs: Arc<dyn Vfs>,
}

impl Startup<'_> {
    /// Opens the data, and detaches the node if it is a copy. `open` opens it in the given role; with `None` it finds the role,
    /// for which it calls other nodes.
    ///
    /// # Errors
    /// The errors of `open`; `Io` if a copy cannot be marked.
    pub(super) fn open(&self, open: impl Fn(Option<Opening>) -> Result<Opened>) -> Result<Opened> {
        if self.settings.engine.fsync == Fsync::Off {
            return open(None);
        }
        let (dir, peers) = (&self.settings.engine.data_dir, &self.settings.peers);
        self.apply_restored(&open)?;
        self.apply_forced(&open)?;
        let decision = Decision::load(&*self.vfs, dir)?;
        let found = Origin::find(&self.vfs, dir, self.socket().as_deref())?;
        let is_copy = found != Origin::Original;
        // Without the socket, a copy is attached only if an operator has done that.
        let stored = if is_copy { Origin::find(&self.vfs, dir, None)? } else { Origin::Original };
        // A member would ignore `--replica-of`.
        if stored == Origin::Attached && decision.member().is_some() && peers.replica_of.is_some() {
            let what = "this directory belongs to a member of a replica set, which cannot become a read replica: use an empty \
                        directory, or leave out --replica-of";
            return Err(Error::invalid(format!("{what}, dir={}", dir.display())));
        }
        let origin = self.origin(found, &decision)?;
        let follows =
            decision.is_follower() || Ledger::exists(&*self.vfs, dir).map_err(Error::from_engine)?;
        let founds_set = !follows
            && Healing::pending(&*self.vfs, dir, &decision)?.is_none()
            && !peers.members.is_empty()
            && holds_data(&*self.vfs, dir).map_err(Error::from_engine)?;
        if origin == Origin::Original && !founds_set {
            return self.unless_duplicate(open(None)?, &stored);
        }
        // Only the data says whether it belongs to a cluster. A follower stays read-only: a write would fork its log.
        let is_read_only =
            follows || founds_set || matches!(&origin, Origin::Detached(why) if has_other_writer(why));
        let (node, _) = open(Some(if is_read_only { Opening::Member(None) } else { Opening::Primary }))?;
        let has_peers =
            follows || decision.left.is_some() || !Known::load(&*self.vfs, dir).replicas.is_empty();
        let names_others = has_peers || node.topology().placement().is_some() || peers.join.is_some();
        let has_moved = || !follows && own_set(node.topology()).iter().any(|at| is_own(at, self.http));
        match &origin {
            Origin::Detached(why) if names_others || origin == Origin::by_operator() => {
                return self.detach(node, why);
            }
            Origin::Copied if names_others && !has_moved() => {
                return self.detach(node, "its directory was copied from that of another node");
            }
            _ => {}
        }
        if origin == Origin::Attached && !has_peers && node.topology().placement().is_none() {
            tracing::warn!(
                "this copy has no cluster map, and serves all keys: it cannot replace a set of a cluster"
            );
        }
        if !has_peers && !founds_set {
            return self.unless_duplicate((node, None), &stored);
        }
        if let Some(why) = self.find_original(&node)? {
            return self.detach(node, &why);
        }
        // The node may now call other nodes, and must do so before it opens its data.
        if stored != Origin::Copied {
            if is_copy { Origin::Attached } else { Origin::Original }.save(&*self.vfs, dir, None)?;
        }
        node.engine().close().map_err(Error::from_engine)?;
        drop(node);
        self.unless_duplicate(open(None)?, &stored)
    }

    /// Begins the incarnation of `cluster attach` or `cluster recover`. The directory of a follower has only moved.
    fn apply_forced(&self, open: &impl Fn(Option<Opening>) -> Result<Opened>) -> Result<()> {
        let dir = &self.settings.engine.data_dir;
        if Origin::find(&self.vfs, dir, None)? != Origin::Forced {
            return Ok(());
        }
        let decision = Decision::load(&*self.vfs, dir)?;
        // `cluster recover` was interrupted, and keeps its mark for the next attempt.
        if decision.membership.as_ref().is_some_and(|membership| membership.is_given_up) {
            return Err(Error::invalid(format!("{RECOVERY_INTERRUPTED}, dir={}", dir.display())));
        }
        let is_follower = decision.follows.is_some()
            || decision.membership.is_some()
            || self.settings.peers.replica_of.is_some()
            || Ledger::exists(&*self.vfs, dir).map_err(Error::from_engine)?;
        let origin =
            if is_follower { Origin::Attached } else { self.force(&open(Some(Opening::Primary))?.0)? };
        origin.save(&*self.vfs, dir, None)
    }

    /// Returns the new mark of the directory, and closes it.
    fn force(&self, node: &Node) -> Result<Origin> {
        let topology = node.topology();
        let is_alone = topology.placement().is_none() && topology.known().contacts().next().is_none();
        let origin = match tool::block_on(cluster::check_at_startup(node, self.key.cloned()))? {
            _ if is_alone => Origin::Attached,
            Ok(highest) => topology.force(highest).map(|_synced_by_close| Origin::Original)?,
            Err(refusal) => Origin::Detached(format!("{REFUSED} ({})", refusal.detail())),
        };
        node.engine().close().map(|()| origin).map_err(Error::from_engine)
    }

    /// Makes the directory of a restored cluster a set of the new cluster. That names no live node, so it needs no `attach`.
    fn apply_restored(&self, open: &impl Fn(Option<Opening>) -> Result<Opened>) -> Result<()> {
        let dir = &self.settings.engine.data_dir;
        let Some(placement) = restored::load(&*self.vfs, dir)? else { return Ok(()) };
        if self.settings.peers.replica_of.is_none() {
            tracing::info!("this directory becomes set {} of a restored cluster", placement.own);
            open(Some(Opening::Primary))?.0.topology().become_restored(placement)?;
            if Origin::find(&self.vfs, dir, None)? != Origin::by_operator() {
                Origin::Original.save(&*self.vfs, dir, None)?;
            }
        }
        restored::remove(&*self.vfs, dir)
    }

    /// Determines the origin as far as that is possible before the data is open.
    fn origin(&self, origin: Origin, decision: &Decision) -> Result<Origin> {
        // Without its data, nothing else would show that this directory belongs to a set.
        if !matches!(origin, Origin::Detached(_))
            && Healing::pending(&*self.vfs, &self.settings.engine.data_dir, decision)?.is_some()
        {
            return Ok(Origin::Original);
        }
        // This flag cannot have been copied with the directory: the operator seeds a new replica.
        if self.settings.peers.replica_of.is_some()
            && !decision.has_followed()
            && ![Origin::by_operator(), Origin::repaired()].contains(&origin)
        {
            return Ok(Origin::Original);
        }
        let may_follow = decision.is_follower() || self.settings.peers.replica_of.is_some();
        let origin = if may_follow && origin == Origin::Attached { Origin::Original } else { origin };
        Ok(match (origin, decision.member()) {
            (Origin::Original | Origin::Copied, Some((_, at))) if is_own(&at, self.http) => Origin::Original,
            (Origin::Original, Some((id, at))) if self.member_answers(id, &at)? => {
                Origin::Detached(still_answers(&at))
            }
            (origin, _) => origin,
        })
    }

    /// Puts the directory into service, unless other nodes serve its part of the cluster.
    fn unless_duplicate(&self, (node, seat): Opened, stored: &Origin) -> Result<Opened> {
        let is_copy = *stored != Origin::Original;
        if node.log().role() == Role::Primary
            && let Some(why) = self.find_original(&node)?
        {
            return self.detach(node, &why);
        }
        let mut origin = Origin::Original;
        if is_copy && node.topology().placement().is_some() {
            tracing::info!("this directory is a copy: it serves keys once the cluster has confirmed its map");
            node.topology().distrust_map();
            origin = Origin::Attached;
        }
        // A full disk must not prevent a restart.
        if let Err(error) = node.topology().remember_flag(self.settings.peers.replica_of.clone()) {
            tracing::warn!("after a promotion, this server may obey an outdated --replica-of: {error}");
        }
        if let Err(error) = origin.save(&*self.vfs, node.storage().data_dir(), self.socket().as_deref()) {
            tracing::warn!("a copy of this directory may not be recognised as one: {error}");
        }
        Ok((node, seat))
    }

    /// Detaches the node, also for later startups.
    ///
    /// # Errors
    /// `Io`.
    fn detach(&self, node: Node, why: &str) -> Result<Opened> {
        Origin::Detached(why.to_owned()).save(&*self.vfs, node.storage().data_dir(), None)?;
        if why == SUPERSEDED {
            node.topology().note_superseded();
        }
        if let Some(primary) = &self.settings.peers.replica_of {
            tracing::warn!("--replica-of {primary} has no effect while this server is detached");
        }
        // Clients of the cluster may still connect to it.
        if has_other_writer(why) && node.log().role() == Role::Primary {
            node.engine().demote().map_err(Error::from_engine)?;
        }
        // Not `--advertise`: it may have been copied too.
        let address = |listener: &TcpListener| {
            listener.local_addr().ok().map(|at| Address::new(at.ip().to_string(), at.port()))
        };
        let scheme = if self.settings.tls.is_some() { "https" } else { "http" };
        let http = address(self.http).and_then(|at| format!("{scheme}://{}", at.authority()).parse().ok());
        node.topology().detach(why, http.map(|http| Advertised { http, resp: self.resp.and_then(address) }));
        Ok((node, None))
    }

    /// Whether the member with this id runs at this address. This process accepts no link yet.
    fn member_answers(&self, id: u64, at: &Address) -> Result<bool> {
        let (peer, route) = (Peer::new(at.clone(), self.key.cloned()), replica_set::link::route_to(id));
        let linked = peer.upgrade(&route, replica_set::message::PROTOCOL);
        tool::block_on(async { matches!(timeout(ANSWER_DEADLINE, linked).await, Ok(Ok(_))) })
    }

    /// Looks for another node that the cluster map lists for this set, and that serves it in the same incarnation. Returns the reason to detach.
    fn find_original(&self, node: &Node) -> Result<Option<String>> {
        let others: Vec<_> =
            own_set(node.topology()).into_iter().filter(|at| !is_own(at, self.http)).collect();
        if others.is_empty() {
            return Ok(None);
        }
        let data_set = show_id(node.engine().data_set().map_err(Error::from_engine)?.id);
        let own = node.topology().authority().authority.own;
        let serves = async |at: Address| {
            let peer = Peer::new(at.clone(), self.key.cloned());
            let status = timeout(ANSWER_DEADLINE, peer.status()).await.ok()?.ok()?;
            let is_same = status.data_set == data_set && status.incarnation == own;
            (is_same && (status.is_primary() || !status.members.is_empty())).then(|| still_answers(&at))
        };
        Ok(tool::block_on(join_all(others.into_iter().map(serves)))?.into_iter().flatten().next())
    }

    /// Names the HTTP socket so that no two running servers have the same name. The host name is not enough: clones of a machine
    /// share it. `None` without the `/proc` of Linux.
    fn socket(&self) -> Option<String> {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let network = std::fs::read_link("/proc/self/ns/net").ok()?;
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Some(format!("{host} {} {} {}", boot.trim(), network.display(), self.http.local_addr().ok()?))
    }
}

/// The nodes that the cluster map lists for the set of this node.
fn own_set(topology: &Topology) -> Vec<Address> {
    let Some(placement) = topology.placement() else { return vec![] };
    placement.map.nodes(placement.own).iter().map(|listed| listed.http.clone()).collect()
}

/// Whether a copy is detached because other nodes take the writes that its clients would send to it.
fn has_other_writer(why: &str) -> bool {
    is_replaced(why) || why.starts_with(REFUSED)
}

fn still_answers(original: &Address) -> String {
    format!("its original was still running at {original}")
}
