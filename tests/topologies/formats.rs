//! A directory that follows, joins or is restored has the format version of its source.

use serde_json::Value;

use super::{Security, Site, site::At};
use crate::support::wait::eventually;

fn format_of(at: At) -> Value {
    serde_json::from_str::<Value>(&at.get("/v1/log/status").unwrap()).unwrap()["format_version"].take()
}

#[test]
fn copies_take_the_format_of_their_source() {
    let site = Site::new(Security::TlsAndKeys);
    let primary = site.start("primary", &["--format-version", "2"]);
    let url = primary.at.url();
    let replica = site.start("replica", &["--replica-of", &url]);
    for version in [2, 3] {
        site.run(&format!("cluster upgrade --to {version} --url {url}")).is(0, &[]);
        eventually(|| format_of(replica.at) == version);
        for (flag, backup) in [("", "directory"), ("--file ", "file")] {
            let copy = format!("{backup}-{version}");
            site.run(&format!("backup {url} {flag}{backup}")).is(0, &[]);
            site.run(&format!("restore {backup} --to {copy}")).is(0, &[]);
            assert_eq!(format_of(site.start(&copy, &[]).at), version, "{backup}");
            // A file that release 23ada547 can read shows version 2 only by its content.
            primary.at.redis().command(&["RPUSH", "list", "element"]).unwrap();
        }
    }
    let joined = site.start("joined", &["--join", &url]);
    eventually(|| format_of(joined.at) == 3);
}
