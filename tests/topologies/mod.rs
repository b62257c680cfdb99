//! Every tool on every topology, plain and with TLS and keys, while clients write and slots move. Afterwards all keys are compared.

#![expect(clippy::disallowed_methods, reason = "these tests look at real processes and files from outside")]

mod backups;
mod bucket;
mod collections;
mod contents;
mod deployment;
mod flaky_store;
mod foreign;
mod formats;
mod moving;
mod readers;
mod scale;
mod sizes;
mod snapshots;

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use self::{
    contents::{Contents, LIVE_LEN, compare, of_live, without_drift},
    deployment::{Deployment, Topology},
};
use crate::support::{
    Endpoint, Run, Security, Site, Writer,
    book::Ack,
    endpoint::key_target,
    process::{Process, tool_timeout},
};

/// A way to copy all data out of a topology, and back into servers.
struct Tool {
    name: &'static str,
    /// Reads the topology, through `URL` or `REDIS`.
    out: &'static str,
    /// Makes the directory `copy`, or fills the empty server `TARGET`. Empty: `out` has filled it.
    back: &'static str,
}

const TOOLS: [Tool; 6] = [
    Tool { name: "backup", out: "backup URL out/backups", back: "restore out/backups --to copy" },
    Tool { name: "next backup", out: "backup URL out/backups", back: "restore out/backups --to copy" },
    Tool { name: "backup --file", out: "backup URL --file out/all", back: "restore out/all --to copy" },
    Tool {
        name: "export RDB",
        out: "export out/all --format rdb --from REDIS",
        back: "import out/all --to TARGET",
    },
    Tool {
        name: "export NDJSON",
        out: "export out/all --format ndjson --from REDIS",
        back: "import out/all --to TARGET",
    },
    Tool { name: "import from it", out: "import REDIS --to TARGET", back: "" },
];

/// A successful run of a tool.
struct Measured {
    run: Run,
    took: Duration,
    /// The tool's peak resident memory.
    peak_bytes: u64,
    /// The 99th percentile of the writes meanwhile.
    p99: Option<Duration>,
}

#[track_caller]
fn measure(site: &Site, line: &str) -> Measured {
    const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
    let (begun, mut tool, mut peak_bytes) = (Instant::now(), Process::start(&mut site.tool(line)), 0);
    while let Some(bytes) = tool.memory("VmHWM") {
        assert!(begun.elapsed() < tool_timeout(), "{line} did not end: {}", tool.output());
        peak_bytes = bytes;
        thread::sleep(SAMPLE_INTERVAL);
    }
    let run = tool.end();
    run.ok().expect(line);
    Measured { run, took: begun.elapsed(), peak_bytes, p99: None }
}

/// The result of `work`, and the 99th percentile of the writes meanwhile.
fn with_p99<T>(writer: &Writer, work: impl FnOnce() -> T) -> (T, Duration) {
    writer.load.take();
    let (result, mut latencies) = (work(), writer.load.take());
    latencies.sort();
    (result, latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default())
}

/// A topology with known data.
struct Trial {
    site: Site,
    live: Deployment,
    filled: Contents,
    /// The writes of the clients that have ended.
    written: Vec<Ack>,
    /// The measurements, by the name of the tool.
    measured: Vec<(String, Measured)>,
}

impl Trial {
    /// Fills the topology with `import`, from a single server with `bulk` large values.
    fn begin(site: Site, topology: Topology, bulk: usize) -> Trial {
        fs::create_dir_all(site.path("out")).unwrap();
        let (live, seed) = (Deployment::start(&site, topology), site.start("seed", &["--memory-only"]));
        let mut seeded = contents::fill(&mut seed.connect(), bulk);
        seeded.extend(contents::add_collections(&mut seed.connect(), true));
        let line = format!("import {} --to {}", seed.redis_url(), live.entry().redis_url());
        let mut trial = Trial { site, live, filled: Contents::new(), written: vec![], measured: vec![] };
        let import = trial.busy(|trial, _| measure(&trial.site, &line));
        trial.filled = trial.live.contents();
        compare(
            "import",
            without_drift(trial.filled.clone(), &seeded, trial.live.delay + import.took),
            &seeded,
        );
        trial.filled.retain(|key, _| seeded.contains_key(key));
        trial.measured.push(("import into it".to_owned(), import));
        trial
    }

    /// Runs `work` while a client writes, and slots move back and forth.
    fn busy<T>(&mut self, work: impl FnOnce(&Trial, &Writer) -> T) -> T {
        let prefix = format!("live:{}", self.written.len());
        let writer = Writer::start(&prefix, [self.live.nodes[0].client()], &[], LIVE_LEN);
        writer.load.set_pause(Duration::from_millis(10));
        let (result, book) = self.live.moving(Duration::ZERO, || {
            let result = work(self, &writer);
            // The tool has not left the writes blocked.
            writer.load.wait_for_more(1);
            (result, writer.finish())
        });
        self.written.extend(book.acknowledged);
        result
    }

    /// Waits until a node has the earlier writes and these `recent` ones. Returns what a copy of it must have from now on.
    fn visible_on(&self, node: Endpoint, recent: &[Ack]) -> Contents {
        let keys = self.written.iter().chain(recent).map(|ack| ack.key.as_str());
        node.insist("GET", &key_target(keys.clone().next_back().unwrap()), b"");
        let mut expected = self.filled.clone();
        expected.extend(keys.map(|key| ((0, key.into()), of_live(key.as_bytes()))));
        expected
    }

    fn check(&mut self, tool: &Tool) {
        let target = (tool.out.contains("TARGET") || tool.back.contains("TARGET"))
            .then(|| self.site.start("copy", &["--memory-only"]));
        let (entry, to) =
            (self.live.entry(), target.as_ref().map(|target| target.redis_url()).unwrap_or_default());
        let [out, back] = [tool.out, tool.back].map(|line| {
            line.replace("URL", &entry.url()).replace("REDIS", &entry.redis_url()).replace("TARGET", &to)
        });
        let (expected, (out, p99)) = self.busy(|trial, writer| {
            let recent = writer.book().acknowledged.clone();
            (trial.visible_on(entry, &recent), with_p99(writer, || measure(&trial.site, &out)))
        });
        let Trial { site, live, filled, measured, .. } = self;
        let delay = live.delay + if back.is_empty() { out.took } else { Duration::ZERO };
        measured.push((tool.name.to_owned(), Measured { p99: Some(p99), ..out }));
        if !back.is_empty() {
            let back = measure(site, &back);
            let output = back.run.text();
            assert!(
                target.is_none() || output.contains("already there  0"),
                "a key is twice in the file: {output}"
            );
            measured.push((format!("{}, back", tool.name), back));
        }
        let found = match target {
            Some(target) => contents::read([target.connect()]),
            None => {
                let restored = Deployment::restored(site, "copy");
                assert_eq!(restored.topology == Topology::TwoSets, live.topology == Topology::TwoSets);
                restored.contents()
            }
        };
        let is_exact = live.topology == Topology::Node && !tool.back.is_empty();
        compare(tool.name, if is_exact { found } else { without_drift(found, filled, delay) }, &expected);
        ["copy", "out/all"]
            .into_iter()
            .filter(|name| site.path(name).exists())
            .for_each(|name| site.remove(name));
    }

    /// The tools and the copies have changed nothing, and the tools that only ask get their answers.
    fn end(self) -> Vec<(String, Measured)> {
        let entry = self.live.entry();
        compare(
            "the original",
            without_drift(self.live.contents(), &self.filled, self.live.delay),
            &self.visible_on(entry, &[]),
        );
        for tool in ["health --ready", "cluster status", "key list"] {
            self.site.run(&format!("{tool} --url {}", entry.url())).is(0, &[]);
        }
        self.measured
    }
}

fn every_tool(topology: Topology, security: Security) {
    let mut trial = Trial::begin(Site::with(security), topology, 50);
    TOOLS.iter().for_each(|tool| trial.check(tool));
    trial.end();
}

macro_rules! table {
    ($($(#[$more:meta])* $name:ident: $topology:ident, $security:ident;)*) => {$(
        #[test]
        $(#[$more])*
        fn $name() {
            every_tool(Topology::$topology, Security::$security);
        }
    )*};
}

table! {
    every_tool_on_a_node: Node, Plain;
    every_tool_on_a_node_with_tls_and_keys: Node, MutualTls;
    every_tool_on_a_replica: Replica, Plain;
    every_tool_on_a_replica_with_tls_and_keys: Replica, MutualTls;
    every_tool_on_a_set: Set, Plain;
    every_tool_on_a_set_with_tls_and_keys: Set, MutualTls;
    #[ignore = "would starve the tests beside it: .ci/run clusters"]
    every_tool_on_a_cluster: TwoSets, Plain;
    #[ignore = "would starve the tests beside it: .ci/run clusters"]
    every_tool_on_a_cluster_with_tls_and_keys: TwoSets, MutualTls;
}
