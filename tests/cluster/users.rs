//! Users in a replica set and in a cluster.

use emberkeep_client::resp::Value;

use super::Set;
use crate::{
    access::users::expect,
    support::{
        client::{Connection, connect},
        wait::eventually,
    },
};

fn redis(set: &Set, node: usize) -> Connection {
    connect(([127, 0, 0, 1], set.ports[node].1).into()).unwrap()
}

fn logs_in(set: &Set, user: &str) -> bool {
    set.running()
        .all(|node| redis(set, node).command(&["AUTH", user, "pw"]).unwrap().to_string().contains("OK"))
}

#[test]
fn any_node_changes_the_users_of_all_sets_and_they_survive_a_failover() {
    let mut first = Set::start();
    let follower = (first.primary() + 1) % 3;
    expect(
        &mut redis(&first, follower),
        "CONFIG SET requirepass pw => --peer-key-file\nACL SETUSER early on >pw => OK\nAUTH early pw => OK",
    );
    let second = first.join(&[]);
    assert!(logs_in(&second, "early"));
    std::thread::scope(|scope| {
        for (node, mut connection) in (0..3).map(|node| (node, redis(&second, node))) {
            scope.spawn(move || {
                expect(&mut connection, &format!("ACL SETUSER u{node} on >pw => OK\nAUTH u{node} pw => OK"))
            });
        }
    });
    first.kill(first.primary());
    first.primary();
    eventually(|| ["u0", "u1", "u2"].iter().all(|user| logs_in(&first, user) && logs_in(&second, user)));
    let mut connection = redis(&second, 0);
    expect(&mut connection, "ACL DELUSER early => 1");
    let Value::Error(refusal) = connection.command(&["AUTH", "early", "pw"]).unwrap() else {
        panic!("a deleted user has logged in")
    };
    // A follower that lags refuses the password with LOADING.
    assert!(matches!(refusal.split(' ').next(), Some("WRONGPASS" | "LOADING")), "{refusal}");
    expect(&mut redis(&second, second.primary()), "AUTH early pw => WRONGPASS");
}

/// Clients retry `LOADING`, but give up after `WRONGPASS`.
#[test]
fn a_member_that_may_have_missed_a_user_calls_no_password_wrong() {
    let mut set = Set::start();
    let primary = set.primary();
    let [away, other] = [1, 2].map(|step| (primary + step) % 3);
    set.kill(away);
    expect(&mut redis(&set, primary), "ACL SETUSER late on >pw => OK");
    [primary, other].into_iter().for_each(|node| set.kill(node));
    set.begin(away);
    set.says(away, "has no primary");
    expect(&mut redis(&set, away), "AUTH late pw => LOADING this node does not know the password");
    set.begin(other);
    eventually(|| logs_in(&set, "late"));
}

/// Regression: it reported an unknown outcome, and blamed another replica set.
#[test]
fn a_member_without_a_primary_refuses_a_change_of_users() {
    let mut set = Set::start();
    (0..3).for_each(|node| set.kill(node));
    set.begin(0);
    set.says(0, "has no primary");
    expect(&mut redis(&set, 0), "ACL SETUSER new on >pw => READONLY");
}
