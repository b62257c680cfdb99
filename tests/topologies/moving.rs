//! A tool reads a cluster more slowly than its slots move.

use std::time::Duration;

use super::{Deployment, Security, Site, Topology, compare, contents, without_drift};

/// Slots change their set every second or so, and the import needs longer than that to copy their keys. The test has no writing
/// client, which would add keys faster than the import copies them.
#[test]
#[ignore = "would starve the tests beside it: .ci/run clusters"]
fn a_slow_import_ends_although_slots_keep_moving() {
    let site = Site::new(Security::Plain);
    let (live, seed) = (Deployment::start(&site, Topology::TwoSets), site.start("seed", &["--memory-only"]));
    let filled = contents::fill(&mut seed.at.redis(), 0);
    let (from, target) = (live.entry().redis_url(), site.start("copy", &["--memory-only"]));
    let first = site.run(&format!("import {} --to {from}", seed.at.redis_url())).is(0, &[]);
    let line = format!("import {from} --to {} --rate 60", target.at.redis_url());
    let second = live.moving(Duration::from_secs(1), || site.run(&line).is(0, &[]));
    let delay = live.delay + first.took + second.took;
    compare("import", without_drift(contents::read([target.at.redis()]), &filled, delay), &filled, 0);
}
