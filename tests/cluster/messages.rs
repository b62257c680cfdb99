//! Messages, notifications, invalidations and popped elements in a replica set.

use crate::support::{
    Cluster, Site,
    wait::eventually,
    wire::{Client, ValueExt},
};

/// The payload of the next message. Looking for the primary writes a key too.
fn payload(listener: &mut Client) -> String {
    std::iter::repeat_with(|| listener.next().items().last().unwrap().text())
        .find(|text| text != "probe")
        .unwrap()
}

#[test]
fn a_message_on_any_node_reaches_all_nodes_once_also_after_a_failover() {
    let mut set = Cluster::set(&["--notify-keyspace-events", "E$"]);
    let old = set.primary();
    let mut listeners = [0, 1, 2].map(|node| set[node].connect());
    for listener in &mut listeners {
        for line in ["SUBSCRIBE news", "SSUBSCRIBE shard", "SUBSCRIBE __keyevent@0__:set"] {
            assert!(!listener.say(line).is_error());
        }
    }
    for (node, command) in [(0, "PUBLISH news"), (1, "PUBLISH news"), (2, "SPUBLISH shard")] {
        assert_eq!(set[node].connect().say(&format!("{command} {node}")).int(), 1);
        listeners.iter_mut().for_each(|listener| assert_eq!(payload(listener), node.to_string()));
    }
    assert_eq!(set[old].request("PUT", "/v1/keys/k", b"v").status, 201);
    listeners.iter_mut().for_each(|listener| assert_eq!(payload(listener), "k"));

    set[old].kill();
    eventually(|| !set[set.primary()].connect().say("SET after v").is_error());
    // The node that returns publishes before the others have connected again.
    set[old].spawn();
    set[old].wait_ready();
    set[old].connect().say("PUBLISH news back");
    for node in (0..3).filter(|node| *node != old) {
        let mut heard = [payload(&mut listeners[node]), payload(&mut listeners[node])];
        heard.sort();
        assert_eq!(heard, ["after", "back"]);
    }
}

#[test]
fn a_subscriber_is_disconnected_when_its_node_is_cut_off() {
    let mut set = Cluster::set(&[]);
    let (primary, mut listener) = (set.primary(), set[(set.primary() + 1) % 3].connect());
    listener.say("SUBSCRIBE news");
    [primary, (primary + 2) % 3].into_iter().for_each(|node| set[node].kill());
    assert!(listener.is_closed());
    assert!(
        set[(primary + 1) % 3].connect().say("SUBSCRIBE news").text().contains("do not reach this replica")
    );
}

#[test]
fn no_cached_value_and_no_popped_element_is_lost_in_a_failover() {
    let mut set = Cluster::set(&[]);
    let old = set.primary();
    let mut worker = set[old].connect();
    eventually(|| !worker.say("RPUSH other 1").is_error());
    let mut readers = [1, 2].map(|step| set[(old + step) % 3].connect());
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET k"] {
        readers.iter_mut().for_each(|reader| assert!(!reader.say(line).is_error()));
    }
    worker.say("RPUSH queue:mail a b");
    // After a second the element would count as delivered.
    let popped = std::time::Instant::now();
    assert_eq!(worker.say("BRPOP queue:mail 0").items()[1].text(), "b");
    set[old].kill();
    let is_held = popped.elapsed().as_secs() == 0;

    eventually(|| !set[set.primary()].connect().say("SET k new").is_error());
    readers.iter_mut().for_each(|reader| assert_eq!(reader.next().to_string(), r#">["invalidate", ["k"]]"#));
    eventually(|| !is_held || set[set.primary()].say("LRANGE queue:mail 0 -1") == r#"["a", "b"]"#);
}

#[test]
fn a_popped_job_returns_to_its_queue_on_the_new_owner_of_its_slot() {
    let mut cluster = Cluster::plan(&Site::new(), &[1], &[]);
    // On this port no time settles a pop.
    let port = cluster[0].add_primary_port();
    let mut cluster = cluster.start();
    let queues = Vec::from_iter((0..8).map(|number| format!("queue:{number}")));
    let pop = |queue: &String| {
        let mut worker = port.connect_until(&["RPUSH", queue, "job"]);
        assert_eq!(worker.run(&["BRPOP", queue, "0"]).items()[1].text(), "job");
        worker
    };
    let _workers = Vec::from_iter(queues.iter().map(pop));
    cluster.join(1, &[]);
    cluster.wait_for_slots(&[8192, 8192]);
    let has_job = |node: usize, queue: &String| cluster[node].say(&format!("LLEN {queue}")) == ":1";
    eventually(|| queues.iter().any(|queue| has_job(1, queue)));
    cluster[0].say("CLIENT KILL SKIPME YES");
    eventually(|| queues.iter().all(|queue| has_job(0, queue) || has_job(1, queue)));
}

#[test]
fn a_message_to_a_follower_that_has_just_restarted_reaches_the_others() {
    let mut set = Cluster::set(&[]);
    let (mut listener, follower) = (set[set.primary()].connect(), (set.primary() + 1) % 3);
    listener.say("SUBSCRIBE news");
    for round in ["1", "2", "3"] {
        set[follower].kill();
        set[follower].spawn();
        eventually(|| {
            set[follower]
                .try_connect()
                .and_then(|mut client| client.command(&["PUBLISH", "news", round]))
                .is_ok_and(|reply| !reply.is_error())
        });
        assert_eq!(payload(&mut listener), round);
    }
}
