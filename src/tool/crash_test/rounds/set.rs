//! Rounds with a replica set: every key is read and checked against all rounds before; clients use all nodes while
//! faults come and go; then every node must accept writes again. At the end all nodes stop cleanly and start again.

use tokio::{task::spawn_blocking, time::sleep};

use super::*;
use crate::tool::crash_test::{
    fault::{Fault, Kind},
    nodes::{Nodes, ReplicaSet},
    verdict::SetCounts,
};

/// How long requests of disconnected clients may still be in flight between nodes.
const STRAY_MAX: Duration = Duration::from_millis(300);
/// Per cent of the faults after which the next one comes before the set has recovered.
const OVERLAP_PERCENT: u64 = 30;

impl Run {
    pub(super) async fn all_with_set(
        &mut self,
        set: ReplicaSet,
        progress: &mut dyn FnMut(&Counts),
    ) -> RoundResult {
        let (program, flags) = (self.options.program.clone(), self.options.server_flags.clone());
        let mut nodes = Nodes::new(program, flags, self.data_dir.clone().into(), set, self.shared.clock);
        self.counts.set = Some(SetCounts { nodes: nodes.count() as u64, ..SetCounts::default() });
        let ended = self.rounds_with(&mut nodes, progress).await;
        self.said = nodes.said();
        ended
    }

    async fn rounds_with(&mut self, nodes: &mut Nodes, progress: &mut dyn FnMut(&Counts)) -> RoundResult {
        let begun = Instant::now();
        nodes.start().map_err(|e| trouble("cannot start a node", &e))?;
        while self.goes_on(begun) {
            self.verify_set(nodes).await?;
            self.disturb_set(nodes).await?;
            self.counts.rounds += 1;
            progress(&self.counts);
        }
        for node in 0..nodes.count() {
            nodes.stop(node).await.map_err(|failed| self.failed(failed))?;
            self.counts.clean_stops += 1;
        }
        nodes.start().map_err(|e| trouble("cannot start a node", &e))?;
        self.verify_set(nodes).await
    }

    /// Reads every key, when no request is in flight.
    async fn verify_set(&mut self, nodes: &mut Nodes) -> RoundResult {
        sleep(STRAY_MAX).await;
        nodes.take_writes().await.map_err(|failed| self.failed(failed))?;
        let addresses = nodes.addresses();
        self.read_all(&addresses).await;
        let judged = self.judge(Piece::Start, Fsync::Always);
        self.settle(judged)
    }

    /// Clients work while faults come and go.
    async fn disturb_set(&mut self, nodes: &mut Nodes) -> RoundResult {
        self.shared.ending.store(true, SeqCst);
        nodes.move_slots(1 + 2 * (self.counts.rounds % 2));
        let value_len_max = if self.is_heavy() { HEAVY_VALUE_LEN_MAX } else { VALUE_LEN_MAX };
        let clients = (0..self.options.clients).map(|n| {
            let mix = Mix { value_len_max, mostly_reads: false, changes_nothing: n % 2 == 1 };
            let (shared, random, addresses) =
                (self.shared.clone(), self.random.part(n.into()), nodes.addresses());
            // The clients of each kind begin at different nodes.
            spawn_blocking(move || load::work_with_set(&shared, &addresses, n as usize / 2, random, mix))
        });
        let clients = clients.collect();
        let disturbed = self.faults(nodes).await;
        self.shared.is_over.store(true, SeqCst);
        self.take(joined(clients).await);
        self.shared.is_over.store(false, SeqCst);
        let killed = disturbed?;
        close_open_calls(&mut self.calls, self.shared.clock.now());
        self.count_calls();
        self.count_failovers(&killed);
        let judged = self.judge(Piece::Load(Ending::Killed), Fsync::Always);
        self.settle(judged)
    }

    /// Disturbs the nodes. Returns the moments when a primary was killed that the others could replace.
    async fn faults(&mut self, nodes: &mut Nodes) -> RoundResult<Vec<Moment>> {
        let mut killed = Vec::new();
        loop {
            let load = self.random.within(0..(self.options.load_max.as_micros() as u64).max(1));
            sleep(Duration::from_micros(load)).await;
            let set_of = self.random.within(0..nodes.count() as u64) as usize;
            let primary = nodes.primary(set_of);
            let has_network = nodes.set.network.is_some();
            let fault =
                Fault::draw(&mut self.random, nodes.count(), primary.unwrap_or_default(), has_network);
            let begun = self.fault(nodes, &fault, primary.unwrap_or_default()).await;
            let begun = begun.map_err(|failed| self.failed(failed))?;
            let is_minority = fault.nodes.len() * 2 < nodes.count();
            if fault.kind == Kind::Kill
                && is_minority
                && primary.is_some_and(|primary| fault.nodes.contains(&primary))
            {
                killed.push(begun);
            }
            if !self.random.chance(OVERLAP_PERCENT) || self.shared.must_stop() {
                nodes.take_writes().await.map_err(|failed| self.failed(failed))?;
                return Ok(killed);
            }
        }
    }

    /// Begins a fault, waits, and ends it. Returns the moment when it had begun.
    async fn fault(
        &mut self,
        nodes: &mut Nodes,
        fault: &Fault,
        primary: usize,
    ) -> Result<Moment, end::Failed> {
        nodes.note(&format!("{fault:?}, primary={primary}"));
        let set = self.counts.set.get_or_insert_default();
        match fault.kind {
            Kind::Kill => {
                for node in &fault.nodes {
                    nodes.kill(*node)?;
                    self.counts.kills_under_load += 1;
                }
            }
            Kind::Pause => {
                for node in &fault.nodes {
                    nodes.pause(*node).map_err(end::Failed::System)?;
                    set.pauses += 1;
                }
            }
            Kind::Stop => {
                for node in &fault.nodes {
                    nodes.stop(*node).await?;
                    self.counts.clean_stops += 1;
                }
            }
            Kind::Network => {
                let network = nodes.set.network.as_mut().expect("drawn only if there is one");
                let what = network.disturb(&mut self.random, primary);
                nodes.note(&what);
                set.network_faults += 1;
            }
        }
        let begun = self.shared.clock.now();
        sleep(fault.lasts).await;
        nodes.note("it is over");
        match fault.kind {
            Kind::Kill | Kind::Stop => nodes.start().map_err(end::Failed::System)?,
            Kind::Pause => {
                for node in &fault.nodes {
                    nodes.resume(*node).map_err(end::Failed::System)?;
                }
            }
            Kind::Network => nodes.set.network.as_mut().expect("it was disturbed").heal(),
        }
        Ok(begun)
    }

    /// Measures the time from the kill of each primary to the first acknowledgement of a write that was sent after
    /// it.
    fn count_failovers(&mut self, killed: &[Moment]) {
        for at in killed {
            let later = self.calls.iter().filter(|call| call.is_acknowledged_write() && call.asked > *at);
            self.failovers.extend(later.map(|call| call.answered - at).min());
        }
        self.failovers.sort_unstable();
        let set = self.counts.set.get_or_insert_default();
        set.failover_median_ms = self.failovers.get(self.failovers.len() / 2).map(|micros| micros / 1000);
        set.failover_longest_ms = self.failovers.last().map(|micros| micros / 1000);
    }
}
