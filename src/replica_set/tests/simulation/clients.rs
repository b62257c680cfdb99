//! Clients that write, delete, read at QUORUM and read as the Redis port does, and the check of their answers.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use emberkeep_lockstep::elapsed;
use emberkeep_storage::{
    AckBarrier, Condition, DeleteOutcome, Entry, Expiry, Write,
    internal::{Role, random::Random},
};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{Bug, member::Running, network::Network};
use crate::tool::crash_test::{
    clock::Clock,
    history::{Ask, Call, Condition as Asked, KeyId, Lifetime, Outcome},
    linear,
    linear::{Ending, Possible},
    model::{Model, State},
};

/// Keys that are written at a time. After a while others take their place: each operation of unknown outcome doubles the
/// work of the check.
const KEYS: u64 = 3;
const KEYS_LIVE: Duration = Duration::from_secs(2);
/// After this time a client asks another member. A leader that is cut off believes for longer that it leads: only clients that
/// are not stuck there can see that its answers are stale.
const PATIENCE: Duration = Duration::from_millis(300);
/// Longer than a run, and shorter than the jumps of the wall clocks.
const LONG_LIFE: Duration = Duration::from_secs(1000);
/// A member that starts with a slow clock continues from the time of the last change. If the others take over its time, the time
/// since then is missing. Late messages add a little.
const DRIFT: Duration = Duration::from_secs(20);
/// Operations take most of the real time of a run. So clients work at full speed only for this long around each fault and election.
pub(super) const BURST: Duration = Duration::from_millis(20);
/// The longest pause between two operations of a client, during a burst and otherwise.
const BURST_PAUSE_MICROS: u64 = 4000;
const PAUSE_MICROS: u64 = 600_000;

pub(super) struct Clients {
    pub network: Arc<Network>,
    clock: Clock,
    started: u64,
    calls: Mutex<BTreeMap<KeyId, Vec<Call>>>,
    writes: AtomicU64,
    pub are_done: AtomicBool,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Clients {
    pub(super) fn new(network: Arc<Network>) -> Clients {
        let clock = Clock::start();
        let (calls, writes, are_done, tasks) = Default::default();
        Clients { network, clock, started: clock.now(), calls, writes, are_done, tasks }
    }

    /// Starts one client, which works until all are done.
    pub(super) fn spawn(self: &Arc<Self>, random: Random, writes: bool) {
        self.tasks.lock().unwrap().push(self.network.courier.spawn(self.clone().work(random, writes)));
    }

    /// Waits until the last operation of each client has ended.
    pub(super) fn join(&self) {
        self.tasks.lock().unwrap().drain(..).for_each(|task| self.network.courier.block_on(task).unwrap());
    }

    async fn work(self: Arc<Self>, mut random: Random, writes: bool) {
        let mut burst_end = elapsed() + BURST;
        loop {
            let pause = random.below(if elapsed() < burst_end { BURST_PAUSE_MICROS } else { PAUSE_MICROS });
            if timeout(Duration::from_micros(pause), self.network.bursts.notified()).await.is_ok() {
                burst_end = elapsed() + BURST;
            }
            if self.are_done.load(Ordering::Relaxed) {
                return;
            }
            let leaders = self.network.leaders();
            if leaders.is_empty() {
                continue;
            }
            let member = &leaders[random.below(leaders.len() as u64) as usize];
            let newest =
                (self.clock.now() - self.started) / KEYS_LIVE.as_micros() as u64 * KEYS + random.below(KEYS);
            match random.below(if writes { 10 } else { 5 }) {
                0 => self.read(random.below(newest + 1) as KeyId, member).await,
                1 | 2 => self.read(newest as KeyId, member).await,
                3 | 4 => self.read_by_lease(newest as KeyId, member).await,
                5 => self.delete(newest as KeyId, member).await,
                6 | 7 => self.put(newest as KeyId, member, Some(LONG_LIFE)).await,
                _ => self.put(newest as KeyId, member, None).await,
            };
        }
    }

    async fn put(&self, key: KeyId, member: &Running, ttl: Option<Duration>) -> bool {
        let write = self.writes.fetch_add(1, Ordering::Relaxed) + 1;
        let engine = member.node.engine();
        let deadline = ttl.map(|ttl| engine.now().after(ttl));
        let lifetime = ttl.map_or(Lifetime::Forever, Lifetime::Ttl);
        let asked = self.clock.now();
        let value = format!("{write} {}", "x".repeat(write as usize * 337 % 2000));
        let expiry = deadline.map_or(Expiry::Never, Expiry::At);
        let put = engine.put(key_of(key).as_str(), Write { expiry, ..Write::new(value.as_bytes()) });
        // A write that is refused at once has not happened.
        let Ok(put) = put else { return false };
        let (version, mut barrier) = (put.lsn().0, AckBarrier::default());
        put.defer(&mut barrier);
        let committed = async {
            // As at the level ONE, which puts several groups in flight. Only a quorum makes the outcome known.
            if write.is_multiple_of(3) {
                member.node.log().wait_for_own_disk(barrier).await?;
            }
            member.node.log().wait_for(barrier).await
        };
        let outcome = match timeout(PATIENCE, committed).await {
            Ok(Ok(())) if member.is_alive() => {
                Outcome::Done { version, created: None, expires_at: deadline.map(|at| at.0) }
            }
            _ => Outcome::Unknown,
        };
        self.note(key, Ask::Put { write, condition: Asked::Always, lifetime }, asked, outcome)
    }

    async fn delete(&self, key: KeyId, member: &Running) -> bool {
        let (asked, term) = (self.clock.now(), member.handlers.leads());
        let delete = member.node.engine().delete(key_of(key).as_str(), Condition::Always, None);
        let Ok(delete) = delete else { return false };
        let outcome = match timeout(PATIENCE, delete).await {
            Ok(Ok(done)) if done.outcome == DeleteOutcome::Deleted && member.is_alive() => {
                Outcome::Done { version: done.lsn.0, created: None, expires_at: None }
            }
            // It has changed nothing, so it is a read.
            Ok(Ok(done)) if done.outcome != DeleteOutcome::Deleted => {
                match self.is_newest(member, term).await {
                    true => Outcome::Absent,
                    false => return false,
                }
            }
            _ => Outcome::Unknown,
        };
        self.note(key, Ask::Delete { condition: Asked::Always }, asked, outcome)
    }

    /// Reads at QUORUM, as the HTTP port does. False if no majority answers.
    async fn read(&self, key: KeyId, member: &Running) -> bool {
        let (asked, term) = (self.clock.now(), member.handlers.leads());
        let read = timeout(PATIENCE, member.node.engine().get(key_of(key).as_str()));
        let Ok(Ok(entry)) = read.await else { return false };
        self.is_newest(member, term).await && self.note_read(key, entry, asked)
    }

    /// Reads as the Redis port does on a connection to the primary: without asking the others, if the lease is valid.
    async fn read_by_lease(&self, key: KeyId, member: &Running) -> bool {
        let (asked, node) = (self.clock.now(), &member.node);
        let read = async {
            node.log().replication().leader_lease().is_running().then_some(())?;
            if self.network.bug != Some(Bug::LeaseIgnored) {
                node.log().wait_for_lease().await;
            }
            (node.log().role() == Role::Primary).then_some(())?;
            node.engine().get(key_of(key).as_str()).await.ok()
        };
        let Ok(Some(entry)) = timeout(PATIENCE, read).await else { return false };
        member.is_alive() && self.note_read(key, entry, asked)
    }

    fn note_read(&self, key: KeyId, entry: Option<Entry>, asked: u64) -> bool {
        let outcome = entry.map_or(Outcome::Absent, |entry| {
            let value = String::from_utf8(entry.value().unwrap().to_vec()).unwrap();
            let write = value.split(' ').next().unwrap().parse().unwrap();
            Outcome::Found { write, version: entry.version(), expires_at: entry.deadline().map(|at| at.0) }
        });
        self.note(key, Ask::Get, asked, outcome)
    }

    async fn is_newest(&self, member: &Running, term: Option<u64>) -> bool {
        let Some(term) = term else { return false };
        member.handlers.confirm(term).await && member.is_alive()
    }

    fn note(&self, key: KeyId, ask: Ask, asked: u64, outcome: Outcome) -> bool {
        let call = Call { key, ask, asked, answered: self.clock.now(), outcome };
        self.calls.lock().unwrap().entry(key).or_default().push(call);
        true
    }

    /// Reads each key once.
    pub(super) async fn read_all(&self) {
        let keys: Vec<KeyId> = self.calls.lock().unwrap().keys().copied().collect();
        for key in keys {
            while !self.read_from_leader(key).await {
                sleep(Duration::from_millis(10)).await;
            }
        }
    }

    async fn read_from_leader(&self, key: KeyId) -> bool {
        match self.network.leaders().first() {
            Some(leader) => self.read(key, leader).await,
            None => false,
        }
    }

    /// Whether there is an order of all operations that explains each answer. Returns their number.
    pub(super) fn check(&self) -> Result<usize, String> {
        let calls = self.calls.lock().unwrap();
        for (key, calls) in &*calls {
            let mut model = Model::new(false, false);
            model.drift = DRIFT;
            let start = [Possible::known(State::Absent)];
            model.learn(calls)?;
            linear::check(&model, true, &start, calls, Ending::Running).map_err(|violation| {
                format!("no order explains the answers, key={key}: {violation:?}{}", listed(calls))
            })?;
        }
        Ok(calls.values().map(Vec::len).sum())
    }
}

fn listed(calls: &[Call]) -> String {
    calls.iter().enumerate().map(|(at, call)| format!("\n{at} {call:?}")).collect()
}

fn key_of(key: KeyId) -> String {
    format!("k{key}")
}
