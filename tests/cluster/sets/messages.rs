//! Messages in a cluster.

use crate::support::{Cluster, wire::ValueExt};

#[test]
fn messages_cross_sets_and_sharded_ones_follow_their_slot() {
    let mut cluster = Cluster::of(&[1], &[]);
    let mut early = cluster[0].connect();
    early.say("SUBSCRIBE news");
    let mut shards: Vec<_> = (0..16).map(|_| cluster[0].connect()).collect();
    shards
        .iter_mut()
        .enumerate()
        .for_each(|(n, shard)| assert_eq!(shard.say(&format!("SSUBSCRIBE s{n}")).items()[2].int(), 1));
    cluster.join(1, &[]);
    cluster.wait_for_slots(&[8192, 8192]);

    let mut late = cluster[1].connect();
    late.say("PSUBSCRIBE n*");
    for node in [1, 0] {
        cluster[node].connect().say(&format!("PUBLISH news {node}"));
        assert_eq!(
            [early.next().items()[2].text(), late.next().items()[3].text()],
            [node.to_string(), node.to_string()]
        );
    }
    let mut moved = 0;
    for (n, shard) in shards.iter_mut().enumerate() {
        if cluster[0].connect().say(&format!("SPUBLISH s{n} hi")).is_error() {
            assert!(shard.is_closed());
            moved += 1;
        } else {
            assert_eq!(shard.next().to_string(), format!(r#"["smessage", "s{n}", "hi"]"#));
        }
    }
    assert!((1..16).contains(&moved), "{moved}");
}
