//! Clients push to one list, pop from it and read its length, while the primary of a replica set is killed. Their replies must
//! be linearizable: then no element is lost or popped twice, and no reply shows an edit that a failover takes back.

mod linear;

use std::{
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use emberkeep::internal::tool::crash_test::random::Random;

use self::linear::{Call, List, Op, check};
use crate::support::{
    Cluster, Endpoint, Load, Node, ReplyExt, budget,
    size::{number, seed, sized},
    wait::{eventually, wait_for},
    wire::{Client, Value, ValueExt},
};

const CLIENTS: u64 = 5;
/// Of the ten kinds of calls, these numbers pop. Lower ones push, and the last one reads the length.
const POPS: Range<u64> = 4..9;
/// The number of replies that the test awaits on each side of a fault.
const REPLIES: usize = 150;
/// A client pops after a push beyond this length. Overlapping pushes multiply the possible orders for as long as they are in the list.
const LONG: usize = 5;

/// The calls of all clients, and their common clock.
#[derive(Default)]
struct History {
    /// Orders requests and replies, and numbers the elements.
    clock: AtomicU64,
    /// The calls of the current round.
    calls: Mutex<Vec<Call>>,
}

impl History {
    /// Runs the clients before, during and after `fault`. Returns their calls, and a last one that reads the whole list.
    fn around(self: &Arc<Self>, nodes: &[Endpoint], fault: impl FnOnce()) -> Vec<Call> {
        let mut load = Load::new(Duration::ZERO);
        for client in 0..CLIENTS {
            // The first client only reads, and so is not waiting for a write of its own when the others' writes are in doubt.
            self.clone().add_client(&mut load, nodes.to_vec(), if client == 0 { 9..10 } else { 0..10 });
        }
        load.wait_for_more(REPLIES);
        fault();
        load.wait_for_more(REPLIES);
        load.finish();
        let asked = self.tick();
        let contents = wait_for("the list", || {
            let reply = primary(nodes).1.say("LRANGE jobs 0 -1");
            if reply.is_error() { Err(reply) } else { Ok(reply) }
        });
        let contents = contents.items().iter().map(|element| element.text().parse().unwrap()).collect();
        let last = Call { op: Op::Contents(contents), asked, answered: self.tick() };
        let mut calls = std::mem::take(&mut *self.calls.lock().unwrap());
        calls.push(last);
        calls
    }

    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, SeqCst)
    }

    /// Adds a client that makes calls of these kinds, and tries the next node after a failure.
    fn add_client(self: Arc<Self>, load: &mut Load<Op>, nodes: Vec<Endpoint>, kinds: Range<u64>) {
        let (mut random, mut connection, mut is_long) = (Random::new(seed()).part(self.tick()), None, false);
        let mut nodes = nodes.into_iter().cycle();
        load.spawn(move |_, _| {
            // A follower may answer reads with old data, so each client writes first.
            connection = connection.take().or_else(|| connect_if_primary(nodes.next()?));
            let kind = random.within(if is_long { POPS } else { kinds.clone() });
            let op = connection.as_mut().and_then(|connection| self.call(connection, kind));
            is_long = matches!(op, Some(Op::Push(_, Some(len))) if len > LONG);
            if op.is_none() {
                connection = None;
                thread::sleep(Duration::from_millis(10));
            }
            op
        });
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

fn connect_if_primary(node: Endpoint) -> Option<Client> {
    let mut client = node.try_connect().ok()?;
    client.command(&["SET", "probe", "1"]).is_ok_and(|reply| !reply.is_error()).then_some(client)
}

/// Waits until a node takes writes.
fn primary(nodes: &[Endpoint]) -> (usize, Client) {
    let find = || (0..nodes.len()).find_map(|node| Some((node, connect_if_primary(nodes[node])?)));
    wait_for("a primary", || find().ok_or("no node takes writes"))
}

/// A member writes its log only after a quorum has the frames.
fn has_unwritten_edits(node: &Node) -> bool {
    let state = node.request("GET", "/v1/durability", b"").json();
    state["applied_seq"] != state["os_seq"]
}

#[test]
fn the_replies_about_a_list_fit_one_order_through_kills_of_the_primary() {
    budget::reserve(5);
    let mut set = Cluster::set(&[]);
    let nodes = Vec::from_iter(set.iter().map(|node| node.at));
    let (history, mut list, mut all) = (Arc::new(History::default()), List::new(), Vec::new());
    let rounds = number("EMBERKEEP_KILL_ROUNDS").unwrap_or(sized(2, 4));
    // The first collection needs all members.
    eventually(|| !primary(&nodes).1.say("RPUSH first 1").is_error());
    for round in 0..rounds {
        let calls = history.around(&nodes, || {
            let old = primary(&nodes).0;
            let followers = [(old + 1) % 3, (old + 2) % 3];
            if round % 2 == 0 {
                set[old].kill();
            } else {
                // The primary makes edits that no other node gets, and the next primary undoes them.
                followers.iter().for_each(|node| set[*node].kill());
                eventually(|| has_unwritten_edits(&set[old]));
                set[old].kill();
                followers.iter().for_each(|node| set[*node].spawn());
            }
            primary(&nodes);
            set[old].spawn();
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
        let (server, history) = (Node::start(&["--memory-only"]), Arc::new(History::default()));
        let calls = history.around(&[server.at], || match bug {
            "lost" => eventually(|| server.connect().say("LPOP jobs") != Value::Nil),
            "comes back" => {
                let popped = |call: &Call| call.op.popped();
                let find = || history.calls.lock().unwrap().iter().find_map(popped).ok_or("none was popped");
                let element = wait_for("an element", find);
                assert!(server.connect().say(&format!("LPUSH jobs {element}")).int() > 0);
            }
            _ => {}
        });
        assert_eq!(check(&List::new(), &calls).is_ok(), bug == "none", "bug={bug}");
    }
}
