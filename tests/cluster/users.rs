//! Users in a replica set and in a cluster.

use crate::{
    access::users::expect,
    support::{Cluster, Node, budget, wait::eventually, wire::Value},
};

fn logs_in(nodes: &[Node], user: &str) -> bool {
    nodes.iter().filter(|node| node.is_running()).all(|node| node.say(&format!("AUTH {user} pw")) == "+OK")
}

#[test]
fn any_node_changes_the_users_of_all_sets_and_they_survive_a_failover() {
    budget::reserve(6);
    let mut cluster = Cluster::set(&[]);
    let follower = (cluster.primary() + 1) % 3;
    expect(
        &mut cluster[follower].connect(),
        "CONFIG SET requirepass pw => --peer-key-file\nACL SETUSER early on >pw => OK\nAUTH early pw => OK",
    );
    cluster.join(3, &[]);
    cluster.wait_for_slots(&[8192, 8192]);
    assert!(logs_in(&cluster[3..], "early"));
    std::thread::scope(|scope| {
        for (node, mut connection) in (0..3).map(|node| (node, cluster[3 + node].connect())) {
            scope.spawn(move || {
                expect(&mut connection, &format!("ACL SETUSER u{node} on >pw => OK\nAUTH u{node} pw => OK"))
            });
        }
    });
    cluster.kill_primary();
    cluster.primary();
    eventually(|| ["u0", "u1", "u2"].iter().all(|user| logs_in(&cluster, user)));
    let mut connection = cluster[3].connect();
    expect(&mut connection, "ACL DELUSER early => 1");
    let Value::Error(refusal) = connection.command(&["AUTH", "early", "pw"]).unwrap() else {
        panic!("a deleted user has logged in")
    };
    // A follower that lags refuses the password with LOADING.
    assert!(matches!(refusal.split(' ').next(), Some("WRONGPASS" | "LOADING")), "{refusal}");
    expect(&mut cluster[cluster.primary_of(&[3, 4, 5])].connect(), "AUTH early pw => WRONGPASS");
}

/// Clients retry `LOADING`, but give up after `WRONGPASS`.
#[test]
fn a_member_that_may_have_missed_a_user_calls_no_password_wrong() {
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let [away, other] = [1, 2].map(|step| (primary + step) % 3);
    set[away].kill();
    expect(&mut set[primary].connect(), "ACL SETUSER late on >pw => OK");
    [primary, other].into_iter().for_each(|node| set[node].kill());
    set[away].spawn();
    set[away].says("has no primary");
    expect(&mut set[away].connect(), "AUTH late pw => LOADING this node does not know the password");
    set[other].serve();
    eventually(|| logs_in(&set, "late"));
}

/// Regression: the member reported an unknown outcome, and blamed another replica set.
#[test]
fn a_member_without_a_primary_refuses_a_change_of_users() {
    let mut set = Cluster::set(&[]);
    set.iter_mut().for_each(Node::kill);
    set[0].spawn();
    set[0].says("has no primary");
    expect(&mut set[0].connect(), "ACL SETUSER new on >pw => READONLY");
}
