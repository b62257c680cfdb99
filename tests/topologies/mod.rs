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
mod site;
mod snapshots;

use std::time::Duration;

use self::{
    contents::{Contents, compare, without_drift},
    deployment::{Deployment, Load, Topology},
    site::{Run, Security, Site},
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

/// A run of a tool, and the 99th percentile of the writes meanwhile.
struct Measured {
    name: String,
    run: Run,
    p99: Option<Duration>,
}

/// A topology with known data.
struct Trial {
    site: Site,
    live: Deployment,
    filled: Contents,
    load: Load,
    measured: Vec<Measured>,
}

impl Trial {
    /// Fills it with `import`, from a single server with so many large values.
    fn begin(site: Site, topology: Topology, bulk: usize) -> Trial {
        let (live, seed, load) =
            (Deployment::start(&site, topology), site.start("seed", &["--memory-only"]), Load::default());
        let mut filled = contents::fill(&mut seed.at.redis(), bulk);
        filled.extend(contents::add_collections(&mut seed.at.redis(), true));
        let line = format!("import {} --to {}", seed.at.redis_url(), live.entry().redis_url());
        let run = live.busy(&load, || site.run(&line).is(0, &[]));
        let mut imported = live.contents();
        compare("import", without_drift(imported.clone(), &filled, live.delay + run.took), &filled, 0);
        imported.retain(|key, _| filled.contains_key(key));
        let filled = imported;
        Trial {
            site,
            live,
            filled,
            load,
            measured: vec![Measured { name: "import into it".to_owned(), run, p99: None }],
        }
    }

    fn check(&mut self, tool: &Tool) {
        let Trial { site, live, filled, load, measured } = self;
        let target = (tool.out.contains("TARGET") || tool.back.contains("TARGET"))
            .then(|| site.start("copy", &["--memory-only"]));
        let (entry, to) =
            (live.entry(), target.as_ref().map(|target| target.at.redis_url()).unwrap_or_default());
        let run = |line: &str| {
            site.run(
                &line
                    .replace("URL", &entry.url())
                    .replace("REDIS", &entry.redis_url())
                    .replace("TARGET", &to),
            )
            .is(0, &[])
        };
        let written = live.busy(load, || {
            let written = load.visible_on(entry);
            load.take_p99();
            measured.push(Measured {
                name: tool.name.to_owned(),
                run: run(tool.out),
                p99: Some(load.take_p99()),
            });
            written
        });
        if !tool.back.is_empty() {
            let back = run(tool.back);
            assert!(
                target.is_none() || back.output.contains("already there  0"),
                "a key is twice in the file: {}",
                back.output
            );
            measured.push(Measured { name: format!("{}, back", tool.name), run: back, p99: None });
        }
        let found = match target {
            Some(target) => contents::read([target.at.redis()]),
            None => {
                let restored = Deployment::restored(site, "copy");
                assert_eq!(restored.topology == Topology::TwoSets, live.topology == Topology::TwoSets);
                restored.contents()
            }
        };
        let is_exact = live.topology == Topology::Node && !tool.back.is_empty();
        let import = if tool.back.is_empty() { measured.last().unwrap().run.took } else { Duration::ZERO };
        compare(
            tool.name,
            if is_exact { found } else { without_drift(found, filled, live.delay + import) },
            filled,
            written,
        );
        ["copy", "out/all"]
            .into_iter()
            .filter(|name| site.path(name).exists())
            .for_each(|name| site.remove(name));
    }

    /// The tools and the copies have changed nothing, and the tools that only ask get their answers.
    fn end(self) -> Vec<Measured> {
        let entry = self.live.entry();
        compare(
            "the original",
            without_drift(self.live.contents(), &self.filled, self.live.delay),
            &self.filled,
            self.load.visible_on(entry),
        );
        for tool in ["health --ready", "cluster status", "key list"] {
            self.site.run(&format!("{tool} --url {}", entry.url())).is(0, &[]);
        }
        self.measured
    }
}

fn every_tool(topology: Topology, security: Security) {
    let mut trial = Trial::begin(Site::new(security), topology, 50);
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
    every_tool_on_a_node_with_tls_and_keys: Node, TlsAndKeys;
    every_tool_on_a_replica: Replica, Plain;
    every_tool_on_a_replica_with_tls_and_keys: Replica, TlsAndKeys;
    every_tool_on_a_set: Set, Plain;
    every_tool_on_a_set_with_tls_and_keys: Set, TlsAndKeys;
    #[ignore = "would starve the tests beside it: .ci/run clusters"]
    every_tool_on_a_cluster: TwoSets, Plain;
    #[ignore = "would starve the tests beside it: .ci/run clusters"]
    every_tool_on_a_cluster_with_tls_and_keys: TwoSets, TlsAndKeys;
}
