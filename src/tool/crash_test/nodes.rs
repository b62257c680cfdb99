//! The servers of a replica set: where they run, and how they are disturbed.

use std::{
    ffi::OsString,
    fmt, io,
    net::{SocketAddr, TcpListener},
    path::PathBuf,
    time::{Duration, Instant},
};

use emberkeep_client::internal::Connection;
use tokio::time::sleep;

use super::{
    clock::Clock,
    end::Failed,
    random::Random,
    server::{Server, peer_flags},
};
use crate::{name::header::MAP_ONLY, replies::cluster::Status};

/// Ports below the ephemeral ones. Another program could get an ephemeral port while its node is down.
const PORTS: std::ops::Range<u16> = 20_000..32_000;
/// After the end of a fault, all nodes accept writes again within this time.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// How long a node may take to answer one request.
const ANSWER_MAX: Duration = Duration::from_secs(1);
const ASK_EVERY: Duration = Duration::from_millis(20);
const PROBES: u32 = 8;

/// A replica set to be tested.
#[derive(Debug)]
pub struct ReplicaSet {
    /// One for each node.
    pub machines: Vec<Machine>,
    /// The nodes form this number of replica sets of equal size. Several share all keys.
    pub sets: usize,
    /// Faults of the network between them, if the test has any.
    pub network: Option<Box<dyn Network>>,
}

/// Where a node runs.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The command that starts a program there. Empty: it is this machine.
    pub launcher: Vec<OsString>,
    /// Where its node serves HTTP.
    pub address: SocketAddr,
}

/// A network between nodes that can be disturbed. The connections of clients are not affected.
pub trait Network: fmt::Debug {
    /// Begins a fault and returns its description.
    fn disturb(&mut self, random: &mut Random, primary: usize) -> String;
    /// Ends all faults.
    fn heal(&mut self);
}

impl ReplicaSet {
    /// Replica sets on this machine, each of `count` nodes.
    ///
    /// # Errors
    /// `AddrInUse` if there are not enough free ports.
    pub fn here(sets: usize, count: usize, seed: u64) -> io::Result<ReplicaSet> {
        let first = Random::new(seed).within(PORTS.start.into()..PORTS.end.into()) as u16;
        let free = (first..PORTS.end).chain(PORTS.start..first).filter_map(|port| {
            let address = SocketAddr::from(([127, 0, 0, 1], port));
            TcpListener::bind(address).is_ok().then_some(Machine { launcher: Vec::new(), address })
        });
        let machines: Vec<_> = free.take(sets * count).collect();
        match machines.len() == sets * count {
            true => Ok(ReplicaSet { machines, sets, network: None }),
            false => Err(io::ErrorKind::AddrInUse.into()),
        }
    }
}

/// The processes. Dropping them kills them.
pub(super) struct Nodes {
    program: PathBuf,
    /// The flags of every node.
    flags: Vec<OsString>,
    data_dir: PathBuf,
    pub(super) set: ReplicaSet,
    servers: Vec<Option<Server>>,
    clock: Clock,
    /// The faults, and the output of nodes that have ended.
    log: String,
}

impl Nodes {
    pub(super) fn new(
        program: PathBuf,
        mut flags: Vec<OsString>,
        data_dir: PathBuf,
        set: ReplicaSet,
        clock: Clock,
    ) -> Nodes {
        flags.extend(["--resp-port", "off"].map(OsString::from));
        let servers = set.machines.iter().map(|_| None).collect();
        Nodes { program, flags, data_dir, set, servers, clock, log: String::new() }
    }

    pub(super) fn count(&self) -> usize {
        self.servers.len()
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.set.machines.iter().map(|machine| machine.address).collect()
    }

    pub(super) fn note(&mut self, what: &str) {
        self.log += &format!("{} {what}\n", self.clock.now());
    }

    /// The faults, and the output of all nodes.
    pub(super) fn said(&self) -> String {
        let running =
            self.servers.iter().flatten().map(|server| format!("-- still running:\n{}", server.output()));
        self.log.clone() + &running.collect::<String>()
    }

    /// The nodes that are in a replica set with this one.
    fn mates(&self, node: usize) -> std::ops::Range<usize> {
        let size = self.count() / self.set.sets;
        let first = node / size * size;
        first..first + size
    }

    /// Starts the nodes that are not running.
    pub(super) fn start(&mut self) -> io::Result<()> {
        for (node, Machine { launcher, address }) in self.set.machines.clone().iter().enumerate() {
            if self.servers[node].is_some() {
                continue;
            }
            let own = ["--port", &address.port().to_string(), "--node-id", &name(node), "--data-dir"];
            let data_dir = self.data_dir.join(node.to_string()).into();
            let mut command = launcher.iter().cloned().chain([self.program.clone().into()]);
            let program = command.next().expect("at least the program");
            let arguments =
                command.chain(own.map(OsString::from)).chain([data_dir]).chain(self.flags.clone()).chain(
                    peer_flags(node, self.count() / self.set.sets, |node| {
                        self.set.machines[node].address.to_string()
                    }),
                );
            self.servers[node] = Some(Server::start(program.as_ref(), arguments)?);
        }
        Ok(())
    }

    fn server(&mut self, node: usize) -> &mut Server {
        self.servers[node].as_mut().expect("all nodes run when a fault begins")
    }

    /// SIGKILL. Fails if the node had ended already.
    pub(super) fn kill(&mut self, node: usize) -> Result<(), Failed> {
        let status = self.server(node).kill().map_err(Failed::System)?;
        self.bury(node);
        match status.code() {
            None => Ok(()),
            Some(_) => Err(Failed::Status(format!("{} ended by itself with {status}", name(node)))),
        }
    }

    /// SIGTERM, and waits for the end.
    pub(super) async fn stop(&mut self, node: usize) -> Result<(), Failed> {
        // A process that was just started has no signal handlers yet. It installs them before it answers.
        let begun = Instant::now();
        while ask(self.set.machines[node].address, "GET", "/livez").is_none() {
            self.wait_to_retry(node, begun, "does not answer").await?;
        }
        self.server(node).terminate().map_err(Failed::System)?;
        let status = self.server(node).wait_async().await.map_err(Failed::System)?;
        self.bury(node);
        match status.success() {
            true => Ok(()),
            false => Err(Failed::Status(format!("a clean stop of {} ended with {status}", name(node)))),
        }
    }

    fn bury(&mut self, node: usize) {
        let said = self.servers[node].take().map(|server| server.output()).unwrap_or_default();
        self.note(&format!("{} has ended, its output:\n{said}--", name(node)));
    }

    /// SIGSTOP, until [`resume`](Self::resume).
    pub(super) fn pause(&mut self, node: usize) -> io::Result<()> {
        self.server(node).pause()
    }

    pub(super) fn resume(&mut self, node: usize) -> io::Result<()> {
        self.server(node).resume()
    }

    /// The primary of this node's set, as the member with the highest term reports it.
    pub(super) fn primary(&self, node: usize) -> Option<usize> {
        let mates = self.mates(node);
        let statuses = self.set.machines[mates.clone()].iter().filter_map(|machine| {
            let reply = ask(machine.address, "GET", "/cluster/status")?;
            serde_json::from_slice::<Status>(&reply.body).ok()
        });
        let latest = statuses.max_by_key(|status| status.set.term)?;
        mates.into_iter().find(|node| latest.set.primary == Some(name(*node)))
    }

    /// Lets slots move between the sets: the second one gets another share.
    pub(super) fn move_slots(&mut self, weight: u64) {
        if self.set.sets > 1 {
            let target = format!("/cluster/sets/2?weight={weight}");
            let is_done =
                ask(self.set.machines[0].address, "POST", &target).is_some_and(|reply| reply.status == 200);
            self.note(&format!("the second set has the weight {weight}, done={is_done}"));
        }
    }

    /// Waits until a write succeeds through each node.
    pub(super) async fn take_writes(&mut self) -> Result<(), Failed> {
        let begun = Instant::now();
        for node in 0..self.count() {
            let address = self.set.machines[node].address;
            // Of several sets, each has some of these keys.
            let mut probes = 0..if self.set.sets > 1 { PROBES } else { 1 };
            let mut probe = probes.next();
            while let Some(number) = probe {
                let target = format!("/v1/keys/probe{number}");
                if ask(address, "PUT", &target).is_some_and(|reply| reply.status < 300) {
                    probe = probes.next();
                    continue;
                }
                self.wait_to_retry(node, begun, "accepts no writes").await?;
            }
        }
        Ok(())
    }

    /// Pauses before a node is asked again. Fails if it has ended, or has had this `problem` for too long.
    async fn wait_to_retry(&mut self, node: usize, since: Instant, problem: &str) -> Result<(), Failed> {
        if let Some(status) = self.server(node).ended().map_err(Failed::System)? {
            return Err(Failed::Status(format!("{} ended by itself with {status}", name(node))));
        }
        if since.elapsed() > RECOVERY_MAX {
            return Err(Failed::Status(format!(
                "{} {problem} {RECOVERY_MAX:?} after the last fault",
                name(node)
            )));
        }
        sleep(ASK_EVERY).await;
        Ok(())
    }
}

fn name(node: usize) -> String {
    format!("node{node}")
}

fn ask(address: SocketAddr, method: &str, target: &str) -> Option<emberkeep_client::internal::http1::Reply> {
    // Otherwise the status of a restarted node waits for the other sets.
    let headers = [(MAP_ONLY, "1")];
    Connection::open(address, ANSWER_MAX).ok()?.request(method, target, &headers, b"").ok()
}
