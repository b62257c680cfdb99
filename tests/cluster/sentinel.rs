//! Clients of Redis Sentinel find the primary at any node, and are notified of the next one.

use std::{
    thread,
    time::{Duration, Instant},
};

use super::{DEFAULT_ELECTION_TIMEOUT, Process, Set};
use crate::{
    resp::{
        fixture::Server,
        wire::{Client, ValueExt},
    },
    support::{
        ports::free_ports,
        wait::{eventually, wait_up_to},
    },
};

const ADDRESS: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

impl Set {
    pub(super) fn redis(&self, node: usize) -> Client {
        Client::connect(([127, 0, 0, 1], self.ports[node].1).into())
    }

    /// Waits until all running nodes name this one.
    pub(super) fn all_name(&self, primary: usize) {
        let right = format!("[\"localhost\", \"{}\"]", self.ports[primary].1);
        wait_up_to(Duration::from_secs(30), &format!("all nodes to name {right}"), || {
            let mut answers = self.running().map(|node| self.redis(node).say(ADDRESS).to_string());
            answers.find(|answer| *answer != right).map_or(Ok(()), Err)
        });
    }
}

#[test]
fn clients_find_the_primary_at_any_node_and_hear_of_the_next_one() {
    let mut set = Set::start();
    let old = set.primary();
    set.all_name(old);
    let mut listener = set.redis((old + 1) % 3);
    assert_eq!(listener.say("SUBSCRIBE +switch-master").items()[2].int(), 1);
    let mut other = set.redis((old + 2) % 3);
    for channel in ["+switch-master", "+reboot", "+sentinel", "+sdown"] {
        assert!(other.run(&["PUBLISH", channel, "forged"]).is_error(), "{channel}");
    }
    assert_eq!(other.say("SENTINEL REPLICAS mymaster").items().len(), 2);

    set.kill(old);
    let message = listener.next().items()[2].text();
    let words: Vec<&str> = message.split(' ').collect();
    let new = set.running().find(|node| set.ports[*node].1.to_string() == words[4]).unwrap();
    assert_eq!(message, format!("mymaster localhost {} localhost {}", set.ports[old].1, set.ports[new].1));
    // A client may come before the new primary takes writes. Then it tries again.
    set.primary();
    let mut client = set.redis(new);
    assert_eq!(client.say("SET key value").text(), "OK");
    assert_eq!(client.say("ROLE").items()[0].text(), "master");
    assert!(client.say("WAIT 1 10000").int() >= 1);
    set.begin(old);
    assert_eq!(set.primary(), new);
    set.all_name(new);
    assert_eq!(set.redis(old).say("ROLE").items()[0].text(), "slave");
    let mut client = set.redis(new);
    assert_eq!(client.say("WAIT 2 30000").int(), 2);
    assert!(client.say("INFO replication").text().contains("connected_slaves:2"));
}

#[test]
fn clients_hear_of_a_followers_death_and_return() {
    let mut set = Set::start();
    let primary = set.primary();
    let (follower, mut listener) = ((primary + 1) % 3, set.redis(primary));
    let (port, master) = (set.ports[follower].1, set.ports[primary].1);
    let about = format!("slave localhost:{port} localhost {port} @ mymaster localhost {master}");
    listener.say("PSUBSCRIBE [-+]sdown");
    let mut hears = |channel: &str| {
        while listener.next().items()[2..].iter().map(ValueExt::text).ne([channel, &about]) {}
    };
    let listed = |set: &Set| set.redis(primary).say("SENTINEL REPLICAS mymaster").to_string();
    eventually(|| !listed(&set).contains("s_down"));
    // The members are announced once a second.
    thread::sleep(Duration::from_millis(1500));
    set.kill(follower);
    hears("+sdown");
    assert!(listed(&set).contains("s-down-time"), "{}", listed(&set));
    set.begin(follower);
    hears("-sdown");
    eventually(|| !listed(&set).contains("s-down-time"));
}

#[test]
fn a_client_of_another_set_cannot_announce_a_primary() {
    let (set, port) = (Set::start(), free_ports(1)[0]);
    let flags = format!(
        "--port {} --resp-port {port} --join http://localhost:{} --data-dir",
        free_ports(1)[0],
        set.ports[0].0
    );
    let _single =
        Process::run(&Vec::from_iter(flags.split(' ').chain(set.dir.path().join("single").to_str())));
    eventually(|| set.status(0)["cluster"]["sets"][1]["slots"] == 8192);
    let (mut listener, mut forger) = (set.redis(0), Client::connect(([127, 0, 0, 1], port).into()));
    for channel in ["+switch-master", "news"] {
        listener.run(&["SUBSCRIBE", channel]);
    }
    forger.say("PUBLISH +switch-master forged");
    forger.say("PUBLISH news real");
    assert_eq!(listener.next().items()[2].text(), "real");
}

/// Otherwise clients that have not subscribed would send it writes for ever.
#[test]
fn a_primary_that_was_frozen_closes_its_connections_when_another_one_leads() {
    let set = Set::start_with(&[DEFAULT_ELECTION_TIMEOUT]);
    let old = set.primary();
    let mut client = set.redis(old);
    assert_eq!(client.say("SET key value").text(), "OK");
    set.nodes[old].as_ref().unwrap().signal("STOP");
    set.primary_of(&[(old + 1) % 3, (old + 2) % 3]);
    set.nodes[old].as_ref().unwrap().signal("CONT");
    assert!(client.is_closed());
    set.all_name(set.primary());
}

/// Otherwise the next primary would evict the most popular entries.
#[test]
fn followers_know_what_is_read_on_the_primary() {
    let set = Set::start_with(&["--eviction", "lfu"]);
    let primary = set.primary();
    let (mut reader, mut follower) = (set.redis(primary), set.redis((primary + 1) % 3));
    assert_eq!(reader.say("SET popular 1").text(), "OK");
    let begun = Instant::now();
    while follower.say("EXISTS popular").int() == 0 {
        assert!(begun.elapsed() < Duration::from_secs(30));
    }
    let uses = follower.say("OBJECT FREQ popular").int();
    while follower.say("OBJECT FREQ popular").int() <= uses + 1 {
        (0..100).for_each(|_| drop(reader.say("GET popular")));
        assert!(begun.elapsed() < Duration::from_secs(30), "{uses}");
    }
}

#[test]
fn a_node_in_no_set_refuses_the_questions() {
    let server = Server::with(&["--memory-only"]);
    assert!(server.connect().say(ADDRESS).text().contains("in no replica set"));
}
