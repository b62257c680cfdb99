//! No node of a set gives a client an older value than one that it has confirmed to it, or confirms a write that it did not do.

use std::{thread, time::Duration};

use crate::support::{
    Cluster, ReplyExt, client::connect, endpoint::JSON, node::DEFAULT_ELECTION_TIMEOUT, size::sized,
    wait::eventually,
};

/// Regression: the deposed primary answered `old`, `master` and 0, and the key stayed.
#[test]
fn a_deposed_primary_answers_nothing_as_the_primary_on_the_redis_port() {
    let set = Cluster::set(&[DEFAULT_ELECTION_TIMEOUT]);
    let old = set.primary();
    assert!(set[old].try_put("key", b"old"));
    let requests = ["GET key", "ROLE", "DEL added", "SET key other NX", "EXISTS added"];
    let mut clients = requests.map(|_| set[old].connect());
    clients
        .iter_mut()
        .for_each(|client| assert_eq!(client.command(&["GET", "key"]).unwrap().to_string(), "\"old\""));
    set[old].signal("STOP");
    let next = (old + 1) % 3;
    eventually(|| set[next].try_put("key", b"new") && set[next].try_put("added", b"1"));
    clients.iter_mut().zip(requests).for_each(|(client, request)| client.send(format!("{request}\r\n")));
    thread::sleep(Duration::from_millis(100));
    set[old].signal("CONT");
    for (client, request) in clients.iter_mut().zip(requests) {
        // The deposed primary may also close the connection.
        let Ok(reply) = client.value().map(|reply| reply.to_string()) else { continue };
        assert!(reply.starts_with("-READONLY") || reply.starts_with("[\"slave\""), "{request}: {reply}");
    }
}

/// Regression: a fifth of these reads missed the write.
#[test]
fn a_client_that_writes_through_a_follower_reads_its_write_there() {
    let set = Cluster::set(&[]);
    let follower = (set.primary() + 1) % 3;
    let mut client = connect(set[follower].http).unwrap();
    for round in 0..sized(10, 60) {
        let target = format!("/v1/keys/{round}");
        let batch = format!(r#"{{"ops":[{{"op":"put","key":"{round}","value":"batch"}}]}}"#);
        let mut ask = |method, target: &str, body: &str| {
            let reply = client.request(method, target, &[JSON], body.as_bytes()).unwrap();
            assert_eq!(reply.header("emberkeep-covered-by"), None);
            (reply.status, reply.text())
        };
        assert_eq!(ask("PUT", &target, "single").0, 201);
        assert_eq!(ask("GET", &target, ""), (200, "single".to_owned()));
        assert_eq!(ask("POST", "/v1/batch", &batch).0, 200);
        assert_eq!(ask("GET", &target, ""), (200, "batch".to_owned()));
        assert_eq!(ask("DELETE", &target, "").0, 204);
        assert_eq!(ask("GET", &target, "").0, 404);
    }
}
