//! Every tool with much data and the shipped binary. The test prints the time and the memory of each tool, and the latency of writes
//! beside it.

use std::{
    env,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use super::{Measured, TOOLS, Topology, Trial, contents::BULK_LEN, with_p99};
use crate::support::{Security, Site, budget};

const TOOL_BYTES_MAX: u64 = 200 << 20;
const BASELINE: Duration = Duration::from_secs(4);

/// `EMBERKEEP_SCALE` lists the runs, such as `Node:500,Set:500`, each with its megabytes. `EMBERKEEP_SCALE_OUT` puts the
/// backups and exports on another file system than the servers.
#[test]
#[ignore = "takes half an hour: .ci/deep scale"]
fn every_tool_with_much_data() {
    budget::reserve_all();
    println!("topology,megabytes,tool,seconds,peak_mib,p99_ms,p99_ms_without_it");
    for run in env::var("EMBERKEEP_SCALE").unwrap().split(',') {
        let (name, megabytes) = run.split_once(':').unwrap();
        let all = [Topology::Node, Topology::Replica, Topology::Set, Topology::TwoSets];
        let topology = all.into_iter().find(|topology| format!("{topology:?}") == name).unwrap();
        let mut site = Site::with(Security::MutualTls);
        site.binary = env::var_os("EMBERKEEP_SCALE_BINARY").unwrap().into();
        site.flags = vec!["--max-memory=8GiB".into()];
        let elsewhere = env::var_os("EMBERKEEP_SCALE_OUT").map(|dir| tempfile::tempdir_in(dir).unwrap());
        if let Some(elsewhere) = &elsewhere {
            std::os::unix::fs::symlink(elsewhere.path(), site.path("out")).unwrap();
        }
        let mut trial =
            Trial::begin(site, topology, megabytes.parse::<usize>().unwrap() * 1_000_000 / BULK_LEN);
        // Measured before each tool, because the disk of a shared machine changes its speed.
        let mut baselines = TOOLS.each_ref().map(|tool| {
            // Unwritten data of the last tool would slow the baseline.
            assert!(Command::new("sync").status().unwrap().success());
            thread::sleep(BASELINE / 2);
            let ((), p99) = trial.busy(|_, writer| with_p99(writer, || thread::sleep(BASELINE)));
            trial.check(tool);
            p99
        });
        baselines.sort();
        let baseline = baselines[baselines.len() / 2];
        // Measures the cost of any program that keeps two cores busy, as a tool and the thread that answers it do.
        let spin = || {
            let end = Instant::now() + 2 * BASELINE;
            thread::scope(|scope| [(); 2].map(|()| scope.spawn(|| while Instant::now() < end {})).map(drop));
        };
        let ((), floor) = trial.busy(|_, writer| with_p99(writer, spin));
        let ms = |latency: Duration| format!("{:.1}", latency.as_secs_f64() * 1000.0);
        println!("{name},{megabytes},two busy threads,,,{},{}", ms(floor), ms(baseline));
        let measured = trial.end();
        for (tool, Measured { took, peak_bytes, p99, .. }) in &measured {
            let latencies = p99.map_or_else(|| ",".to_owned(), |p99| format!("{},{}", ms(p99), ms(baseline)));
            println!(
                "{name},{megabytes},\"{tool}\",{:.1},{},{latencies}",
                took.as_secs_f64(),
                peak_bytes >> 20
            );
        }
        assert!(
            measured.iter().all(|(_, one)| (1..TOOL_BYTES_MAX).contains(&one.peak_bytes)),
            "a tool needs too much memory"
        );
    }
}
