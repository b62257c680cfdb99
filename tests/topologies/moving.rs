//! A tool reads a cluster more slowly than its slots move.

use std::time::Duration;

use super::{Deployment, Topology, compare, contents, measure, without_drift};
use crate::support::Site;

/// Slots change their set every second or so, and the import needs longer than that to copy their keys. The test has no writing
/// client, which would add keys faster than the import copies them.
#[test]
#[ignore = "would starve the tests beside it: .ci/run clusters"]
fn a_slow_import_ends_although_slots_keep_moving() {
    let site = Site::new();
    let (live, seed) = (Deployment::start(&site, Topology::TwoSets), site.start("seed", &["--memory-only"]));
    let filled = contents::fill(&mut seed.connect(), 0);
    let (from, target) = (live.entry().redis_url(), site.start("copy", &["--memory-only"]));
    let first = measure(&site, &format!("import {} --to {from}", seed.redis_url()));
    let line = format!("import {from} --to {} --rate 60", target.redis_url());
    let second = live.moving(Duration::from_secs(1), || measure(&site, &line));
    let delay = live.delay + first.took + second.took;
    compare("import", without_drift(contents::read([target.connect()]), &filled, delay), &filled);
}
