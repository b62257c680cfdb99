//! Backups in a real S3-compatible server, which `.ci/run s3` starts on the loopback address. The server has the bucket `backups`.

use std::{env, process::Command};

use super::{
    Deployment, Tool, Topology, Trial,
    contents::{self, compare},
};
use crate::support::{Run, Security, Site, process::Process, wait::eventually};

/// Without these variables, the tool would turn to AWS.
fn site(security: Security) -> Site {
    assert!(
        env::var("AWS_ENDPOINT_URL").unwrap().starts_with("http://127.0.0.1:")
            && env::var("AWS_ACCESS_KEY_ID").is_ok()
    );
    Site::with(security)
}

/// Sends a signed request to the store.
fn ask(method: &str, target: &str) -> String {
    let [endpoint, id, secret] = ["AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]
        .map(|name| env::var(name).unwrap());
    let mut curl = Command::new("curl");
    curl.args([
        "-fsS",
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
        "-H",
        "x-amz-content-sha256: UNSIGNED-PAYLOAD",
        "-X",
        method,
    ]);
    curl.args(["--user", &format!("{id}:{secret}"), &format!("{endpoint}/backups{target}")]);
    Run::of(&mut curl).is(0, &[]).out.clone()
}

fn objects(prefix: &str) -> Vec<String> {
    let listing = ask("GET", &format!("?list-type=2&prefix={prefix}"));
    listing.split("<Key>").skip(1).map(|rest| rest.split_once('<').unwrap().0.to_owned()).collect()
}

#[test]
#[ignore = "needs an S3 server: .ci/run s3"]
fn every_topology_comes_back_from_a_bucket() {
    macro_rules! at {
        ($prefix:literal) => {
            Tool {
                name: $prefix,
                out: concat!("backup URL s3://backups/", $prefix),
                back: concat!("restore s3://backups/", $prefix, " --to copy"),
            }
        };
    }
    for (topology, tool) in [
        (Topology::Node, at!("node")),
        (Topology::Replica, at!("replica")),
        (Topology::Set, at!("a/b/")),
        (Topology::TwoSets, at!("cluster")),
    ] {
        let mut trial = Trial::begin(site(Security::MutualTls), topology, 50);
        (0..2).for_each(|_| trial.check(&tool));
        assert!(!trial.site.path("s3:").exists());
    }
}

#[test]
#[ignore = "needs an S3 server: .ci/run s3"]
fn a_bucket_takes_only_what_is_new_and_restores_an_earlier_moment() {
    let site = site(Security::Plain);
    let node = site.start("a", &[]);
    let filled = contents::fill(&mut node.connect(), 4000);
    let line = format!("backup {} s3://backups/moments", node.url());
    let mut killed = Process::start(&mut site.tool(&line));
    eventually(|| !objects("moments").is_empty());
    killed.kill();
    site.run(&line).is(0, &["any moment"]);
    let first = objects("moments");
    let put = |value: &str| {
        node.put("key:0", value.as_bytes());
        node.json("/v1/log/status")["position"].take()
    };
    let position: emberkeep_storage::internal::Position = put("earlier").as_str().unwrap().parse().unwrap();
    put("later");
    site.run(&line).is(0, &[]);
    let added: Vec<_> = objects("moments").into_iter().filter(|name| !first.contains(name)).collect();
    assert!(added.len() == 1 && added[0].contains("/log-"), "{added:?}");
    site.run(&format!("restore s3://backups/moments --to copy --at {}", position.lsn)).is(0, &[]);
    let restored = Deployment::restored(&site, "copy");
    let (mut found, mut filled, changed) = (restored.contents(), filled, (0, b"key:0".to_vec()));
    assert_eq!(found.remove(&changed), Some((crc32fast::hash(b"earlier"), -1)));
    filled.remove(&changed);
    compare("restore", found, &filled);

    let other = site.start("other", &[]);
    site.run(&format!("backup {} s3://backups/moments", other.url())).is(5, &["another cluster or data set"]);
    ask("DELETE", &format!("/{}", added[0]));
    site.run("restore s3://backups/moments --to damaged").is(6, &["it is missing"]);
    assert!(!site.path("damaged").exists());
    site.run(&line).is(0, &["are missing"]);
    site.run("restore s3://backups/moments --to mended").is(0, &[]);
    assert_eq!(site.start("mended", &[]).get("key:0"), Some("later".into()));
}

#[test]
#[ignore = "needs an S3 server: .ci/run s3"]
fn snapshots_that_no_restore_needs_are_deleted() {
    let site = site(Security::Plain);
    let node = site.start("a", &[]);
    let line = format!("backup {} s3://backups/pruned --keep 1ms", node.url());
    let snapshots =
        || objects("pruned").into_iter().filter(|name| name.ends_with("description")).collect::<Vec<_>>();
    site.run(&line).is(0, &[]);
    let first = snapshots();
    // More log than a restore should replay.
    let filled = contents::fill(&mut node.connect(), 9000);
    for _ in 0..2 {
        site.run(&line).is(0, &[]);
    }
    assert!(
        first.len() == 1 && snapshots().len() == 1 && snapshots() != first,
        "{first:?} {:?}",
        snapshots()
    );
    site.run("restore s3://backups/pruned --to copy").is(0, &[]);
    compare("restore", Deployment::restored(&site, "copy").contents(), &filled);
}

#[test]
#[ignore = "needs an S3 server: .ci/run s3"]
fn a_wrong_secret_or_prefix_is_named() {
    let site = site(Security::Plain);
    let node = site.start("a", &[]);
    let mut tool = site.tool(&format!("backup {} s3://backups/x", node.url()));
    let run = Run::of(tool.env("AWS_SECRET_ACCESS_KEY", "a-wrong-secret"));
    assert!(!run.is(2, &["refuses these credentials"]).text().contains("a-wrong-secret"));
    site.run("restore s3://backups/nothing --to copy").is(2, &["there is no backup"]);
}
