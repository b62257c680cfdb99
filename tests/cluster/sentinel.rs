//! Clients of Redis Sentinel find the primary at any node, and are notified of the next one.

use std::{thread, time::Duration};

use crate::{
    access::users::expect,
    resp::fixture::Local,
    support::{
        Cluster, Node, Security, Site,
        node::DEFAULT_ELECTION_TIMEOUT,
        ports::free_address,
        wait::{eventually, wait_up_to},
        wire::{Client, ValueExt},
    },
};

const ADDRESS: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

/// Waits until all running nodes name this one.
pub(super) fn all_name(set: &Cluster, primary: usize) {
    let right = format!("[\"localhost\", \"{}\"]", set[primary].resp.port());
    wait_up_to(Duration::from_secs(30), &format!("all nodes to name {right}"), || {
        let mut answers = set.running().map(|node| set[node].say(ADDRESS));
        answers.find(|answer| *answer != right).map_or(Ok(()), Err)
    });
}

#[test]
fn clients_find_the_primary_at_any_node_and_hear_of_the_next_one() {
    let mut set = Cluster::set(&[]);
    let old = set.primary();
    all_name(&set, old);
    let mut listener = set[(old + 1) % 3].connect();
    assert_eq!(listener.say("SUBSCRIBE +switch-master").items()[2].int(), 1);
    let mut other = set[(old + 2) % 3].connect();
    for channel in ["+switch-master", "+reboot", "+sentinel", "+sdown"] {
        assert!(other.run(&["PUBLISH", channel, "forged"]).is_error(), "{channel}");
    }
    assert_eq!(other.say("SENTINEL REPLICAS mymaster").items().len(), 2);

    set[old].kill();
    let message = listener.next().items()[2].text();
    let words: Vec<&str> = message.split(' ').collect();
    let new = set.running().find(|node| set[*node].resp.port().to_string() == words[4]).unwrap();
    assert_eq!(
        message,
        format!("mymaster localhost {} localhost {}", set[old].resp.port(), set[new].resp.port())
    );
    // A client may come before the new primary takes writes. Then it tries again.
    set.primary();
    let mut client = set[new].connect();
    assert_eq!(client.say("SET key value").text(), "OK");
    assert_eq!(client.say("ROLE").items()[0].text(), "master");
    assert!(client.say("WAIT 1 10000").int() >= 1);
    set[old].spawn();
    assert_eq!(set.primary(), new);
    all_name(&set, new);
    assert_eq!(set[old].connect().say("ROLE").items()[0].text(), "slave");
    let mut client = set[new].connect();
    assert_eq!(client.say("WAIT 2 30000").int(), 2);
    // The list of silent members is refreshed periodically, so it may lag behind an acknowledgement.
    eventually(|| client.say("INFO replication").text().contains("connected_slaves:2"));
}

#[test]
fn clients_hear_of_a_followers_death_and_return() {
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let (follower, mut listener) = ((primary + 1) % 3, set[primary].connect());
    let (port, master) = (set[follower].resp.port(), set[primary].resp.port());
    let about = format!("slave localhost:{port} localhost {port} @ mymaster localhost {master}");
    listener.say("PSUBSCRIBE [-+]sdown");
    let mut hears = |channel: &str| {
        while listener.next().items()[2..].iter().map(ValueExt::text).ne([channel, &about]) {}
    };
    let listed = |set: &Cluster| set[primary].say("SENTINEL REPLICAS mymaster");
    eventually(|| !listed(&set).contains("s_down"));
    // The members are announced once a second.
    thread::sleep(Duration::from_millis(1500));
    set[follower].kill();
    hears("+sdown");
    assert!(listed(&set).contains("s-down-time"), "{}", listed(&set));
    set[follower].spawn();
    hears("-sdown");
    eventually(|| !listed(&set).contains("s-down-time"));
}

#[test]
fn a_client_of_another_set_cannot_announce_a_primary() {
    let cluster = Cluster::of(&[3, 1], &[]);
    let (mut listener, mut forger) = (cluster[0].connect(), cluster[3].connect());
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
    let set = Cluster::set(&[DEFAULT_ELECTION_TIMEOUT]);
    let old = set.primary();
    let mut client = set[old].connect();
    assert_eq!(client.say("SET key value").text(), "OK");
    set[old].signal("STOP");
    set.primary_of(&[(old + 1) % 3, (old + 2) % 3]);
    set[old].signal("CONT");
    assert!(client.is_closed());
    all_name(&set, set.primary());
}

/// Otherwise its transaction would return to this follower forever, and never ask a sentinel again.
#[test]
fn a_follower_disconnects_redis_py_when_it_returns_to_end_a_watch() {
    let set = Cluster::set(&[]);
    let primary = set.primary();
    let connect = |node: usize, library: &str| {
        let mut client = set[node].connect();
        assert_eq!(client.run(&["CLIENT", "SETINFO", "LIB-NAME", library]).text(), "OK");
        client
    };
    let follower = (primary + 1) % 3;
    for library in ["redis-py", "redis-py(django-redis_v6.0.0)"] {
        let mut client = connect(follower, library);
        for line in ["WATCH key", "UNWATCH", "MULTI", "UNWATCH", "EXEC"] {
            assert!(!client.say(line).is_error(), "{line}");
        }
        client.send("UNWATCH\r\nPING\r\n");
        assert!(client.is_closed(), "{library}");
    }
    // Some pools of other libraries send this before each use of a connection.
    assert_eq!(connect(follower, "redis-rs").say("UNWATCH").text(), "OK");
    assert_eq!(connect(primary, "redis-py").say("UNWATCH").text(), "OK");
}

/// Otherwise the next primary would evict the most popular entries.
#[test]
fn followers_know_what_is_read_on_the_primary() {
    let set = Cluster::set(&["--eviction", "lfu"]);
    let primary = set.primary();
    let (mut reader, mut follower) = (set[primary].connect(), set[(primary + 1) % 3].connect());
    assert_eq!(reader.say("SET popular 1").text(), "OK");
    let mut uses = None;
    wait_up_to(Duration::from_secs(30), "the follower to count the reads", || {
        if follower.say("EXISTS popular").int() == 0 {
            return Err("it lacks the key".to_owned());
        }
        let now = follower.say("OBJECT FREQ popular").int();
        (0..100).for_each(|_| drop(reader.say("GET popular")));
        (now > *uses.get_or_insert(now) + 1).then_some(()).ok_or(format!("uses={now}"))
    });
}

#[test]
fn a_node_in_no_set_refuses_the_questions() {
    let server = Local::with_frozen_clock();
    assert!(server.connect().say(ADDRESS).text().contains("in no replica set"));
}

#[test]
fn an_open_sentinel_port_answers_discovery_and_nothing_else() {
    let mut set = Cluster::plan(&Site::with(Security::Keys), &[3], &["--notify-keyspace-events=KEA"]);
    let [open, closed] = [free_address(), free_address()];
    set[0].flags.extend([format!("--sentinel-port={}", open.port()), "--sentinel-no-auth".to_owned()]);
    set[1].flags.push(format!("--sentinel-port={}", closed.port()));
    let set = set.start();
    all_name(&set, set.settle());
    for port in [closed, set[0].resp] {
        expect(&mut Client::connect(port), &format!("{ADDRESS} => NOAUTH\nHELLO 3 => NOAUTH"));
    }
    let mut client = Client::connect3(open);
    for line in
        [ADDRESS, "SENTINEL MASTERS", "PING", "ROLE", "INFO", "CLIENT SETNAME a", "CLIENT SETINFO LIB-VER 1"]
    {
        assert!(!client.say(line).is_error(), "{line}");
    }
    assert_eq!(client.say("INFO keyspace metrics").text(), "");
    assert!(client.say("AUTH wrong").is_error());
    let (many, long) = (format!("SUBSCRIBE{}", " a".repeat(33)), format!("SUBSCRIBE {}", "a".repeat(129)));
    for line in
        ["CLIENT LIST", "CLIENT KILL ID 1", "CLIENT PAUSE 1", "CLIENT TRACKING ON BCAST", &many, &long]
    {
        expect(&mut client, &format!("{line} => NOAUTH"));
    }
    for line in ["GET probe", "PUBLISH +switch-master forged", "MONITOR", "SYNC", "CONFIG GET *"] {
        expect(&mut client, &format!("{line} => this port is a sentinel"));
    }

    assert_eq!(client.say("PSUBSCRIBE *").items()[2].int(), 1);
    eventually(|| {
        let published =
            set[0].try_connect().and_then(|mut user| user.command(&["PUBLISH", "news", "secret"]));
        published.is_ok_and(|reply| !reply.is_error())
    });
    // Finding the primary writes a key.
    set.transfer((set.primary() + 1) % 3);
    loop {
        match &*client.next().items()[2].text() {
            "+switch-master" => break,
            channel => assert!(["+slave", "+sdown", "-sdown"].contains(&channel), "{channel}"),
        }
    }
}

#[test]
fn discovery_without_a_password_needs_the_sentinel_port() {
    assert!(Node::new(&["--sentinel-no-auth"]).refused().text().contains("--sentinel-port"));
}
