//! Clients push to one list, pop from it and read its length, while the primary of a replica set is killed. Their replies must
//! be linearizable: then no element is lost or popped twice, and no reply shows an edit that a failover takes back.

mod linear;

use std::{
    net::SocketAddr,
    ops::Range,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use emberkeep::tool::crash_test::random::Random;
use tempfile::TempDir;

use self::linear::{Call, List, Op, check};
use crate::{
    resp::{
        fixture::Server,
        wire::{Client, Value, ValueExt},
    },
    support::{
        client::connect,
        ports::free_ports,
        process::Process,
        size::sized,
        wait::{eventually, wait_for},
    },
};

const CLIENTS: u64 = 5;
/// Of the ten kinds of calls, these pop. Lower ones push, and the last one reads the length.
const POPS: Range<u64> = 4..9;
/// The number of replies that the test awaits on each side of a fault.
const REPLIES: usize = 150;
/// A client pops after a push beyond this length. Overlapping pushes multiply the possible orders for as long as they are in the list.
const LONG: usize = 5;

/// What the clients share in one round.
struct Load<'a> {
    nodes: &'a [SocketAddr],
    /// Orders requests and replies, and numbers the elements.
    clock: &'a AtomicU64,
    calls: Mutex<Vec<Call>>,
    is_over: AtomicBool,
}

/// Ends the clients, also when the test fails.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

impl Load<'_> {
    /// Runs the clients before, during and after `fault`. The last call of the history reads the whole list.
    fn around(nodes: &[SocketAddr], clock: &AtomicU64, fault: impl FnOnce(&Load<'_>)) -> Vec<Call> {
        let load = Load { nodes, clock, calls: Mutex::default(), is_over: AtomicBool::new(false) };
        thread::scope(|scope| {
            let (load, _end) = (&load, End(&load.is_over));
            for client in 0..CLIENTS {
                scope.spawn(move || load.work(client));
            }
            load.await_replies();
            fault(load);
            load.await_replies();
        });
        let asked = load.tick();
        let contents = wait_for("the list", || {
            let reply = primary(nodes).1.say("LRANGE jobs 0 -1");
            if reply.is_error() { Err(reply) } else { Ok(reply) }
        });
        let contents = contents.items().iter().map(|element| element.text().parse().unwrap()).collect();
        let last = Call { op: Op::Contents(contents), asked, answered: load.tick() };
        let mut calls = load.calls.into_inner().unwrap();
        calls.push(last);
        calls
    }

    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, SeqCst)
    }

    fn await_replies(&self) {
        let count = || self.calls.lock().unwrap().iter().filter(|call| !call.op.is_unknown()).count();
        let wanted = count() + REPLIES;
        eventually(|| count() >= wanted);
    }

    fn work(&self, client: u64) {
        let mut random = Random::new(self.tick());
        for node in self.nodes.iter().cycle().take_while(|_| !self.is_over.load(SeqCst)) {
            // A follower may answer reads with old data, so each client writes first. The first client only reads after that,
            // and so is not waiting for a write of its own when the others' writes are in doubt.
            if let Some(mut connection) = connect_if_primary(*node) {
                let kinds = if client == 0 { 9..10 } else { 0..10 };
                let mut next = kinds.clone();
                while !self.is_over.load(SeqCst) {
                    next = match self.call(&mut connection, random.within(next)) {
                        Some(Op::Push(_, Some(len))) if len > LONG => POPS,
                        Some(_) => kinds.clone(),
                        None => break,
                    };
                }
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns the operation if the node has answered. Pops outnumber pushes, so the list is often empty.
    fn call(&self, connection: &mut Client, kind: u64) -> Option<Op> {
        let asked = self.tick();
        let (reply, unknown) = match kind {
            _ if kind < POPS.start => {
                (connection.command(&["RPUSH", "jobs", &asked.to_string()]), Some(Op::Push(asked, None)))
            }
            _ if kind < POPS.end => (connection.command(&["LPOP", "jobs"]), Some(Op::Pop(None))),
            _ => {
                thread::sleep(Duration::from_millis(2));
                (connection.command(&["LLEN", "jobs"]), None)
            }
        };
        let answered = self.tick();
        let op = match (reply, unknown) {
            (Err(_), unknown) => unknown,
            (Ok(Value::Error(text)), unknown) if text.starts_with("TIMEOUT") => unknown,
            // Every other error promises that nothing was done.
            (Ok(Value::Error(_)), _) => None,
            (Ok(len), Some(Op::Push(..))) => Some(Op::Push(asked, Some(len.int() as usize))),
            (Ok(Value::Nil), Some(_)) => Some(Op::Pop(Some(None))),
            (Ok(element), Some(_)) => Some(Op::Pop(Some(Some(element.text().parse().unwrap())))),
            (Ok(len), None) => Some(Op::Length(len.int() as usize)),
        };
        self.calls.lock().unwrap().extend(op.clone().map(|op| Call { op, asked, answered }));
        op.filter(|op| !op.is_unknown())
    }
}

fn connect_if_primary(node: SocketAddr) -> Option<Client> {
    let mut client = Client::try_connect(node).ok()?;
    client.command(&["SET", "probe", "1"]).is_ok_and(|reply| !reply.is_error()).then_some(client)
}

/// Waits until a node takes writes.
fn primary(nodes: &[SocketAddr]) -> (usize, Client) {
    let find = || (0..nodes.len()).find_map(|node| Some((node, connect_if_primary(nodes[node])?)));
    wait_for("a primary", || find().ok_or("no node takes writes"))
}

/// Three processes.
struct Set {
    processes: [Option<Process>; 3],
    /// The HTTP ports, then the Redis ports.
    ports: Vec<u16>,
    dir: TempDir,
}

impl Set {
    fn start(&mut self, node: usize) {
        let peers: Vec<String> = self.ports[..3].iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let (peers, http, resp) = (peers.join(","), self.ports[node], self.ports[3 + node]);
        let flags =
            format!("--port {http} --resp-port {resp} --node-id node{node} --peers {peers} --data-dir");
        let data_dir = self.dir.path().join(node.to_string());
        let arguments: Vec<&str> = flags.split(' ').chain(data_dir.to_str()).collect();
        self.processes[node] = Some(Process::run(&arguments));
    }

    /// A member writes its log only after a quorum has the frames.
    fn has_unwritten_edits(&self, node: usize) -> bool {
        let mut http = connect(([127, 0, 0, 1], self.ports[node]).into()).unwrap();
        let reply = http.request("GET", "/v1/durability", &[], b"").unwrap();
        let state: serde_json::Value = serde_json::from_slice(&reply.body).unwrap();
        state["applied_seq"] != state["os_seq"]
    }

    fn kill(&mut self, node: usize) {
        self.processes[node].take().expect("it runs").kill();
    }
}

#[test]
fn the_replies_about_a_list_fit_one_order_through_kills_of_the_primary() {
    let mut set =
        Set { processes: [None, None, None], ports: free_ports(6), dir: tempfile::tempdir().unwrap() };
    let nodes: Vec<SocketAddr> = set.ports[3..].iter().map(|port| ([127, 0, 0, 1], *port).into()).collect();
    (0..3).for_each(|node| set.start(node));
    let (clock, mut list, mut all) = (AtomicU64::new(0), List::new(), Vec::new());
    let rounds =
        std::env::var("EMBERKEEP_KILL_ROUNDS").map_or(sized(2, 4), |text| text.parse().expect("a number"));
    // The first collection needs all members.
    eventually(|| !primary(&nodes).1.say("RPUSH first 1").is_error());
    for round in 0..rounds {
        let calls = Load::around(&nodes, &clock, |_| {
            let old = primary(&nodes).0;
            let followers = [(old + 1) % 3, (old + 2) % 3];
            if round % 2 == 0 {
                set.kill(old);
            } else {
                // The primary makes edits that nobody else gets, and the next one takes them back.
                followers.iter().for_each(|node| set.kill(*node));
                eventually(|| set.has_unwritten_edits(old));
                set.kill(old);
                followers.iter().for_each(|node| set.start(*node));
            }
            primary(&nodes);
            set.start(old);
        });
        if let Err(at) = check(&list, &calls) {
            let before = &calls[at.saturating_sub(30)..at];
            panic!("round {round}: no order explains {:?}, after {before:#?}", calls[at]);
        }
        let Some(Op::Contents(contents)) = calls.last().map(|call| call.op.clone()) else { unreachable!() };
        list = contents;
        all.extend(calls.into_iter().map(|call| call.op));
    }
    assert!(all.iter().any(Op::is_unknown), "no kill hit an operation under way");
    assert!(all.contains(&Op::Pop(Some(None))), "no pop found the list empty");
    assert!(all.iter().any(|op| matches!(op, Op::Pop(Some(Some(_))))), "no pop found an element");
}

/// Each bug is a command that the history does not have.
#[test]
fn an_element_that_is_lost_or_comes_back_is_found() {
    for bug in ["none", "lost", "comes back"] {
        let server = Server::with(&["--memory-only"]);
        let calls = Load::around(&[server.address], &AtomicU64::new(0), |load| match bug {
            "lost" => eventually(|| server.connect().say("LPOP jobs") != Value::Nil),
            "comes back" => {
                let popped = |call: &Call| call.op.popped();
                let find = || load.calls.lock().unwrap().iter().find_map(popped).ok_or("none was popped");
                let element = wait_for("an element", find);
                assert!(server.connect().say(&format!("LPUSH jobs {element}")).int() > 0);
            }
            _ => {}
        });
        assert_eq!(check(&List::new(), &calls).is_ok(), bug == "none", "bug={bug}");
    }
}
