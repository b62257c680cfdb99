//! Runs a cluster of real processes on this machine, and is its platform: it restarts nodes, and follows the metric of the autoscaler.

#![expect(clippy::disallowed_methods, reason = "it runs real servers, in real time")]

use std::{
    env,
    ffi::OsString,
    fs,
    io::{self, Write},
    net::TcpListener,
    os::unix::process::{CommandExt, parent_id},
    path::{Path, PathBuf},
    process::{self, Command},
    time::{Duration, Instant},
};

use emberkeep_client::internal::{Client, empty};
use emberkeep_storage::internal::vfs::os::OsVfs;
use futures_util::future::join_all;
use http_body_util::{BodyExt, Limited};
use hyper::Request;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{sleep, timeout},
};

use super::crash_test::server::{Server, peer_flags};
use crate::{
    directory::create_dirs,
    error::{Code, Error, Result},
    name::header::MAP_ONLY,
    replies::cluster::Status,
};

/// Gives a node the process id of this command.
const ENV_PARENT: &str = "EMBERKEEP_DEV_PARENT";
const METRIC: &str = "emberkeep_cluster_wanted_nodes ";
const POLL: Duration = Duration::from_millis(250);
/// The delay before a dead node is restarted, long enough to watch the failover.
const RESTART_AFTER: Duration = Duration::from_secs(2);
/// The metric must stay lower for this time, in which the last requests to a drained set end.
const SHRINK_AFTER: Duration = Duration::from_secs(2);
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// A problem is printed when it has lasted this long.
const PATIENCE: Duration = Duration::from_secs(10);
const REPLY_LEN_MAX: usize = 4 << 20;
/// Nodes that have not stopped by then are killed.
const STOP_MAX: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(crate) struct Options {
    pub sets: usize,
    /// The number of nodes in each set.
    pub nodes: usize,
    /// The maximum number of sets. `None` without autoscaling.
    pub sets_max: Option<usize>,
    pub port: u16,
    pub resp_port: u16,
    pub primary_port: Option<u16>,
    pub data_dir: Option<PathBuf>,
    pub flags: Vec<OsString>,
    pub has_tls: bool,
    pub api_key: Option<String>,
}

impl Options {
    fn ports(&self, node: usize) -> [u16; 2] {
        [self.port, self.resp_port].map(|first| first + node as u16)
    }

    fn primary_port(&self, node: usize) -> Option<u16> {
        self.primary_port.map(|first| first + node as u16)
    }

    fn url(&self, node: usize) -> String {
        format!("http{}://localhost:{}", if self.has_tls { "s" } else { "" }, self.ports(node)[0])
    }
}

/// Runs until a signal.
///
/// # Errors
/// `CannotListen`; `Io` if a node does not start.
pub(crate) fn run(options: &Options) -> Result<()> {
    (0..options.sets_max.unwrap_or(options.sets) * options.nodes)
        .flat_map(|node| options.ports(node).into_iter().chain(options.primary_port(node)))
        .try_for_each(check_port)?;
    let supervised = async {
        let [mut interrupt, mut terminate, mut hangup] = [
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ];
        let temporary = tempfile::Builder::new().prefix("emberkeep-dev-").tempdir()?;
        let dir = options.data_dir.as_deref().unwrap_or(temporary.path());
        create_dirs(&OsVfs, dir)?;
        let mut platform = Platform { options, dir, nodes: Vec::new() };
        tokio::select! {
            failed = platform.supervise() => failed?,
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
        platform.resize(0).await
    };
    super::runtime()?
        .block_on(supervised)
        .map_err(|e| Error::new(Code::Io, format!("the local cluster has stopped: {e}")))
}

/// # Errors
/// `CannotListen` if the port is not free.
pub(crate) fn check_port(port: u16) -> Result<()> {
    TcpListener::bind(("127.0.0.1", port)).map(drop).map_err(|e| {
        let advice = "choose others with --port, --resp-port or --primary-port";
        Error::new(Code::CannotListen, format!("cannot listen on port {port}: {e}; {advice}"))
    })
}

/// Ends a node whose `dev` command was killed. Returns at once on any other node.
pub(crate) async fn exit_with_parent() {
    let Ok(parent) = env::var(ENV_PARENT) else { return };
    while parent_id().to_string() == parent {
        sleep(POLL).await;
    }
    process::exit(0);
}

struct Platform<'a> {
    options: &'a Options,
    dir: &'a Path,
    nodes: Vec<LocalNode>,
}

struct LocalNode {
    server: Server,
    client: Client,
    log: fs::File,
    ended_at: Option<Instant>,
}

impl Platform<'_> {
    async fn supervise(&mut self) -> io::Result<()> {
        let options = self.options;
        self.resize(options.sets * options.nodes).await?;
        let fate = if options.data_dir.is_some() { "" } else { " (deleted at the end)" };
        say(&format!("dashboard  {}/ui\ndata and logs  {}{fate}", options.url(0), self.dir.display()));
        if let Some(port) = options.primary_port {
            let scheme = if options.has_tls { "rediss" } else { "redis" };
            say(&format!(
                "applications  {scheme}://localhost:{port} (each primary port leads to the current primary)"
            ));
        }
        let (mut is_ready, mut told, mut needed_at, mut answered_at) =
            (false, String::new(), Instant::now(), Instant::now());
        loop {
            sleep(POLL).await;
            self.restart_dead(is_ready)?;
            let mut problem = None;
            if !is_ready {
                problem = join_all(self.nodes.iter().map(|node| node.get("/readyz")))
                    .await
                    .into_iter()
                    .find_map(Result::err);
                is_ready = problem.is_none() && self.start_listed_sets().await?;
                if is_ready {
                    say("ready: kill a node to see it return, or press Ctrl-C to stop all");
                }
            } else if let Some(sets_max) = options.sets_max {
                match self
                    .wanted_nodes()
                    .await
                    .map(|nodes| nodes.div_ceil(options.nodes).min(sets_max) * options.nodes)
                {
                    Ok(wanted) if wanted < self.nodes.len() && needed_at.elapsed() < SHRINK_AFTER => {}
                    Ok(wanted) => {
                        self.resize(wanted).await?;
                        needed_at = Instant::now();
                    }
                    Err(why) => problem = Some(why),
                }
            }
            match problem {
                None => answered_at = Instant::now(),
                Some(why) if why != told && answered_at.elapsed() > PATIENCE => {
                    say(&format!("waiting: {why}"));
                    told = why;
                }
                Some(_) => {}
            }
        }
    }

    /// Starts any further sets that the data of an earlier run has. Returns whether all were running already.
    async fn start_listed_sets(&mut self) -> io::Result<bool> {
        let status = self.nodes[0].get("/cluster/status").await.unwrap_or_default();
        let status: Status = serde_json::from_str(&status).unwrap_or_default();
        match status.cluster.map_or(1, |cluster| cluster.sets.len()) {
            sets if sets > self.options.sets_max.unwrap_or(self.options.sets) => Err(io::Error::other(
                format!("its data is spread over {sets} sets, so allow as many with --sets or --autoscale"),
            )),
            sets if sets * self.options.nodes > self.nodes.len() => {
                self.resize(sets * self.options.nodes).await.map(|()| false)
            }
            _ => Ok(true),
        }
    }

    /// The highest value among the nodes of the first set.
    async fn wanted_nodes(&self) -> Result<usize, String> {
        let pages = join_all(self.nodes[..self.options.nodes].iter().map(|node| node.get("/metrics"))).await;
        let values = pages
            .iter()
            .flatten()
            .flat_map(|page| page.lines())
            .filter_map(|line| line.strip_prefix(METRIC)?.parse().ok());
        values.max().ok_or_else(|| {
            pages.into_iter().find_map(Result::err).unwrap_or_else(|| format!("{METRIC}is missing"))
        })
    }

    /// Starts or stops the last nodes. Their directories stay.
    async fn resize(&mut self, count: usize) -> io::Result<()> {
        while self.nodes.len() < count {
            self.nodes.push(self.start(self.nodes.len())?);
        }
        let (mut leaving, until) = (self.nodes.split_off(count), Instant::now() + STOP_MAX);
        for node in leaving.iter().filter(|node| node.ended_at.is_none()) {
            node.server.terminate()?;
        }
        for (number, node) in (count..).zip(&mut leaving) {
            timeout(until.saturating_duration_since(Instant::now()), node.server.wait_async()).await.ok();
            node.save_output();
            say(&format!("{} has stopped", name(number)));
        }
        Ok(())
    }

    fn start(&self, node: usize) -> io::Result<LocalNode> {
        let (options, name) = (self.options, name(node));
        let ([http, resp], url) = (options.ports(node).map(|port| port.to_string()), options.url(node));
        let mut command = Command::new(crate::system::program()?);
        command.args([
            "--bind",
            "127.0.0.1",
            "--port",
            &http,
            "--resp-port",
            &resp,
            "--advertise",
            &url,
            "--node-id",
            &name,
        ]);
        let primary_port = options.primary_port(node);
        command.args(primary_port.map(|port| format!("--primary-port={port}")));
        command.arg("--data-dir").arg(self.dir.join(&name));
        command.args(peer_flags(node, options.nodes, |node| options.url(node))).args(&options.flags);
        // Ctrl-C reaches only this process: a second signal would cut a node's stop short.
        let server = Server::spawn(command.env(ENV_PARENT, process::id().to_string()).process_group(0))?;
        let primary_port = primary_port.map(|port| format!("  primary port {port}")).unwrap_or_default();
        say(&format!("{name}  {url}  redis localhost:{resp}{primary_port}  pid {}", server.id()));
        Ok(LocalNode {
            server,
            client: Client::new(url.parse().map_err(io::Error::other)?, None)
                .with_api_key(options.api_key.clone()),
            log: fs::File::options().create(true).append(true).open(self.dir.join(format!("{name}.log")))?,
            ended_at: None,
        })
    }

    /// Restarts the nodes that have exited. A failure before the cluster `was_ready` is an error, because it would only recur.
    fn restart_dead(&mut self, was_ready: bool) -> io::Result<()> {
        for number in 0..self.nodes.len() {
            let node = &mut self.nodes[number];
            let (status, output) = (node.server.ended()?, node.save_output());
            match (status, node.ended_at) {
                (Some(status), None) => {
                    let has_failed = status.code().is_some_and(|code| code != 0);
                    let end = format!(
                        "{} has ended with {status}\n{}",
                        name(number),
                        if has_failed { &output } else { "" }
                    );
                    if has_failed && !was_ready {
                        return Err(io::Error::other(end.trim_end()));
                    }
                    say(end.trim_end());
                    node.ended_at = Some(Instant::now());
                }
                (_, Some(at)) if at.elapsed() >= RESTART_AFTER => self.nodes[number] = self.start(number)?,
                _ => {}
            }
        }
        Ok(())
    }
}

impl LocalNode {
    /// Appends the node's new output to its log file, and returns that output. A full disk must not stop the cluster.
    fn save_output(&mut self) -> String {
        let output = self.server.take_output();
        self.log.write_all(output.as_bytes()).ok();
        output
    }

    async fn get(&self, target: &str) -> Result<String, String> {
        let fetch = async {
            // Otherwise a status waits for the sets that are not started yet.
            let request = Request::get(target).header(MAP_ONLY, "1").body(empty()).expect("a valid request");
            let (head, body) = self.client.send(request).await.map_err(|e| e.to_string())?.into_parts();
            let body =
                Limited::new(body, REPLY_LEN_MAX).collect().await.map_err(|e| e.to_string())?.to_bytes();
            let text = String::from_utf8_lossy(&body).trim_end().to_owned();
            if head.status.is_success() {
                Ok(text)
            } else {
                Err(format!("{target} answers {}: {text}", head.status))
            }
        };
        timeout(ANSWER_MAX, fetch).await.map_err(|_| format!("{target} does not answer"))?
    }
}

fn name(node: usize) -> String {
    format!("node{}", node + 1)
}

/// Prints a line. Ignores errors, because a closed terminal must not stop the cluster.
fn say(line: &str) {
    writeln!(io::stdout(), "{line}").ok();
}
