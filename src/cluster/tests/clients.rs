//! Clients that read and write during the moves, and the linearizability check of their answers.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use emberkeep_client::internal::slot_of;
use emberkeep_storage::{Condition, Expiry, internal::random::Random};
use tokio::time::{sleep, timeout};

use super::world::World;
use crate::{
    error::Code,
    node::{Node, Put, Role},
    placement::Owner,
    tool::crash_test::{
        clock::Clock,
        history::{Ask, Call, Condition as Asked, KeyId, Lifetime, Outcome},
        linear::{self, Ending, Possible, Violation},
        model::{Model, State},
    },
};

pub(super) const KEYS: u64 = 60;
const PATIENCE: Duration = Duration::from_millis(500);

/// How a run fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Symptom {
    /// One version names two writes, or one write has two versions.
    AmbiguousVersion,
    /// A client finds a key that must be absent.
    RevivedKey,
    /// A client misses the last write of a key.
    LostWrite,
    TwoWriters,
    NoWriter,
    /// A timeout, or a history that is too hard to check.
    Unfinished,
}

pub(super) type Failure = (Symptom, String);

pub(super) struct Clients {
    world: Arc<World>,
    clock: Clock,
    calls: Mutex<BTreeMap<KeyId, Vec<Call>>>,
    writes: Mutex<u64>,
    pub are_done: AtomicBool,
}

impl Clients {
    pub(super) fn new(world: Arc<World>) -> Arc<Clients> {
        let (calls, writes, are_done) = Default::default();
        Arc::new(Clients { world, clock: Clock::start(), calls, writes, are_done })
    }

    pub(super) async fn work(self: Arc<Self>, mut random: Random) {
        while !self.are_done.load(Ordering::Relaxed) {
            sleep(Duration::from_micros(random.below(20_000))).await;
            let key = random.below(KEYS) as KeyId;
            let ask = match random.below(10) {
                0..5 => Ask::Get,
                5 => Ask::Delete { condition: Asked::Always },
                _ => {
                    let mut writes = self.writes.lock().unwrap();
                    *writes += 1;
                    Ask::Put { write: *writes, condition: Asked::Always, lifetime: Lifetime::Forever }
                }
            };
            self.ask(key, ask, random.below(3) as usize).await;
        }
    }

    /// One operation, which begins at this node. False if it certainly changed nothing.
    pub(super) async fn ask(&self, key: KeyId, ask: Ask, begin: usize) -> bool {
        let (asked, name, mut at) = (self.clock.now(), format!("key{key}"), begin);
        for _ in 0..5 {
            let Some((cluster, is_alive)) = self.world.serving(at) else { return false };
            if let Some(upstream) = cluster.node.log().upstream() {
                at = self.world.machine_at(&upstream.primary).unwrap_or(at);
                continue;
            }
            let (node, slot) = (&cluster.node, slot_of(name.as_bytes()));
            let Ok(Ok(placement)) = timeout(PATIENCE, node.topology().wait_for_owner(slot)).await else {
                return false;
            };
            if let Some(Owner::Other(_, set)) = placement.as_ref().map(|placement| placement.owner(slot)) {
                at = self.world.machine_at(&set.nodes[0].http).unwrap_or(at);
                continue;
            }
            if node.log().role() != Role::Primary {
                return false;
            }
            let outcome = timeout(PATIENCE, perform(node, name.as_bytes(), ask)).await;
            let outcome = match outcome {
                Ok(Err(())) => return false,
                Ok(Ok(outcome)) if is_alive.load(Ordering::SeqCst) => outcome,
                _ if matches!(ask, Ask::Get) => return false,
                _ => Outcome::Unknown,
            };
            let call = Call { key, ask, asked, answered: self.clock.now(), outcome };
            self.calls.lock().unwrap().entry(key).or_default().push(call);
            return true;
        }
        false
    }

    pub(super) fn check(&self) -> Result<(), Failure> {
        let calls = self.calls.lock().unwrap();
        for (key, calls) in &*calls {
            let mut model = Model::new(false, true);
            model.learn(calls).map_err(|why| (Symptom::AmbiguousVersion, format!("key={key} {why}")))?;
            let start = [Possible::known(State::Absent)];
            linear::check(&model, true, &start, calls, Ending::Running).map_err(|violation| {
                let symptom = match &violation {
                    Violation::At { possible, .. }
                        if possible.iter().all(|state| *state == State::Absent) =>
                    {
                        Symptom::RevivedKey
                    }
                    Violation::At { .. } => Symptom::LostWrite,
                    Violation::Undecided => Symptom::Unfinished,
                };
                (symptom, format!("no order explains the answers, key={key}: {violation:?} {calls:#?}"))
            })?;
        }
        Ok(())
    }
}

/// Performs one operation. An error means that nothing was done.
async fn perform(node: &Node, key: &[u8], ask: Ask) -> Result<Outcome, ()> {
    match ask {
        Ask::Get => {
            let Some(entry) = node.get(key).await.map_err(drop)? else { return Ok(Outcome::Absent) };
            let write = String::from_utf8(entry.value().unwrap().to_vec()).unwrap().parse().unwrap();
            Ok(Outcome::Found { write, version: entry.version(), expires_at: None })
        }
        Ask::Put { write, .. } => {
            let value = write.to_string().into();
            let (expiry, condition) = (Expiry::Never, Condition::Always);
            let put = Put { key, value, content_type: None, expiry, condition, level: None };
            let written = node
                .put(&put)
                .await
                .map_err(|error| assert!(matches!(error.code(), Code::Moving | Code::ReadOnly)))?;
            let done = Outcome::Done { version: written.seq, created: None, expires_at: None };
            Ok(node.log().wait_for(written.barrier).await.map_or(Outcome::Unknown, |()| done))
        }
        Ask::Delete { .. } => {
            let deleted = node.delete(key, Condition::Always, None).await.map_err(drop)?;
            let Some(written) = deleted else { return Ok(Outcome::Absent) };
            let done = Outcome::Done { version: written.seq, created: None, expires_at: None };
            Ok(node.log().wait_for(written.barrier).await.map_or(Outcome::Unknown, |()| done))
        }
    }
}
