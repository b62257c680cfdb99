//! A directory that follows, joins or is restored has the format version of its source.

use serde_json::Value;

use crate::support::{Node, Security, Site, wait::eventually};

fn format_of(node: &Node) -> Value {
    node.json("/v1/log/status")["format_version"].take()
}

#[test]
fn copies_take_the_format_of_their_source() {
    let site = Site::with(Security::MutualTls);
    let primary = site.start("primary", &["--format-version", "2"]);
    let url = primary.url();
    let replica = primary.start_replica(&[]);
    replica.wait_ready();
    for version in [2, 3] {
        site.run(&format!("cluster upgrade --to {version} --url {url}")).is(0, &[]);
        eventually(|| format_of(&replica) == version);
        for (flag, backup) in [("", "directory"), ("--file ", "file")] {
            let copy = format!("{backup}-{version}");
            site.run(&format!("backup {url} {flag}{backup}")).is(0, &[]);
            site.run(&format!("restore {backup} --to {copy}")).is(0, &[]);
            assert_eq!(format_of(&site.start(&copy, &[])), version, "{backup}");
            // A file that preview 3 can read shows version 2 only by its content.
            primary.say("RPUSH list element");
        }
    }
    let joined = site.start("joined", &["--join", &url]);
    joined.wait_ready();
    eventually(|| format_of(&joined) == 3);
}
