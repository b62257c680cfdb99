//! The nodes, the load and the checks of one cell.

use std::{
    fmt::Display,
    ops::Range,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use emberkeep::internal::tool::crash_test::random::Random;
use serde_json::Value;

use super::{faults::Fault, rows::Row};
use crate::support::{
    Book, Cluster, Endpoint, Node, Run, Security, Site, Writer,
    book::noise,
    endpoint::{ONE, QUORUM, key_target},
    process::{Process, isolated},
    size::seed,
    wait::{wait_for, wait_up_to},
};

const VALUES: u32 = 120;
/// The links carry this many values a second, so that a transfer takes some seconds.
const VALUES_PER_SECOND: u32 = 15;
/// An operation may be undone, wait for its backoff, and run again.
const END_MAX: Duration = Duration::from_secs(150);
const REPLY_MAX: Duration = Duration::from_secs(5);

pub struct Scene {
    pub row: Row,
    writer: Option<Writer>,
    pub tool: Option<Process>,
    command: Option<String>,
    pub cluster: Cluster,
    /// A node that never runs. Tools use its host and its disk.
    pub operator: Node,
    pub source: usize,
    /// The primary comes first. The operator receives a backup.
    pub receivers: Vec<usize>,
    pub lost: Option<usize>,
    /// The first book has the data of the setup.
    books: Vec<Book>,
    /// The writes from before the tool began, which a backup must have.
    before_tool: Vec<Book>,
    random: Random,
    begun: Instant,
}

impl Scene {
    pub fn new(row: Row, fault: Fault) -> Scene {
        let mut site = Site::with(Security::TlsAndKeys).on_lan();
        site.flags = vec!["--segment-size=1MiB".to_owned(), "--compress=none".to_owned()];
        if fault == Fault::FullDisk {
            site = site.with_disks(400);
        }
        let (begun, cluster) = (Instant::now(), row.start(&site));
        let data = Book::filled(
            cluster[0].at,
            (0..VALUES).map(|n| (format!("old{n}"), noise(n.into(), 1000 * row.value_kilobytes() as usize))),
        );
        Scene {
            row,
            writer: Some(start_writer("load", cluster[row.witness()].at)),
            tool: None,
            command: None,
            cluster,
            operator: site.node("operator", &[]),
            source: 0,
            receivers: vec![],
            lost: None,
            books: vec![data],
            before_tool: vec![],
            random: Random::new(seed() ^ u64::from(crc32fast::hash(&[row as u8, fault as u8]))),
            begun,
        }
    }

    pub fn witness(&self) -> Endpoint {
        self.cluster[self.row.witness()].at
    }

    pub fn note(&self, event: impl Display) {
        println!("{:.1?}: {event}", self.begun.elapsed());
    }

    pub fn pause(&mut self, millis: Range<u64>) {
        thread::sleep(Duration::from_millis(self.random.within(millis)));
    }

    /// Assigns the roles, and slows the transfer, so that the fault hits it.
    pub fn cast(&mut self, source: usize, receivers: &[usize]) {
        (self.source, self.receivers) = (source, receivers.to_vec());
        let rate = VALUES_PER_SECOND * self.row.value_kilobytes();
        for receiver in self.receiving() {
            self.sending().for_each(|sender| receiver.host().hears_slowly(sender.host(), rate));
        }
    }

    pub fn receiving(&self) -> Vec<&Node> {
        let nodes = self.receivers.iter().map(|node| &self.cluster[*node]);
        nodes.chain(self.receivers.is_empty().then_some(&self.operator)).collect()
    }

    pub fn sending(&self) -> impl Iterator<Item = &Node> {
        (0..self.cluster.len()).filter(|node| !self.receivers.contains(node)).map(|node| &self.cluster[node])
    }

    pub fn on_operator(&self, line: &str) -> Command {
        let ([program, launcher @ ..], site) = (self.operator.host().launcher(), &self.operator.site);
        let mut command = isolated(Path::new(program));
        command.args(launcher).arg(&site.binary).args(line.split_whitespace());
        command.current_dir(site.dir()).envs(site.security.tool_variables());
        command
    }

    pub fn start_tool(&mut self, line: String) {
        self.note(format_args!("$ {line}"));
        self.before_tool = self.written();
        self.tool = Some(Process::start(&mut self.on_operator(&line)));
        self.command = Some(line);
    }

    /// The data of the setup, and the answers of the writer so far.
    fn written(&self) -> Vec<Book> {
        vec![self.books[0].clone(), self.writer.as_ref().unwrap().book().clone()]
    }

    /// Kills the voters under load. Every write that a survivor serves must outlast the recovery.
    pub fn lose_site(&mut self, nodes: &[usize]) {
        self.writer.as_ref().unwrap().load.wait_for_progress();
        self.written().iter().for_each(|book| book.wait_on(self.witness()));
        nodes.iter().for_each(|node| self.cluster[*node].kill());
        let mut book = self.writer.replace(start_writer("later", self.witness())).unwrap().finish();
        let mut survivors = Vec::from_iter(self.cluster.running().map(|node| self.cluster[node].client()));
        book.retain(|key| {
            survivors
                .iter_mut()
                .any(|node| node.ask("GET", &key_target(key), &[ONE], b"").unwrap().status != 404)
        });
        self.books.push(book);
    }

    /// Waits until the status lists the transfer, if there is one, and then for a seeded time.
    pub fn wait_for_moment(&mut self) {
        if let Some(kind) = self.row.transfer() {
            self.witness()
                .wait_status(kind, |status| operations(status).iter().any(|listed| listed["kind"] == kind));
        }
        self.pause(match self.row {
            Row::Remove | Row::Upgrade => 0..150,
            Row::Switch | Row::Recovery => 0..1500,
            _ => 0..3000,
        });
        self.note("the fault begins");
    }

    /// Waits until the verdict says that all keys can be written exactly if a client can write them.
    pub fn check_verdict(&self) {
        let mut client = self.witness().client().with_timeout(REPLY_MAX);
        let status = wait_for("a true verdict", || {
            let refusal =
                (0..16).find_map(|n| client.ok("PUT", &format!("/v1/keys/probe{n}"), &[], b"1").err());
            let status = client.json("/cluster/status");
            // A node that restarts for a recovery has no verdict.
            let claims_writes = status["verdict"]["writes"] == true;
            if claims_writes == refusal.is_none() { Ok(status) } else { Err(format!("{refusal:?} {status}")) }
        });
        self.note(format_args!("{} {}", status["verdict"], status["operations"]));
    }

    /// Requires that the operation ends, and that one which was undone can be repeated. Then checks the health and all writes.
    pub fn conclude(mut self) {
        let outcome = self.tool.take().map(|mut tool| tool.end().ok());
        self.note(format_args!("the tool has ended: {outcome:?}"));
        let has_succeeded = matches!(outcome, Some(Ok(_)));
        // `cluster weight` does not wait for its moves.
        if has_succeeded && !matches!(self.row, Row::Move | Row::Backup) {
            // The witness may learn of the last step a moment after the primary.
            self.witness().wait_json(
                2 * REPLY_MAX,
                "/cluster/status",
                "the state that the tool has reported",
                |status| self.is_done(status),
            );
        }
        let is_done = self.wait_for_end(has_succeeded) || has_succeeded;
        if !is_done && self.lost.is_none_or(|lost| !self.receivers.contains(&lost)) {
            self.note("the command is repeated");
            wait_for("a repetition", || {
                let repeated = Run::of(&mut self.on_operator(self.command.as_ref().unwrap())).ok();
                // The fault may have made the leaving member the primary. An operator then follows the advice.
                let advice = "node2 is the primary: let another node lead";
                if repeated.as_ref().is_err_and(|why| why.contains(advice)) {
                    self.note("the primary is moved");
                    let transfer = format!("cluster transfer node1 --url {}", self.witness().url());
                    Run::of(&mut self.on_operator(&transfer));
                }
                // The request of a killed tool may have arrived late, which makes a repetition needless.
                repeated.or_else(|why| {
                    if outcome.is_none() && self.is_done(&self.witness().status()) {
                        Ok(why)
                    } else {
                        Err(why)
                    }
                })
            });
            self.wait_for_end(true);
        }
        self.witness().wait_status("the final verdict", |status| {
            let lists = |node: usize| status.to_string().contains(&self.cluster[node].url());
            status["verdict"]["writes"] == true
                && (status["verdict"]["level"] == "ok" || self.lost.is_some_and(lists))
        });
        self.check_verdict();
        let writer = self.writer.take().unwrap();
        writer.load.wait_for_progress();
        self.books.push(writer.finish());
        self.books.iter().for_each(|book| book.verify(self.witness(), &[QUORUM]));
        if self.row == Row::Backup {
            self.check_backup();
        }
    }

    /// Waits until no operation is listed, and returns whether the goal is reached. Runs a remedy that the status insists on.
    fn wait_for_end(&self, must_be_done: bool) -> bool {
        let (mut client, mut named_at) = (self.witness().client(), None);
        wait_up_to(END_MAX, "the end of the operation", || {
            let status = client.json("/cluster/status");
            let remedy = operations(&status).iter().find_map(|listed| listed["remedy"].as_str());
            named_at = remedy.and(named_at.or_else(|| Some(Instant::now())));
            // Only these operations need an operator once the fault has ended.
            if let (Some(remedy), Row::Recovery | Row::Upgrade) = (remedy, self.row)
                && named_at.take_if(|at| at.elapsed() > 2 * REPLY_MAX).is_some()
            {
                self.note(format_args!("$ {remedy}"));
                Run::of(&mut self.on_operator(&remedy.replace("THIS-NODE", &self.witness().url())))
                    .is(0, &[]);
            }
            let is_done = self.is_done(&status);
            let is_undone = self.is_undone(&status) && (!must_be_done || self.row == Row::Backup);
            (operations(&status).is_empty() && (is_done || is_undone)).then_some(is_done).ok_or(status)
        })
    }

    /// Restores the backup, and requires that it has the data from before the operation.
    pub fn check_backup(&self) {
        let site = Site::with(Security::Keys);
        site.run(&format!("restore {} --to restored", self.operator.data_dir.display())).is(0, &[]);
        let sets: &[&str] =
            if self.row == Row::Switch { &["restored"] } else { &["restored/set-1", "restored/set-2"] };
        let copies = Vec::from_iter(sets.iter().map(|dir| site.start(dir, &[])));
        let mut clients = Vec::from_iter(copies.iter().map(|copy| copy.client()));
        for (book, key) in
            self.before_tool.iter().flat_map(|book| book.present().into_iter().map(move |key| (book, key)))
        {
            let read =
                clients.iter_mut().find_map(|copy| copy.ok("GET", &key_target(&key), &[ONE], b"").ok());
            book.judge(&key, &read.expect(&key)).unwrap();
        }
    }
}

fn start_writer(prefix: &str, at: Endpoint) -> Writer {
    let writer = Writer::start(prefix, [at.client().with_timeout(REPLY_MAX)], &[QUORUM], 100);
    // A cell can take minutes, and every key is read back.
    writer.load.set_pause(Duration::from_millis(50));
    writer
}

fn operations(status: &Value) -> &[Value] {
    status["operations"].as_array().map_or(&[], Vec::as_slice)
}
