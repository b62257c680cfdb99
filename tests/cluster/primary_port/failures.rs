//! Connections of the primary port while nodes freeze, stop, load or change their roles.

use std::{
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    thread,
};

use super::{check, replica_of, start};
use crate::support::{
    Cluster, Endpoint, Node, Security, Site,
    faults::others,
    size::sized,
    wait::{eventually, rounds, wait_for},
    wire::{Value, ValueExt},
};

/// The reply on a new connection, or an empty text if that was closed.
fn reply(port: Endpoint, command: &[&str]) -> String {
    port.try_connect()
        .and_then(|mut client| client.command(command))
        .map(|reply| reply.to_string())
        .unwrap_or_default()
}

#[test]
fn subscribers_are_disconnected_from_a_frozen_primary_and_reach_the_next_one() {
    let (set, ports) = start(Cluster::plan(&Site::with(Security::TlsAndKeys), &[3], &[]));
    let mut subscribers = Vec::from_iter(ports.iter().map(|port| port.connect_until(&["SUBSCRIBE", "news"])));
    let old = set.primary();
    set[old].signal("STOP");
    for node in others(old) {
        assert!(subscribers[node].is_closed());
        ports[node].connect_until(&["SET", "k", "v"]);
    }
    set[old].signal("CONT");
    assert!(subscribers[old].is_closed());

    // Without a quorum there is no next primary.
    let mut subscriber = ports[old].connect_until(&["SUBSCRIBE", "news"]);
    others(old).iter().for_each(|node| set[*node].signal("STOP"));
    assert!(subscriber.is_closed());
    eventually(|| {
        ports[old]
            .try_connect()
            .is_err_and(|e| e.to_string().starts_with("LOADING this node reaches no primary"))
    });
}

#[test]
fn clients_that_connect_throughout_handovers_never_get_readonly_and_no_write_runs_twice() {
    let (_set, ports) = start(Cluster::plan(&Site::with(Security::Keys), &[3], &[]));
    let (sent, acknowledged) = (AtomicI64::new(0), AtomicI64::new(0));
    let increment = |port: Endpoint| {
        let Ok(mut client) = port.try_connect() else { return };
        for _ in 0..5 {
            sent.fetch_add(1, Relaxed);
            match client.command(&["INCR", "n"]) {
                Ok(Value::Int(_)) => _ = acknowledged.fetch_add(1, Relaxed),
                Ok(error) => {
                    return assert!(
                        ["TIMEOUT", "LOADING"].iter().any(|code| error.text().starts_with(code)),
                        "{error}"
                    );
                }
                Err(_) => return,
            }
        }
    };
    let hand_over = || {
        for round in 0..sized(6, 100) {
            ports[round % 3].insist("POST", &format!("/cluster/primary?name=node{}", round % 3), b"");
            let before = acknowledged.load(Relaxed);
            eventually(|| acknowledged.load(Relaxed) > before + 10);
        }
    };
    thread::scope(|scope| {
        let handovers = scope.spawn(hand_over);
        let write = |port: &Endpoint| {
            while !handovers.is_finished() {
                increment(*port);
            }
        };
        thread::scope(|writers| ports.iter().for_each(|port| drop(writers.spawn(move || write(port)))));
    });
    let count = wait_for("the count", || reply(ports[0], &["GET", "n"]).trim_matches('"').parse::<i64>());
    assert!((acknowledged.into_inner()..=sent.into_inner()).contains(&count), "{count}");
}

#[test]
fn jobs_that_were_popped_into_a_frozen_follower_come_back() {
    let (set, ports) = start(Cluster::plan(&Site::new(), &[3], &["--redeliver=q"]));
    // An election disconnects the workers, so this may need several rounds.
    let blocked = rounds("blocked workers").find_map(|_| {
        let primary = set.primary();
        let [follower, _] = others(primary);
        let workers = [(); 3].map(|()| ports[follower].connect_until(&["PING"]));
        workers
            .iter()
            .try_for_each(|worker| emberkeep_client::internal::Connection::send(worker, b"BLPOP q 0\r\n"))
            .ok()?;
        let are_blocked = |_| reply(set[primary].at, &["INFO", "clients"]).contains("blocked_clients:3");
        (0..100).any(are_blocked).then_some((primary, follower, workers))
    });
    let (primary, follower, _workers) = blocked.unwrap();
    set[follower].signal("STOP");
    ports[primary].connect_until(&["RPUSH", "q", "a", "b", "c"]);
    eventually(|| reply(ports[primary], &["INFO", "clients"]).contains("blocked_clients:0"));
    eventually(|| {
        ["a", "b", "c"].iter().all(|job| reply(ports[primary], &["LPOS", "q", job]).starts_with(':'))
    });
}

/// Regression: Celery waited for its second connection, which led to a frozen follower, and then dropped the job.
#[test]
fn only_the_next_request_confirms_a_pop_even_on_the_primary() {
    let mut node = Node::new(&["--redeliver=q"]);
    let port = node.add_primary_port();
    node.serve();
    let (mut worker, mut direct) = (port.connect(), node.connect());
    check(&mut worker, &[("RPUSH q a b", ":2"), ("LPOP q", "\"a\""), ("LPOP q", "\"b\"")]);
    // The wait is longer than the delivery on the Redis port.
    check(&mut direct, &[("BLPOP q 1.5", "nil")]);
    drop(worker);
    check(&mut direct, &[("BLPOP q 20", "[\"q\", \"b\"]"), ("LLEN q", ":0")]);
}

#[test]
fn a_job_that_was_popped_into_a_frozen_plain_replica_comes_back_when_that_dies() {
    let primary = Node::start(&["--redeliver=q"]);
    let (mut replica, port) = replica_of(&primary, &primary.site);
    let (mut worker, mut direct) = (port.connect_until(&["PING"]), primary.connect());
    worker.send("BLPOP q 0\r\n");
    eventually(|| direct.info("blocked_clients") == "1");
    replica.signal("STOP");
    // The wait is longer than the delivery to a direct client.
    check(&mut direct, &[("RPUSH q job", ":1"), ("BLPOP other 1.5", "nil"), ("LLEN q", ":0")]);
    replica.kill();
    check(&mut direct, &[("BLPOP q 0", "[\"q\", \"job\"]")]);
}

#[test]
fn without_flags_the_end_of_a_relay_returns_a_job_and_the_close_of_its_client_does_not() {
    let ends: [fn(&mut Node); 2] = [Node::kill, Node::stop];
    for (security, end) in
        [Security::Plain, Security::MutualTls].into_iter().flat_map(|s| ends.map(|end| (s, end)))
    {
        let mut primary = Site::with(security).node("primary", &[]);
        primary.serve();
        let (mut replica, port) = replica_of(&primary, &primary.site);
        let mut direct = primary.connect();
        let mut workers = Vec::from_iter((0..2).map(|_| port.connect_until(&["PING"])));
        check(&mut direct, &[("RPUSH queue:q returned kept", ":2")]);
        workers.iter_mut().for_each(|worker| check(worker, &[("BLPOP queue:q 0", "[")]));
        workers.pop();
        eventually(|| direct.info("connected_clients") == "2");
        end(&mut replica);
        eventually(|| direct.say("LPOS queue:q returned").to_string().starts_with(':'));
        check(&mut direct, &[("LLEN queue:q", ":1")]);
    }
}

#[test]
fn with_redeliver_the_close_of_a_relayed_client_returns_its_element() {
    let primary = Node::start(&["--redeliver=q"]);
    let (_replica, port) = replica_of(&primary, &primary.site);
    check(&mut port.connect_until(&["RPUSH", "q", "a"]), &[("BLPOP q 0", "[")]);
    eventually(|| primary.say("LLEN q") == ":1");
}

#[test]
fn a_promotion_closes_the_connections_of_both_nodes_and_reverses_the_tunnels() {
    let mut old = Node::new(&[]);
    let port_of_old = old.add_primary_port();
    old.serve();
    let (new, port_of_new) = replica_of(&old, &old.site);
    let subscribers =
        [port_of_old, port_of_new].map(|port| (port.connect_until(&["SUBSCRIBE", "news"]), port));
    assert_eq!(new.say("REPLICAOF NO ONE"), "+OK");
    for (mut subscriber, port) in subscribers {
        assert!(subscriber.is_closed());
        assert_eq!(port.connect_until(&["SET", "k", "v"]).info("run_id"), new.info("run_id"));
    }
}

#[test]
fn a_plain_replica_of_a_set_sends_its_clients_to_the_members() {
    let set = Cluster::set(&[]);
    let (replica, port) = replica_of(&set[0], &set.site);
    eventually(|| reply(port, &["PING"]).contains("--primary-port of a member"));
    assert!(replica.health().contains("only the members"));
}

#[test]
fn the_write_of_a_client_that_left_while_its_tunnel_was_opened_does_not_run() {
    let primary = Node::start(&[]);
    let (_replica, port) = replica_of(&primary, &primary.site);
    port.connect_until(&["SET", "k", "old"]);
    let relayed = || port.metric("connections{proto=\"redis\"}");
    eventually(|| relayed() == Some(0.0));
    primary.signal("STOP");
    let mut client = port.connect();
    client.send("SET k abandoned\r\n");
    client.stream().shutdown(std::net::Shutdown::Write).unwrap();
    eventually(|| relayed() == Some(1.0));
    thread::sleep(std::time::Duration::from_secs(1));
    primary.signal("CONT");
    assert!(client.next().text().starts_with("LOADING"));
    assert_eq!(primary.say("GET k"), "\"old\"");
}

#[test]
fn a_replica_that_refuses_its_primary_gives_a_lasting_error() {
    let mut primary = Node::start(&[]);
    let (replica, port) = replica_of(&primary, &primary.site);
    primary.kill();
    primary.lose_disk();
    primary.serve();
    eventually(|| reply(port, &["PING"]).starts_with("-ERR this node does not follow its primary"));
    assert!(replica.health().contains("cannot connect the clients of --primary-port"));
}

#[test]
fn a_stop_of_either_end_closes_a_blocked_client_before_the_drain_deadline() {
    let mut primary = Node::start(&[]);
    let (mut replica, port) = replica_of(&primary, &primary.site);
    let direct = primary.at;
    for node in [&mut replica, &mut primary] {
        let mut worker = port.connect_until(&["PING"]);
        worker.send("BLPOP q 0\r\n");
        eventually(|| direct.info("blocked_clients") == "1");
        node.stop();
        assert!(worker.is_closed() && !node.output().contains("drain deadline"));
        node.serve();
    }
}

#[test]
fn a_member_that_has_not_loaded_keeps_no_client() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    let port = set[0].add_primary_port();
    // Without the others it cannot open its data.
    set[0].spawn();
    assert!(wait_for("the port", || port.try_connect()).is_closed());
    set[1..].iter_mut().for_each(Node::spawn);
    port.connect_until(&["SET", "k", "v"]);
}
