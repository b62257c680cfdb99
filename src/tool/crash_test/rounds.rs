//! Rounds of start, load and end over one directory.
//!
//! A round: sometimes a few starts that are killed early; a start; a read of every key, checked against all rounds
//! before; load; and an end by SIGKILL, by SIGTERM under load, or by SIGTERM with SIGKILL soon after. The run ends
//! with two more starts, each with a read of every key and a clean stop.
//!
//! The first broken promise ends the run.

mod set;

use std::{
    ffi::OsString,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::SeqCst},
    time::{Duration, Instant},
};

use super::{
    Broken, Counts, Finding, Options, Verdict,
    clock::{Clock, Moment},
    draw::Mix,
    end::{self, End},
    history::{Call, Outcome},
    judge::{Judge, Judged, Piece},
    linear::Ending,
    load::{self, Shared},
    random::Random,
    scratch::Scratch,
    server::{Server, is_for_lack_of_means},
};
use crate::{
    error::{Code, Error, Result},
    node::Fsync,
    replies::marks::{AFTER_CLEAN_STOP, SNAPSHOT_LOADED},
};

/// The longest values of a usual round, and of one that makes the log rotate.
const VALUE_LEN_MAX: u64 = 8 << 10;
const HEAVY_VALUE_LEN_MAX: u64 = 512 << 10;

/// Runs all rounds; `progress` gets the counts after each. Ends early when `interrupted` completes: then the server
/// is killed, and there is no verdict.
///
/// The scratch directory is removed if every promise held, and kept if not.
///
/// # Errors
/// `InvalidArgument` for options out of range. Otherwise there is no result: the run is interrupted, the scratch
/// directory or the program cannot be used, or the server's disk is full or fails.
pub fn run(
    options: Options,
    progress: &mut dyn FnMut(&Counts),
    interrupted: impl Future<Output = ()>,
) -> Result<Verdict> {
    options.validate()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| Error::new(Code::Io, format!("cannot start a runtime: {e}")))?;
    let scratch = Scratch::create(&options.scratch, options.seed)?;
    let mut run = Run::new(options, &scratch);
    let ended = runtime.block_on(async {
        tokio::select! {
            // Polled first, so that signals are handled before a server is started, and none is left behind.
            biased;
            () = interrupted => Err(Stop::Interrupted),
            ended = run.all(progress) => ended,
        }
    });
    match ended {
        Ok(()) => {
            scratch.remove()?;
            Ok(Verdict::new(run.options.seed, run.counts, Vec::new(), None))
        }
        Err(Stop::Broken(broken)) => {
            let (history, said) = (run.history_of(&broken), run.said.clone());
            let found: String = broken.iter().map(|finding| format!("{finding:?}\n")).collect();
            let texts = [("found.txt", &*found), ("history.txt", &*history), ("server-said.txt", &*said)];
            let kept = scratch.keep(&texts)?;
            Ok(Verdict::new(run.options.seed, run.counts, broken, Some(kept)))
        }
        Err(Stop::Trouble(why)) => {
            let kept = scratch.keep(&[("server-said.txt", &*run.said)])?;
            Err(Error::new(Code::Io, format!("{why}; all files are kept in {}", kept.display())))
        }
        Err(Stop::Interrupted) => {
            scratch.remove()?;
            Err(Error::new(Code::Io, "interrupted: there is no result"))
        }
    }
}

impl Options {
    fn validate(&self) -> Result<()> {
        let clients_max = super::CLIENTS_MAX;
        if !(1..=clients_max).contains(&self.clients) {
            return Err(Error::invalid(format!(
                "clients must be from 1 to {clients_max}, got={}",
                self.clients
            )));
        }
        if self.modes.is_empty() || self.keys == 0 {
            return Err(Error::invalid("at least one mode and one key are needed"));
        }
        Ok(())
    }
}

/// Why the rounds end early.
enum Stop {
    Broken(Vec<Finding>),
    /// The run cannot continue, though no promise is broken.
    Trouble(String),
    Interrupted,
}

type RoundResult<T = ()> = std::result::Result<T, Stop>;

struct Run {
    options: Options,
    data_dir: OsString,
    random: Random,
    shared: Arc<Shared>,
    judge: Judge,
    counts: Counts,
    /// Whether the next start must report a clean stop; `None` if both are right.
    clean: Option<bool>,
    /// How long the last start took: a kill during a start comes within that.
    start_took: Duration,
    /// The output of the last server.
    said: String,
    /// The calls of the last piece, and of the one before.
    calls: Vec<Call>,
    earlier: Vec<Call>,
    /// Microseconds from the death of a primary to the next write, sorted.
    failovers: Vec<Moment>,
}

impl Run {
    fn new(options: Options, scratch: &Scratch) -> Run {
        Run {
            data_dir: scratch.data_dir().into(),
            random: Random::new(options.seed),
            shared: Arc::new(Shared::new(
                Clock::start(),
                options.keys,
                options.set.as_ref().is_some_and(|set| set.sets > 1),
            )),
            judge: Judge::new(options.keys, options.evicts, options.set.is_none()),
            counts: Counts::default(),
            clean: None,
            start_took: Duration::from_millis(100),
            said: String::new(),
            calls: Vec::new(),
            earlier: Vec::new(),
            failovers: Vec::new(),
            options,
        }
    }

    async fn all(&mut self, progress: &mut dyn FnMut(&Counts)) -> RoundResult {
        if let Some(set) = self.options.set.take() {
            return self.all_with_set(set, progress).await;
        }
        let begun = Instant::now();
        while self.goes_on(begun) {
            let mode = self.options.modes[self.counts.rounds as usize % self.options.modes.len()];
            self.round(mode).await?;
            self.counts.rounds += 1;
            progress(&self.counts);
        }
        // Checks what the last round has left, and again after a clean stop.
        for _ in 0..2 {
            let (server, _) = self.start_and_verify(self.options.modes[0]).await?;
            self.end_of(server, End::Terminate, self.options.modes[0], Vec::new()).await?;
        }
        Ok(())
    }

    fn goes_on(&self, begun: Instant) -> bool {
        self.counts.rounds < self.options.rounds
            && self.options.stop_after.is_none_or(|most| begun.elapsed() < most)
    }

    async fn round(&mut self, mode: Fsync) -> RoundResult {
        if self.random.chance(30) {
            self.kill_some_starts(mode).await?;
        }
        let (server, address) = self.start_and_verify(mode).await?;
        let heavy = self.is_heavy();
        let moment = end::Moment::draw(&mut self.random, heavy, self.options.load_max);
        let drawn = End::draw(&mut self.random);
        // The first end is always a kill under load, so that even one round tests something.
        let end = if self.counts.kills_under_load == 0 { End::Kill } else { drawn };
        let value_len_max = if heavy { HEAVY_VALUE_LEN_MAX } else { VALUE_LEN_MAX };
        let clients: Vec<_> = (0..self.options.clients)
            .map(|n| {
                let mix = Mix {
                    value_len_max,
                    mostly_reads: n == 0 && self.options.clients > 1,
                    changes_nothing: false,
                };
                let (shared, random) = (self.shared.clone(), self.random.part(n.into()));
                tokio::task::spawn_blocking(move || load::work(shared, address, random, mix))
            })
            .collect();
        if self.random.chance(30) {
            let shared = self.shared.clone();
            tokio::task::spawn_blocking(move || load::save(&shared, address));
        }
        let ambushed = end::wait(&moment, &self.shared, self.data_dir.as_ref()).await;
        let end = if ambushed { End::KillInCheckpoint } else { end };
        self.end_of(server, end, mode, clients).await
    }

    /// Starts that are killed while they recover, or just when they begin to serve.
    async fn kill_some_starts(&mut self, mode: Fsync) -> RoundResult {
        for _ in 0..self.random.within(1..4) {
            let mut server = self.start(mode)?;
            let latest = self.start_took.as_micros() as u64 * 3 / 2;
            tokio::time::sleep(Duration::from_micros(self.random.within(0..latest.max(1)))).await;
            let killed = server.kill();
            self.said = server.output();
            let status = killed.map_err(|e| trouble("cannot kill the server", &e))?;
            if status.code().is_some() {
                let why = format!("a start ended by itself with {status}, its output:\n{}", self.said);
                return Err(self.start_failed(status.code(), why));
            }
            self.counts.kills_in_recovery += 1;
            // The killed start may or may not have begun a new term.
            self.clean = self.clean.filter(|clean| !clean);
        }
        Ok(())
    }

    fn is_heavy(&self) -> bool {
        let every = self.options.heavy_every;
        every > 0 && self.counts.rounds % every == every - 1
    }

    /// The codecs alternate, so that each one reads values of the others. Heavy rounds do not compress, because they
    /// are to fill the log.
    fn codec(&self) -> &'static str {
        if self.is_heavy() { "none" } else { ["zstd", "gzip", "none"][(self.counts.rounds % 3) as usize] }
    }

    fn start(&self, mode: Fsync) -> RoundResult<Server> {
        let flags = [
            "serve",
            "--port",
            "0",
            "--resp-port",
            "off",
            "--compress",
            self.codec(),
            "--fsync",
            mode.as_str(),
            "--data-dir",
        ];
        let fixed = flags.map(OsString::from);
        let arguments =
            fixed.into_iter().chain([self.data_dir.clone()]).chain(self.options.server_flags.iter().cloned());
        Server::start(&self.options.program, arguments).map_err(|e| trouble("cannot start the server", &e))
    }

    async fn start_and_verify(&mut self, mode: Fsync) -> RoundResult<(Server, SocketAddr)> {
        let begun = Instant::now();
        let mut server = self.start(mode)?;
        let address = server.address_async().await;
        self.start_took = begun.elapsed();
        self.said = server.output();
        let address = match address {
            Ok(address) => address,
            Err(why) => {
                let ended = tokio::time::timeout(Duration::from_secs(1), server.wait_async()).await;
                let code = ended.ok().and_then(|ended| ended.ok()?.code());
                return Err(self.start_failed(code, why));
            }
        };
        self.counts.longest_restart_ms =
            self.counts.longest_restart_ms.max(self.start_took.as_millis() as u64);
        self.counts.snapshots_loaded += u64::from(self.said.contains(SNAPSHOT_LOADED));
        let said_clean = self.said.contains(AFTER_CLEAN_STOP);
        if self.clean.is_some_and(|clean| clean != said_clean) {
            let text = format!("the last stop was clean={:?}, the start reports otherwise", self.clean);
            return Err(self.server_broken(text));
        }
        self.read_all(&[address]).await;
        let judged = self.judge(Piece::Start, mode);
        self.said = server.output();
        self.settle(judged)?;
        Ok((server, address))
    }

    /// Reads every key once. Each client begins with another one of these nodes.
    async fn read_all(&mut self, nodes: &[SocketAddr]) {
        // A busy replica set may elect another primary at any time. The old one closes connections while it loads its
        // data again.
        self.shared.ending.store(self.counts.set.is_some(), SeqCst);
        self.shared.bytes.store(0, SeqCst);
        self.shared.versions.lock().age();
        let parts = self.options.clients;
        let readers = (0..parts).map(|n| {
            let (shared, nodes) = (self.shared.clone(), nodes.to_vec());
            tokio::task::spawn_blocking(move || load::read(&shared, &nodes, n, parts))
        });
        self.take(joined(readers.collect()).await);
        self.counts.verified += self.calls.len() as u64;
    }

    fn take(&mut self, calls: Vec<Call>) {
        self.earlier = std::mem::replace(&mut self.calls, calls);
    }

    /// Ends the server, and judges the replies to its clients.
    async fn end_of(
        &mut self,
        mut server: Server,
        end: End,
        mode: Fsync,
        clients: Vec<tokio::task::JoinHandle<Vec<Call>>>,
    ) -> RoundResult {
        self.shared.ending.store(true, SeqCst);
        let ended = end::finish(&mut server, end).await;
        let at = self.shared.clock.now();
        self.take(joined(clients).await);
        self.said = server.output();
        close_open_calls(&mut self.calls, at);
        let stopped = ended.map_err(|failed| self.failed(failed))?;
        self.clean = match (end, stopped) {
            (_, true) => Some(true),
            // The clean mark may have been written just before the kill.
            (End::TerminateThenKill(_), false) => None,
            _ => Some(false),
        };
        self.count_end(end, stopped);
        let ending = if stopped { Ending::Stopped } else { Ending::Killed };
        let judged = self.judge(Piece::Load(ending), mode);
        self.settle(judged)
    }

    fn count_end(&mut self, end: End, stopped: bool) {
        let counts = &mut self.counts;
        match (end, stopped) {
            (_, true) => counts.clean_stops += 1,
            (End::TerminateThenKill(_), false) => counts.kills_in_shutdown += 1,
            (End::KillInCheckpoint, false) => {
                counts.kills_under_load += 1;
                counts.kills_in_checkpoint += 1;
            }
            _ => counts.kills_under_load += 1,
        }
        self.count_calls();
    }

    fn count_calls(&mut self) {
        let counts = &mut self.counts;
        counts.operations += self.calls.len() as u64;
        counts.acknowledged += self.calls.iter().filter(|call| call.is_acknowledged_write()).count() as u64;
        counts.unknown += self.calls.iter().filter(|call| call.outcome == Outcome::Unknown).count() as u64;
    }

    fn judge(&mut self, piece: Piece, mode: Fsync) -> Judged {
        let drift = self.shared.clock.drift();
        self.judge.judge(&self.calls, piece, mode == Fsync::Always, drift)
    }

    fn settle(&mut self, judged: Judged) -> RoundResult {
        self.counts.evicted += judged.evicted;
        let mut broken = judged.broken;
        broken.append(&mut self.shared.broken.lock());
        if !broken.is_empty() {
            return Err(Stop::Broken(broken));
        }
        if let Some(why) = self.shared.trouble.lock().take() {
            let text = format!("the server accepts no writes any more, so the test cannot continue: {why}");
            return Err(Stop::Trouble(text));
        }
        if !judged.undecided.is_empty() {
            let text = "a key's history has too many possible orders to check; use fewer --clients";
            return Err(Stop::Trouble(text.to_owned()));
        }
        Ok(())
    }

    fn start_failed(&self, code: Option<i32>, why: String) -> Stop {
        if is_for_lack_of_means(code, self.counts.acknowledged, &why) {
            return Stop::Trouble(format!("no promise is broken, but {}", why.trim_end()));
        }
        self.server_broken(why)
    }

    fn failed(&self, failed: end::Failed) -> Stop {
        match failed {
            end::Failed::Status(text) => self.server_broken(text),
            end::Failed::System(e) => trouble("cannot end or start a server", &e),
        }
    }

    fn server_broken(&self, text: String) -> Stop {
        let finding = Finding { kind: Broken::Server, key: None, text };
        let mut broken = std::mem::take(&mut *self.shared.broken.lock());
        broken.push(finding);
        Stop::Broken(broken)
    }

    /// The latest calls for the keys of these findings.
    fn history_of(&self, broken: &[Finding]) -> String {
        let about = |call: &&Call| broken.iter().any(|finding| finding.key == Some(call.key));
        let mut calls: Vec<_> = self.earlier.iter().chain(&self.calls).filter(about).collect();
        calls.sort_by_key(|call| (call.key, call.asked));
        calls.iter().map(|call| format!("{call:?}\n")).collect()
    }
}

/// A call without a reply could happen until the server's end.
fn close_open_calls(calls: &mut [Call], end: Moment) {
    for call in calls.iter_mut().filter(|call| call.is_open()) {
        call.answered = end;
    }
}

async fn joined(tasks: Vec<tokio::task::JoinHandle<Vec<Call>>>) -> Vec<Call> {
    let mut calls = Vec::new();
    for task in tasks {
        calls.extend(task.await.expect("no client panics"));
    }
    calls
}

fn trouble(what: &str, error: &std::io::Error) -> Stop {
    Stop::Trouble(format!("{what}: {error}"))
}
