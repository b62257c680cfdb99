//! Applies each election to the engine.
//!
//! ```text
//! this member is elected   it applies all committed groups, then its engine begins a term and accepts writes
//! another member leads     the engine follows, and writes are forwarded to the leader
//! no majority answers      the engine accepts no writes, and reads are as old as the last contact
//! it cannot commit         it hands over, if a majority without it can
//! ```

use std::{sync::Arc, time::Duration};

use emberkeep_storage::ErrorKind;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

use super::{
    handlers::PeerHandlers,
    raft::{Data as _, Role, Roles},
    timing::{CANNOT_LEAD_PAUSE, LEADER_PAUSE, LEASE, SLOW_HANDOVER_PAUSE, TIME_RETRY_PAUSE, tick},
};
use crate::node::run_blocking;

pub(super) async fn follow(handlers: Arc<PeerHandlers>) {
    let mut roles = handlers.consensus.roles();
    loop {
        let role = roles.now();
        match &role {
            Role::Leader { term } => {
                lead(&handlers, *term, role.clone(), &mut roles).await;
                resign(&handlers).await;
            }
            Role::Follower { leader } => {
                resign(&handlers).await;
                if let Some((id, leader)) = leader {
                    tracing::info!("this member follows {}", handlers.links.address(*id, leader));
                }
                tokio::select! {
                    _ = roles.after(&role) => {}
                    () = handlers.consensus.follow_time(leader.as_ref()) => {}
                }
            }
            Role::Stopped { .. } if handlers.node.storage().stats().halted.is_some() => return,
            Role::Stopped { cause } => {
                // The server stops, and reports the cause. Without a failed write it is a bug.
                let bug = || panic!("this member of the replica set has stopped: {cause}");
                return match handlers.consensus.ledger_failure() {
                    Some(failure) => handlers.node.engine().halt(failure),
                    None => handlers.node.run_thread(bug),
                };
            }
        }
    }
}

/// Hands over when this member leads and others would do better. A separate task, because other tasks may hang on the disk.
pub(super) async fn give_way(handlers: Arc<PeerHandlers>) {
    let (roles, mut gave_way) = (handlers.consensus.roles(), None::<(u64, Instant)>);
    loop {
        tick().await;
        let Role::Leader { term } = roles.now() else { continue };
        // The usual case, which needs no view of the set.
        if handlers.data.leads().is_some()
            && handlers.data.waiting().is_none()
            && handlers.node.monitor().stuck_thread().is_none()
            && handlers.node.storage().stats().halted.is_none()
            && handlers.disk().problem(handlers.consensus.timing()).is_none()
        {
            continue;
        }
        let facts = handlers.facts();
        let Some(handicap) = facts.handicap() else { continue };
        if gave_way.is_some_and(|(before, at)| {
            before == term || handicap.is_slow_only && at.elapsed() < SLOW_HANDOVER_PAUSE
        }) {
            continue;
        }
        gave_way = Some((term, Instant::now()));
        let successor = &facts.members[&handicap.successor].name;
        tracing::warn!("this primary hands over to {successor}, because {}, term={term}", handicap.why);
        if let Err(error) = handlers.hand_over_to(handicap.successor).await {
            tracing::warn!("{successor} has not taken over, so the members elect a primary: {error}");
        }
    }
}

/// Leads until another member does, or no majority answers. Returns early if it cannot begin.
async fn lead(handlers: &PeerHandlers, term: u64, role: Role, roles: &mut Roles) {
    let PeerHandlers { consensus, data, .. } = handlers;
    // When an entry of this term is committed, everything that was committed before is applied.
    let is_settled = tokio::select! {
        settled = consensus.commit_barrier() => settled.is_ok(),
        _ = roles.after(&role) => false,
    };
    if !is_settled || roles.now() != role || handlers.links.is_fenced() {
        return sleep(LEADER_PAUSE).await;
    }
    let node = handlers.node.clone();
    if node.topology().is_replaced() {
        if let Err(error) = run_blocking(move || node.topology().stop_if_replaced()).await {
            tracing::warn!("this member was replaced, and is not detached yet: {error}");
        }
        return sleep(CANNOT_LEAD_PAUSE).await;
    }
    consensus.agree_on_time().await;
    if !data.time().is_agreed {
        tracing::warn!(
            "this member does not become the primary until a quorum has reported the time, term={term}"
        );
        return drop(timeout(TIME_RETRY_PAUSE, roles.after(&role)).await);
    }
    let (leads, base) = (data.clone(), consensus.base());
    let mut leading = spawn_blocking(move || leads.lead(term, base));
    let begun = tokio::select! {
        begun = &mut leading => begun,
        () = is_over(handlers, &role, roles) => {
            data.leave();
            leading.await
        }
    };
    match begun {
        Ok(Ok(())) => tracing::info!("this member is the primary now, term={term}"),
        Ok(Err(error)) => {
            tracing::warn!("this member does not become the primary, term={term}: {error}");
            // This member's engine cannot lead, perhaps for a long time. Another member can.
            if error.kind() != ErrorKind::Unconfirmed {
                sleep(CANNOT_LEAD_PAUSE).await;
                let facts = handlers.facts();
                if let Some(successor) = facts.successors().first().filter(|id| facts.problem(**id).is_none())
                    && let Err(error) = consensus.hand_over(*successor).await
                {
                    tracing::warn!("this member cannot hand over either: {error}");
                }
            }
            return sleep(LEADER_PAUSE).await;
        }
        Err(panic) => tracing::error!("this member does not become the primary: {panic}"),
    }
    // Before the first lease, so that no client is served by the old map.
    if let Err(error) = handlers.node.topology().finish_recovery(consensus.id()) {
        tracing::warn!("this member cannot finish its recovery yet: {error}");
        resign(handlers).await;
        return sleep(CANNOT_LEAD_PAUSE).await;
    }
    handlers.news.notify_one();
    tokio::select! {
        () = is_over(handlers, &role, roles) => {}
        () = renew_lease(handlers, term) => {}
    }
    // Resigns at once: this member must not answer reads any more, and its index may hold lost writes.
    resign(handlers).await;
    if roles.now() == role && is_alone(handlers) {
        tracing::warn!(
            "most members do not answer this primary, or have full disks: it takes no writes meanwhile, term={term}"
        );
        while roles.now() == role && is_alone(handlers) {
            tick().await;
        }
    }
}

/// Passes the lease of openraft on to the node. Returns if a hand-over has ended the run and no other member took over: this
/// member must then begin to lead again.
async fn renew_lease(handlers: &PeerHandlers, term: u64) {
    let (node, mut renewed, mut led_at) = (&handlers.node, None, Instant::now());
    let (mut suspends, mut roles) = (Suspends::new(node.storage().monotonic()), handlers.consensus.roles());
    while led_at.elapsed() < handlers.consensus.timing().patience() {
        // The clock of the node also runs while the machine is suspended. Read first, so that a pause shortens the lease.
        let now = node.storage().monotonic();
        let awake = suspends.awake_for(now);
        let lease = handlers.consensus.lease(term).filter(|lease| renewed.replace(*lease) != Some(*lease));
        let lease = lease.filter(|lease| awake.is_none_or(|awake| lease.age() < awake));
        if let Some(lease) = lease {
            node.log().replication().leader_lease().renew((now + LEASE).saturating_sub(lease.age()));
        }
        if handlers.data.leads().is_some() {
            led_at = Instant::now();
        }
        match lease {
            // The lease outlasts the next heartbeat by far.
            Some(lease) if lease.age() < LEADER_PAUSE => tick().await,
            Some(_) => sleep(LEADER_PAUSE).await,
            None => tokio::select! {
                () = roles.news() => {}
                () = tick() => {}
            },
        }
    }
}

/// Notices a suspend of the machine. The clock of openraft stops meanwhile, so its lease from before would look fresh.
struct Suspends {
    /// The clock of the node, and that of openraft.
    last: (Duration, Instant),
    woke_at: Option<Instant>,
}

impl Suspends {
    fn new(now: Duration) -> Suspends {
        Suspends { last: (now, Instant::now()), woke_at: None }
    }

    /// The time since the last suspend, if there was one. `now`: the clock of the node, just read.
    fn awake_for(&mut self, now: Duration) -> Option<Duration> {
        let (before, at) = std::mem::replace(&mut self.last, (now, Instant::now()));
        if now.saturating_sub(before) > self.last.1 - at + LEADER_PAUSE {
            self.woke_at = Some(self.last.1);
        }
        self.woke_at.map(|at| at.elapsed())
    }
}

/// Waits until this member no longer leads, or has lost its majority.
async fn is_over(handlers: &PeerHandlers, role: &Role, roles: &mut Roles) {
    loop {
        tokio::select! {
            _ = roles.after(role) => return,
            () = tick() => if is_alone(handlers) { return },
        }
    }
}

/// Whether this leader has lost its majority. openraft continues to lead then, but the others may have elected another leader.
/// A majority with full disks counts as lost, or writes would wait for it without end.
fn is_alone(handlers: &PeerHandlers) -> bool {
    let consensus = &handlers.consensus;
    handlers.links.is_fenced()
        || handlers.node.topology().is_replaced()
        || handlers.quorum_lacks_room()
        || consensus.since_quorum().is_some_and(|silence| silence > consensus.timing().silence())
}

async fn resign(handlers: &PeerHandlers) {
    let data = handlers.data.clone();
    data.leave();
    handlers.news.notify_one();
    if let Ok(Err(error)) = spawn_blocking(move || data.resign()).await {
        tracing::error!("this member cannot follow: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_machine_suspend_is_detected_but_a_process_pause_is_not() {
        let (mut suspends, second) = (Suspends::new(Duration::ZERO), Duration::from_secs(1));
        tokio::time::advance(second).await;
        assert_eq!(suspends.awake_for(second), None);
        assert_eq!(suspends.awake_for(3 * second), Some(Duration::ZERO));
        tokio::time::advance(second).await;
        assert_eq!(suspends.awake_for(4 * second), Some(second));
    }
}
