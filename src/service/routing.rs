//! Decides which node answers a request: first the replica set that has its key, then the primary of that set if it needs one.
//!
//! Clients can send any request to any node. The node uses the cluster map in its own log, which may be slightly stale: a set
//! that no longer has the key knows the new one and forwards the request. While a slot moves, requests for it wait.

use std::{pin::pin, sync::atomic::Ordering, time::Duration};

use axum::http::HeaderMap;
use bytes::Bytes;
use emberkeep_client::internal::slot_of;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Service,
    call::{Call, Consistency, Context, Kind},
    forward::{Hop, SET_IS_SILENT},
    hot_copies::Source,
    local::Pending,
};
use crate::{
    error::{Code, Error, Result},
    name::header::ACCEPTS_STALE,
    node::{Role, replication::read_index::ReadLevel},
    placement::{Advertised, FIRST, Owner},
};

/// A member notices within this time that its primary is gone.
const UNNOTICED_MAX: Duration = Duration::from_secs(2);
/// Pause before the next attempt to connect to the primary.
const REFUSED_PAUSE: Duration = Duration::from_millis(25);

/// Which replica set of a cluster answers a request.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// The set that has this key of a database.
    Key(u16, Bytes),
    /// The set with this number.
    Set(u16),
    /// The set that keeps the map and the API keys.
    First,
    /// The set whose changes are watched. It must be named if there are several.
    Watched(Option<u16>),
    /// The set of this node.
    Any,
}

/// Where a request is answered.
pub(crate) enum Route {
    Forward(Hop),
    /// This node answers. `is_stale`: the request is a read that may miss an acknowledged write.
    Here {
        is_stale: bool,
    },
}

impl Service {
    /// Whether the request has a [`Target`]: it is about keys, and this node is in a cluster.
    pub(crate) fn is_sharded(&self, cx: Context) -> bool {
        matches!(cx.kind, Kind::Read | Kind::Write | Kind::Arrange)
            && self.node.topology().placement().is_some()
    }

    /// Whether this node is a replica that has to forward the request.
    pub(crate) fn needs_primary(&self, cx: Context) -> bool {
        let is_for_primary = match cx.kind {
            Kind::Write | Kind::Arrange => true,
            Kind::Read => !cx.allows_stale() || self.node.log().is_incomplete(),
            // A detached copy has no primary, and loads no file.
            Kind::Save => !self.node.topology().is_detached(),
            Kind::Report | Kind::Operate | Kind::Peer => false,
        };
        is_for_primary && self.node.log().role() == Role::Replica
    }

    /// Whether a request that is about to run is retried if it fails with `Moving`. A fenced set refuses with the same code, and
    /// its move cannot end.
    pub(crate) fn may_retry(&self) -> bool {
        self.node.topology().placement().is_some_and(|placement| placement.is_changing())
            && !self.node.topology().is_fenced()
    }

    /// Delays a write with a value of this length while the move of its slot cannot keep up. It is routed afterwards, because the
    /// slot may have left by then.
    ///
    /// # Errors
    /// `Overloaded`.
    pub(crate) async fn wait_for_turn(&self, key: &[u8], value_len: usize) -> Result<()> {
        let throttle = self.node.topology().throttle();
        if !throttle.is_on() || !throttle.covers(slot_of(key)) {
            return Ok(());
        }
        let passed = Box::pin(timeout(self.timeout, throttle.pass(key.len() + value_len))).await;
        let what =
            "the key is moving to another replica set, which cannot keep up, and nothing was done: try again";
        passed.map_err(|_| Error::new(Code::Overloaded, what))
    }

    /// Whether this member must catch up with its primary before it answers.
    pub(crate) fn must_catch_up(&self, cx: Context) -> bool {
        cx.kind == Kind::Read && cx.consistency.is_none() && self.node.log().must_catch_up()
    }

    /// Whether this is a read that, if it runs here at once, may miss an acknowledged write.
    pub(crate) fn may_be_stale(&self, cx: Context) -> bool {
        cx.kind == Kind::Read && cx.allows_stale() && self.node.log().may_be_stale()
    }

    /// As [`route`](Self::route), but a read without a level that stays here first catches up with the primary. If it cannot,
    /// its [`ReadLevel`] decides whether it goes to the primary or reads an old value.
    pub(crate) async fn route_current(
        &self,
        cx: Context,
        target: &Target,
        headers: &HeaderMap,
    ) -> Result<Route> {
        let (log, mut is_current) = (self.node.log(), None::<bool>);
        // Such a read is routed twice, because its key may move to another set while it waits.
        loop {
            if let Some(hop) = self.route(cx, target, headers).await? {
                return Ok(Route::Forward(hop));
            }
            if is_current == Some(true) {
                return Ok(Route::Here { is_stale: false });
            }
            if is_current.is_none() && !self.must_catch_up(cx) {
                return Ok(Route::Here { is_stale: self.may_be_stale(cx) });
            }
            let level = self.node.log().replication().read_index.level(headers.contains_key(ACCEPTS_STALE));
            is_current = match (level, is_current) {
                (ReadLevel::Latest, None) => Some(Box::pin(log.catch_up()).await),
                (ReadLevel::Latest, Some(_)) => match Box::pin(self.hop_if_behind(cx, headers)).await? {
                    Some(hop) => return Ok(Route::Forward(hop)),
                    None => None,
                },
                (ReadLevel::PreferLatest, None) => Some(Box::pin(log.try_catch_up()).await),
                (ReadLevel::PreferLatest | ReadLevel::One, _) => return Ok(Route::Here { is_stale: true }),
            };
        }
    }

    /// The hop for a read on a member that could not catch up; `None` if it has become the primary since.
    ///
    /// # Errors
    /// `Behind` if there is no primary.
    async fn hop_if_behind(&self, cx: Context, headers: &HeaderMap) -> Result<Option<Hop>> {
        let hop = match self.node.log().upstream() {
            Some(_) => {
                self.hop_to_primary(Context { consistency: Some(Consistency::Quorum), ..cx }, headers).await
            }
            None => Err(self.node.topology().no_primary()),
        };
        hop.map_err(|why| {
            let what = "this node may lack the newest writes, so try again, or accept an old value with the consistency level ONE";
            Error::new(Code::Behind, format!("{what}: {}", why.detail()))
        })
    }

    /// The node that must answer; `None`: this one. `headers` say who has forwarded the request.
    ///
    /// # Errors
    /// `Moving`, `ReadOnly`, `Behind`: no node can answer now. `InvalidArgument` for a set that does not exist.
    pub(crate) async fn route(
        &self,
        cx: Context,
        target: &Target,
        headers: &HeaderMap,
    ) -> Result<Option<Hop>> {
        let key = || if let Target::Key(_, key) = target { Some(key.clone()) } else { None };
        if self.is_sharded(cx) {
            self.node.log().refuse_if_removed()?;
            let found = timeout(cx.timeout, self.other_set(cx, target)).await;
            if let Some((nodes, hot)) = found.map_err(|_| cx.kind.timed_out(SET_IS_SILENT))?? {
                let hop = timeout(cx.timeout, self.hop_to_set(&nodes, headers)).await;
                let mut hop = hop.map_err(|_| Error::new(Code::Behind, SET_IS_SILENT))??;
                (hop.key, hop.hot) = (key(), hot);
                return Ok(Some(hop));
            }
        }
        if !self.needs_primary(cx) {
            return Ok(None);
        }
        let mut hop = Box::pin(self.hop_to_primary(cx, headers)).await?;
        hop.iter_mut().for_each(|hop| hop.key = key());
        Ok(hop)
    }

    /// A hop to one of these nodes of another set. Skips nodes that refuse a connection.
    async fn hop_to_set(&self, nodes: &[Advertised], headers: &HeaderMap) -> Result<Hop> {
        for _ in 1..nodes.len() {
            let hop = Hop::to_set(self.node.topology(), nodes, headers)?;
            if Box::pin(self.is_reachable(&hop, headers)).await {
                return Ok(hop);
            }
            self.node.topology().avoid(&hop.to);
        }
        Hop::to_set(self.node.topology(), nodes, headers)
    }

    /// Waits while the replica set elects a primary, perhaps this node, or has yet to notice that it needs one.
    async fn hop_to_primary(&self, cx: Context, headers: &HeaderMap) -> Result<Option<Hop>> {
        let (node, begun) = (&self.node, Instant::now());
        loop {
            node.log().refuse_if_removed().map_err(|_| node.topology().no_primary())?;
            node.log().wait_for_election().await;
            if !self.needs_primary(cx) {
                return Ok(None);
            }
            let hop = Hop::to_primary(node, headers)?;
            let is_final = !node.log().is_member() || begun.elapsed() > UNNOTICED_MAX;
            let is_usable = is_final
                || tokio::select! {
                    biased;
                    is_reachable = self.is_reachable(&hop, headers) => is_reachable,
                    () = node.log().until_replaced(&hop.to) => false,
                };
            if is_usable {
                return Ok(Some(hop));
            }
            sleep(REFUSED_PAUSE).await;
        }
    }

    /// Runs an operation where it belongs: `local` here, or `remote` on another node.
    pub(super) async fn execute<T, L: Future<Output = Result<Pending<T>>>, R: Future<Output = Result<T>>>(
        &self,
        (call, kind, target): (&Call, Kind, Target),
        local: impl Fn() -> L,
        remote: impl FnOnce(Hop) -> R,
    ) -> Result<T> {
        let cx = self.context(call, kind);
        loop {
            let may_retry = self.may_retry();
            match self.route_current(cx, &target, &call.headers).await? {
                Route::Here { is_stale } => call.was_stale.store(is_stale, Ordering::Relaxed),
                Route::Forward(hop) => {
                    // This timeout also covers the body of the reply.
                    let reply = timeout(cx.timeout, Box::pin(remote(hop))).await;
                    return reply.map_err(|_| kind.timed_out("another node does not answer"))?;
                }
            }
            match self.run_local(cx, call.admission.as_ref(), pin!(local())).await {
                Err(error) if may_retry && error.code() == Code::Moving => {}
                done => return done,
            }
        }
    }

    /// The nodes of the set that is the target, in the order in which to try them, and the source of a copy;
    /// `None` if it is this one.
    async fn other_set(
        &self,
        cx: Context,
        target: &Target,
    ) -> Result<Option<(Vec<Advertised>, Option<Source>)>> {
        let node = &self.node;
        let placement = match target {
            Target::Key(_, key) => node.topology().wait_for_owner(slot_of(key)).await?,
            Target::Watched(_) => node.topology().refuse_fenced().map(|()| node.topology().placement())?,
            _ => node.topology().placement(),
        };
        let Some(placement) = placement else { return Ok(None) };
        let (own, sets) = (placement.own, &placement.map.sets);
        let number = match target {
            Target::Key(_, key) => match placement.owner(slot_of(key)) {
                Owner::Other(number, _) => number,
                Owner::Own | Owner::Undecided => own,
            },
            Target::Set(number) | Target::Watched(Some(number)) => *number,
            // A detached copy knows no set but its own.
            Target::First if !node.topology().is_detached() => FIRST,
            Target::Watched(None) if sets.len() > 1 => {
                return Err(Error::invalid(format!(
                    "each of the {} replica sets of this cluster reports its own changes: watch each one with &set=NUMBER",
                    sets.len()
                )));
            }
            Target::First | Target::Watched(None) | Target::Any => own,
        };
        if number == own {
            return Ok(None);
        }
        if !sets.contains_key(&number) {
            let known: Vec<String> = sets.keys().map(u16::to_string).collect();
            return Err(Error::invalid(format!(
                "there is no replica set {number}, known=[{}]",
                known.join(" ")
            )));
        }
        let (mut nodes, mut hot) = (placement.map.nodes(number).to_vec(), None);
        // A remote node writes through the member that it reads from, which replies when it has the write.
        let is_remote = node.log().replication().read_index.is_remote();
        if is_remote && cx.kind == Kind::Write {
            node.topology().put_nearest_first(number, &mut nodes);
        }
        if let (Target::Key(database, key), Kind::Read) = (target, cx.kind) {
            let (hot_keys, now) = (&node.traffic().hot_keys, node.storage().monotonic());
            hot_keys.add(*database, key, now);
            // Any node of the set can answer. Reads of a hot key are spread over the nearest ones.
            let near =
                if cx.allows_stale() { node.topology().put_nearest_first(number, &mut nodes) } else { 0 };
            let is_hot = near > 0 && hot_keys.is_hot(*database, key, now);
            hot = (is_hot && cx.consistency == Some(Consistency::One)).then(|| Source {
                key: key.clone(),
                set: number,
                epoch: placement.map.epoch,
            });
            // A follower may lack this node's last write, unless it asks its primary first.
            if is_hot && !is_remote && (hot.is_none() || node.log().replication().read_index.is_on()) {
                nodes[..near].rotate_left(self.next_node.fetch_add(1, Ordering::Relaxed) % near);
            }
        }
        Ok(Some((nodes, hot)))
    }

    pub(super) fn context(&self, call: &Call, kind: Kind) -> Context {
        Context { kind, consistency: call.consistency, min_seq: call.min_seq, timeout: self.timeout }
    }
}
