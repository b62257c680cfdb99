//! Rotations of the peer key.

use std::fs;

use crate::support::{
    Book, Cluster, Node, Run, Security, Site, Writer,
    endpoint::{ALL, QUORUM},
    security::PEER_KEY,
    wait::wait_for,
};

const NEW_KEY: &str = "the-new-peer-key-of-this-test";

#[test]
fn every_node_stays_connected_through_a_rotation_and_the_old_key_ends_with_it() {
    let site = Site::with(Security::TlsAndKeys);
    fs::write(site.path("new"), NEW_KEY).unwrap();
    let mut cluster = Cluster::plan(&site, &[3, 1], &[]).start();
    let keys = [1, 2].map(|set| cluster.key_of_set(set));
    let writer = Writer::start("load", [cluster[0].client()], &[QUORUM], 100);
    for flag in ["--second-peer-key-file=new", "--peer-key-file=new"] {
        for node in 0..cluster.len() {
            cluster[node].stop();
            cluster[node].site.flags = vec![flag.to_owned()];
            cluster[node].serve();
            for key in &keys {
                wait_for("all members", || {
                    cluster[node].client().ok("PUT", &format!("/v1/keys/{key}"), &[ALL], b"")
                });
            }
            cluster[node].wait_status("every node", |status| status["verdict"]["level"] == "note");
        }
    }
    writer.finish().verify(cluster[0].at, &[QUORUM]);

    let backup = |key| {
        let mut tool = site.tool(&format!("backup {} backup", cluster[0].url()));
        Run::of(tool.env_remove("EMBERKEEP_KEY").env("EMBERKEEP_PEER_KEY", key)).ok()
    };
    assert!(backup(PEER_KEY).unwrap_err().contains("--peer-key-file"));
    backup(NEW_KEY).unwrap();
}

#[test]
fn a_replica_needs_one_key_in_common_with_its_primary() {
    let site = Site::with(Security::Keys);
    let mut primary = site.node("primary", &[]).with_variables(&[("EMBERKEEP_SECOND_PEER_KEY", NEW_KEY)]);
    primary.serve();
    let written = Book::filled(primary.at, [("key", "value")]);
    let replica = |second| {
        site.node("replica", &["--replica-of", &primary.url()]).with_variables(&[
            ("EMBERKEEP_PEER_KEY", "a-key-that-the-primary-lacks"),
            ("EMBERKEEP_SECOND_PEER_KEY", second),
        ])
    };
    replica("another-key-that-it-lacks").refused().is(2, &["--peer-key-file"]);
    let mut replica = replica(NEW_KEY);
    replica.serve();
    written.wait_on(replica.at);
}

#[test]
fn a_second_key_without_a_first_one_is_refused() {
    Node::new(&[])
        .with_variables(&[("EMBERKEEP_SECOND_PEER_KEY", NEW_KEY)])
        .refused()
        .is(2, &["needs a first one"]);
}
