//! A read without a level sees every acknowledged write, or says that it may not.

use crate::{
    grpc,
    support::{Cluster, client::connect, endpoint::ONE, wait::eventually},
};

const STALE: &str = "emberkeep-possibly-stale";

#[tokio::test]
async fn a_follower_shows_each_write_and_delete_at_once_and_its_own_copy_without_a_primary() {
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let addresses = [primary, (primary + 1) % 3].map(|node| set[node].http);
    let ([mut writer, mut reader], mut cache) =
        (addresses.map(|at| connect(at).unwrap()), grpc::client(addresses[1]).await);
    // Whether the key is there, and whether the reply is marked.
    let mut read = async |key: &'static str, over_grpc: bool| match over_grpc {
        true => match cache.get(grpc::get(key)).await {
            Ok(reply) => (true, reply.metadata().contains_key(STALE)),
            Err(status) => (status.code() != tonic::Code::NotFound, status.metadata().contains_key(STALE)),
        },
        false => {
            let reply = reader.request("GET", &format!("/v1/keys/{key}"), &[], b"").unwrap();
            (reply.status == 200, reply.header(STALE).is_some())
        }
    };
    let mut confirmed = 0;
    for round in 0..100 {
        let is_put = round % 2 == 0;
        assert!(
            writer.request(if is_put { "PUT" } else { "DELETE" }, "/v1/keys/key", &[], b"").unwrap().status
                < 300
        );
        // A busy machine may delay the primary beyond the bound.
        let (is_there, is_marked) = read("key", round % 4 > 1).await;
        assert!(is_there == is_put || is_marked, "round={round}");
        confirmed += usize::from(!is_marked);
    }
    assert!(confirmed > 50, "{confirmed}");

    [primary, (primary + 2) % 3].into_iter().for_each(|node| set[node].kill());
    for over_grpc in [false, true] {
        assert_eq!(
            [read("probe", over_grpc).await, read("absent", over_grpc).await],
            [(true, true), (false, true)]
        );
    }
}

#[test]
fn the_level_one_stays_local_and_a_flag_makes_it_the_default() {
    let mut set = Cluster::set(&[]);
    let (primary, follower) = (set.primary(), (set.primary() + 1) % 3);
    let is_marked = |set: &Cluster, node: usize, level: &[_]| {
        set[node].ask("GET", "/v1/keys/probe", level, b"").unwrap().header(STALE).is_some()
    };
    assert!(is_marked(&set, follower, &[ONE]));
    eventually(|| !is_marked(&set, follower, &[]) && !is_marked(&set, primary, &[]));
    set[follower].kill();
    set[follower].spawn_with(&["--default-read-level", "one"]);
    set.settle();
    assert!(is_marked(&set, follower, &[]));
}
