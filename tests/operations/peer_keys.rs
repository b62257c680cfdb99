//! Rotations of the peer key, and the refusal of a public one.

use std::fs;

use emberkeep::internal::replication::peer::Peer;
use emberkeep_client::internal::PeerKey;
use tokio::io::AsyncReadExt;

use crate::support::{
    Book, Cluster, Node, Run, Security, Site, Writer,
    endpoint::{ALL, QUORUM},
    security::{ADMIN_KEY, PEER_KEY},
    wait::wait_for,
};

const NEW_KEY: &str = "the-new-peer-key-of-this-test";
const IS_PUBLIC: &str = "the default peer key of compose.yaml is public";

fn key_of_compose() -> &'static str {
    let (_, rest) = include_str!("../../compose.yaml").split_once("${EMBERKEEP_PEER_KEY:-").unwrap();
    rest.split_once('}').unwrap().0
}

#[test]
fn a_server_that_requires_keys_does_not_start_with_the_peer_key_of_compose() {
    let (public, admin) = (("EMBERKEEP_PEER_KEY", key_of_compose()), ("EMBERKEEP_ADMIN_KEY", ADMIN_KEY));
    let rotating = [("EMBERKEEP_PEER_KEY", NEW_KEY), ("EMBERKEEP_SECOND_PEER_KEY", key_of_compose()), admin];
    let half_rotated = [public, ("EMBERKEEP_SECOND_PEER_KEY", NEW_KEY), admin];
    for variables in
        [&[public, admin][..], &[public, ("EMBERKEEP_REQUIREPASS", "pw")], &rotating, &half_rotated]
    {
        Node::new(&[]).with_variables(variables).refused().is(2, &[IS_PUBLIC]);
    }

    // Only the data says that clients need a password.
    let mut node = Node::start(&[]);
    assert_eq!(node.say("CONFIG SET requirepass pw"), "+OK");
    node.stop();
    node.with_variables(&[public]).refused().is(2, &[IS_PUBLIC]);
}

#[test]
fn the_peer_key_of_compose_stops_working_when_a_password_is_set() {
    let mut node =
        Node::new(&["--insecure-no-auth"]).with_variables(&[("EMBERKEEP_PEER_KEY", key_of_compose())]);
    node.serve();
    let backup = |dir: &str| {
        let mut tool = node.site.tool(&format!("backup {} {dir}", node.url()));
        Run::of(tool.env("EMBERKEEP_PEER_KEY", key_of_compose())).ok()
    };
    backup("open").unwrap();
    assert_eq!(node.say("CONFIG SET requirepass pw"), "+OK");
    let refused = backup("closed").unwrap_err();
    assert!(refused.contains(IS_PUBLIC), "{refused}");
}

#[tokio::test]
async fn a_reader_with_the_peer_key_of_compose_gets_no_write_after_the_first_password() {
    let mut node =
        Node::new(&["--insecure-no-auth"]).with_variables(&[("EMBERKEEP_PEER_KEY", key_of_compose())]);
    node.serve();
    let peer = Peer::new(node.url().parse().unwrap(), PeerKey::new(key_of_compose().as_bytes()).ok());
    let mut log = peer.log(Default::default(), None).await.unwrap();
    let mut redis = node.connect();
    for line in ["CONFIG SET requirepass pw", "AUTH pw", "SET key confidential"] {
        assert_eq!(redis.say(line).to_string(), "+OK");
    }
    let mut received = Vec::new();
    while log.read_buf(&mut received).await.is_ok_and(|len| len > 0) {
        assert!(!String::from_utf8_lossy(&received).contains("confidential"));
    }
}

/// The password would cut the members off from each other.
#[test]
fn a_set_with_the_peer_key_of_compose_refuses_a_password() {
    let mut set = Cluster::plan(&Site::new(), &[3], &["--insecure-no-auth"]);
    set.iter_mut()
        .for_each(|node| node.variables.push(("EMBERKEEP_PEER_KEY".into(), key_of_compose().into())));
    let set = set.start();
    let reply = set[set.primary()].say("CONFIG SET requirepass pw");
    assert!(reply.contains("--peer-key-file"), "{reply}");
}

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
