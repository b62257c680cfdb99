//! Producers and workers of BullMQ on a cluster. `EMBERKEEP_CLIENTS` is the directory that `.ci/clients/run --install` fills.

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use super::deployment::PATIENCE;
use crate::support::{Cluster, process::Process, security::PEM, wait::wait_up_to};

pub struct Jobs {
    process: Process,
    /// The files of the program, without their extension.
    records: PathBuf,
}

impl Jobs {
    pub fn start(cluster: &Cluster, name: &str, [user, password]: [&str; 2]) -> Jobs {
        let clients = PathBuf::from(env::var_os("EMBERKEEP_CLIENTS").expect("set EMBERKEEP_CLIENTS"));
        // Node.js looks for packages beside the script.
        let script = clients.join("node/jobs_cluster.mjs");
        fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/jobs/cluster.mjs"), &script).unwrap();
        let process = Process::start(
            Command::new("node")
                .current_dir(cluster.site.dir())
                .env("NODE_EXTRA_CA_CERTS", &PEM[0])
                .arg(script)
                .args([name, user, password])
                .args(cluster.iter().map(|node| node.resp.port().to_string())),
        );
        let jobs = Jobs { process, records: cluster.site.path(name) };
        jobs.wait_for_progress();
        jobs
    }

    /// The acknowledged jobs that wait for a restore.
    pub fn parked(&self) -> BTreeSet<String> {
        self.recorded("parked").into_iter().collect()
    }

    /// Waits until each of the eight queues has run another job. The name of a job begins with that of its queue.
    #[track_caller]
    pub fn wait_for_progress(&self) {
        let before = self.recorded("ran").len();
        wait_up_to(PATIENCE, "a job of each queue", || {
            let ran = self.recorded("ran");
            let queues = BTreeSet::from_iter(ran[before..].iter().map(|job| &job[..1]));
            (queues.len() == 8).then_some(()).ok_or(format!("only {queues:?} work"))
        });
    }

    /// Stops the program when its acknowledged jobs have run, and those in `due`.
    #[track_caller]
    pub fn finish(self, mut due: BTreeSet<String>) {
        due.extend(self.recorded("added"));
        wait_up_to(PATIENCE, "all jobs", || {
            let lost = &due - &BTreeSet::from_iter(self.recorded("ran"));
            lost.is_empty().then_some(()).ok_or(format!("{lost:?} did not run"))
        });
        let ran = self.recorded("ran");
        println!("all {} jobs ran, {} again", due.len(), ran.len() - BTreeSet::from_iter(&ran).len());
    }

    fn recorded(&self, kind: &str) -> Vec<String> {
        let text = fs::read_to_string(self.records.with_extension(kind)).unwrap_or_default();
        text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(String::from).collect()
    }
}

impl Drop for Jobs {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("--- BullMQ\n{}", self.process.output());
        }
    }
}
