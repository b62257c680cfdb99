//! Prints the figures of `docs/benchmarks.md` for operations under load. The tests assert no timing, only that the operations finish
//! and lose no write.

use std::{
    env,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use crate::support::{
    Cluster, Load, Site, Writer,
    book::noise,
    cluster::is_balanced,
    endpoint::{QUORUM, key_target},
    node::DEFAULT_ELECTION_TIMEOUT,
    wait::wait_for,
};

const FLAGS: &[&str] = &["--max-memory=2GiB", "--compress=none", DEFAULT_ELECTION_TIMEOUT];
const VALUE_LEN: usize = 100_000;
const VALUES: usize = 10_000;
const CLIENTS: usize = 8;
/// All clients together write 20 MB a second.
const WRITE_EVERY: Duration = Duration::from_millis(40);
const CONTROL: Duration = Duration::from_secs(20);

#[test]
#[ignore = "needs an optimised server: .ci/deep operations_scale"]
fn a_dead_member_with_a_gigabyte_is_replaced_under_load() {
    let mut set = filled_set();
    let new = set.plan_spare();
    set[new].spawn();
    set[2].kill();
    under_load(&mut set, "replacement", "busy", |set| {
        set[0].run(&format!("cluster replace node2 {}", set[new].url())).is(0, &[]);
    });
}

#[test]
#[ignore = "needs an optimised server: .ci/deep operations_scale"]
fn half_of_a_gigabyte_moves_under_load_with_a_busy_slot() {
    // Every cluster of two sets has the same map.
    let tag = Cluster::of(&[1, 1], &[]).key_of_set(2);
    let mut cluster = filled_set();
    under_load(&mut cluster, "move", &tag, |cluster| {
        cluster.join(3, FLAGS);
        cluster[0].wait_json(Duration::from_mins(10), "/cluster/status", "the move", |status| {
            is_balanced(status, &[1, 1])
        });
    });
    assert_eq!(cluster.key_of_set(2), tag);
}

fn filled_set() -> Cluster {
    let mut site = Site::new();
    site.binary = env::var_os("EMBERKEEP_SCALE_BINARY").map_or(site.binary, PathBuf::from);
    let set = Cluster::plan(&site, &[3], FLAGS).start();
    set.transfer(0);
    let (mut client, value) = (set[0].client(), noise(1, VALUE_LEN));
    for n in 0..VALUES {
        wait_for("a write", || client.ok("PUT", &key_target(&format!("key{n}")), &[], &value));
    }
    set
}

/// Measures the load alone, and then beside the operation. A quarter of it goes to the slot of `tag`.
fn under_load(cluster: &mut Cluster, name: &str, tag: &str, operation: impl FnOnce(&mut Cluster)) {
    let checked = Writer::start("checked", [cluster[0].client()], &[QUORUM], 100);
    let mut load = Load::new(Duration::ZERO);
    for _ in 0..CLIENTS {
        let (mut client, value, tag) = (cluster[0].client(), noise(2, VALUE_LEN), tag.to_owned());
        load.spawn(move |thread, attempt| {
            let n = (attempt * CLIENTS + thread) % VALUES;
            let key = if thread < CLIENTS / 4 { format!("%7B{tag}%7D{}", n % 20) } else { format!("key{n}") };
            let begun = Instant::now();
            wait_for("a write", || client.ok("PUT", &key_target(&key), &[], &value));
            let took = begun.elapsed();
            thread::sleep(WRITE_EVERY.saturating_sub(took));
            Some(took)
        });
    }
    thread::sleep(CONTROL);
    report(&format!("control of the {name}"), CONTROL, load.take());
    let begun = Instant::now();
    operation(cluster);
    report(name, begun.elapsed(), load.finish());
    checked.finish().verify(cluster[0].at, &[QUORUM]);
    assert_eq!(cluster[0].versions().keys().filter(|key| key.starts_with("key")).count(), VALUES);
}

fn report(name: &str, took: Duration, mut writes: Vec<Duration>) {
    writes.sort();
    let rate = (writes.len() * VALUE_LEN) as f64 / 1e6 / took.as_secs_f64();
    let (p99, longest) = (writes[writes.len() * 99 / 100], writes[writes.len() - 1]);
    println!("result: {name}: {took:.1?} at {rate:.1} MB/s, p99 {p99:.0?}, longest write {longest:.0?}");
}
