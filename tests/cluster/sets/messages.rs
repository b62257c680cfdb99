//! Messages in a cluster.

use super::Cluster;
use crate::resp::wire::{Client, ValueExt};

#[test]
fn messages_cross_sets_and_sharded_ones_follow_their_slot() {
    let mut cluster = Cluster::of_one();
    let connect =
        |cluster: &Cluster, node: usize| Client::connect(([127, 0, 0, 1], cluster.ports[node].1).into());
    let mut early = connect(&cluster, 0);
    early.say("SUBSCRIBE news");
    let mut shards: Vec<_> = (0..16).map(|_| connect(&cluster, 0)).collect();
    shards
        .iter_mut()
        .enumerate()
        .for_each(|(n, shard)| assert_eq!(shard.say(&format!("SSUBSCRIBE s{n}")).items()[2].int(), 1));
    cluster.join();
    cluster.settle(&[8192, 8192]);

    let mut late = connect(&cluster, 1);
    late.say("PSUBSCRIBE n*");
    for node in [1, 0] {
        connect(&cluster, node).say(&format!("PUBLISH news {node}"));
        assert_eq!(
            [early.next().items()[2].text(), late.next().items()[3].text()],
            [node.to_string(), node.to_string()]
        );
    }
    let mut moved = 0;
    for (n, shard) in shards.iter_mut().enumerate() {
        if connect(&cluster, 0).say(&format!("SPUBLISH s{n} hi")).is_error() {
            assert!(shard.is_closed());
            moved += 1;
        } else {
            assert_eq!(shard.next().to_string(), format!(r#"["smessage", "s{n}", "hi"]"#));
        }
    }
    assert!((1..16).contains(&moved), "{moved}");
}
