//! Compares emberkeep, redis-server and valkey-server on Redis commands.
//!
//! ```text
//! cargo build --release && cargo run --release -p emberkeep-benches --bin compare --
//!     [--markdown] [--rounds 3] [--only always|interval|never|memory] [--quick]
//!     [--svg DIR: charts of the ratios] [--dir DIR: where the data is] [--secs 2: of one run]
//!     [--servers emberkeep,redis,valkey: the first is compared with each of the others; a path such as
//!         /tmp/valkey/valkey-server, which benches/valkey.sh leaves, names a program that is not installed]
//!     [--resp-threads N: of emberkeep]
//!     [--cells set-50x16-100,get-50x16-100: these only]
//!     [--threads 1: of the load] [--get-rate 5000: in the mixed case]
//! ```
//!
//! For each cell, all servers start over empty directories on the same disk and store the same keys. Then they are measured in
//! turns, and each round begins with another server. The load is `emberkeep bench` in a process of its own, so it is the same
//! for all servers and its CPU time is not counted. No server compacts its log meanwhile. Ratios are taken within a round. The
//! tables show the median of the rounds, and some of them the lowest and the highest.
//!
//! The mixed case: 50 connections store as fast as the server answers, each write durable, while 50 others read at a fixed
//! rate. The latency of a read counts from when the read was due.
//!
//! redis-benchmark is a second opinion for a few cells. `--servers redis,redis` shows the noise.

#![expect(clippy::disallowed_methods, reason = "a measurement reads the time and writes its charts")]

mod cell;
mod charts;
mod load;
mod mixed;
mod mode;
mod second;
mod subject;
mod tables;

use std::{
    io::{self, IsTerminal},
    path::PathBuf,
};

use emberkeep_benches::{
    profile,
    report::{self, Flags},
};

use crate::{
    cell::{Cell, Measured},
    mode::Mode,
    subject::Subject,
};

/// Keys that are stored and requested.
pub const KEYS: u64 = 100_000;

struct Options {
    rounds: usize,
    /// Seconds of one run.
    secs: f64,
    dir: PathBuf,
    /// Threads of the load.
    threads: u32,
    /// Reads per second in the mixed case.
    get_rate: u32,
    /// The first is compared with each of the others.
    servers: Vec<Subject>,
    modes: Vec<Mode>,
    cells: Vec<Cell>,
    svg: Option<PathBuf>,
    markdown: bool,
}

fn main() {
    let options = Options::parse();
    for &mode in &options.modes {
        println!("{}\n{}\n", report::circumstances("compare", mode.name()), options.conditions());
        let cells = options.measure_cells(mode);
        for (peer, subject) in options.servers.iter().enumerate().skip(1) {
            let names = [options.servers[0].name(), subject.name()];
            println!("{}", options.table("Throughput", mode, &tables::throughput(&cells, peer, names)));
            println!("{}", options.table("Latency", mode, &tables::latency(&cells, peer, names)));
            println!("{}", options.table("Cost", mode, &tables::cost(&cells, peer, names)));
            if let Some(dir) = &options.svg {
                charts::write(dir, mode, names, &cells, peer);
            }
        }
        println!(
            "{}",
            options.table("Second opinion: redis-benchmark", mode, &second::table(&options, mode, &cells))
        );
        if mode == Mode::Always {
            println!(
                "{}",
                options.table("Reads while writes saturate the disk", mode, &mixed::table(&options))
            );
        }
    }
}

impl Options {
    fn measure_cells(&self, mode: Mode) -> Vec<Measured> {
        let shown = io::stderr().is_terminal();
        let cells = self.cells.iter().enumerate().map(|(done, &cell)| {
            if shown {
                eprint!("\r{}: {done} of {} cells, {}\x1b[K", mode.name(), self.cells.len(), cell.text());
            }
            cell::measure(self, mode, cell)
        });
        let cells = cells.collect();
        if shown {
            eprintln!();
        }
        cells
    }

    fn table(&self, title: &str, mode: Mode, lines: &[Vec<String>]) -> String {
        report::table(&format!("{title}, `{}`", mode.name()), lines, self.markdown)
    }

    fn conditions(&self) -> String {
        format!(
            "{} rounds of {} s, {KEYS} keys of 16 bytes, data in {}; the load has {} thread(s). {}.",
            self.rounds,
            self.secs,
            self.dir.display(),
            self.threads,
            self.servers.iter().map(Subject::version).collect::<Vec<_>>().join("; "),
        )
    }

    fn parse() -> Options {
        let mut flags = Flags::parse("compare/main.rs");
        let quick = flags.switch("quick");
        let only = flags.take("only", String::new());
        let given = flags.take("servers", "emberkeep,redis,valkey".to_owned());
        let resp_threads = flags.take("resp-threads", String::new());
        let cells = flags.take("cells", String::new());
        let svg = flags.take("svg", String::new());
        if !svg.is_empty() {
            profile::require_release("--svg");
        }
        let options = Options {
            rounds: flags.take("rounds", if quick { 1 } else { 3 }).max(1),
            secs: flags.take("secs", if quick { 1.0 } else { 2.0 }),
            dir: flags.take("dir", std::env::temp_dir()),
            threads: flags.take("threads", 1),
            get_rate: flags.take("get-rate", 5_000),
            servers: servers(&given, resp_threads.parse().ok()),
            modes: Mode::ALL.into_iter().filter(|mode| only.is_empty() || mode.name() == only).collect(),
            cells: cell::all(quick).into_iter().filter(|c| cells.is_empty() || c.is_in(&cells)).collect(),
            svg: (!svg.is_empty()).then(|| svg.into()),
            markdown: flags.markdown(),
        };
        if options.modes.is_empty() || options.cells.is_empty() || options.servers.is_empty() {
            eprintln!(
                "nothing to measure: --only takes always, interval, never or memory, --cells what the head of \
                       benches/src/bin/compare/main.rs shows, --servers emberkeep, redis and valkey"
            );
            std::process::exit(2);
        }
        options
    }
}

/// The servers of the list that can be started. Reports the others on stderr.
fn servers(given: &str, resp_threads: Option<u32>) -> Vec<Subject> {
    let subjects = given.split(',').map(|given| Subject::parse(given, resp_threads));
    subjects.filter_map(|subject| subject.inspect_err(|why| eprintln!("left out: {why}")).ok()).collect()
}
