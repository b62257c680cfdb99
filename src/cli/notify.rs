//! Reports to the service manager: systemd's protocol for units with `Type=notify`.
//!
//! Each report is one datagram to the socket that the variable `NOTIFY_SOCKET` names. Without that variable
//! nothing is sent. A manager that does not read delays the server by one second at most per report.
//!
//! A long load and a slow disk at the end of the log extend the manager's time limits, so that it does not kill a
//! server that works. A node that waits for other nodes counts as started, because a restart would not help. The watchdog only
//! learns that the process still runs.

use std::{
    env,
    ffi::OsStr,
    io,
    os::unix::{
        ffi::OsStrExt,
        net::{SocketAddr, UnixDatagram},
    },
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crate::node::{Node, role_name};

/// How much time a report of progress adds. One step, such as a large file of a snapshot, takes far less.
const EXTENSION: Duration = Duration::from_secs(300);
/// Longest time that a report may take.
const PATIENCE: Duration = Duration::from_secs(1);

/// How often the state of a replica set is checked.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The manager watches the process from the moment that it has learnt this.
static IS_STARTED: AtomicBool = AtomicBool::new(false);

/// The data is being read. Call it again while that lasts.
pub(super) fn loading(progress: &str) {
    send(&format!("STATUS={progress}\nEXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()));
}

/// Requests are served from now on.
pub(super) fn ready() {
    started("serving");
}

/// The node waits for other nodes, perhaps for ever.
pub(super) fn started(status: &str) {
    send(&format!("READY=1\nSTATUS={}", one_line(status)));
    IS_STARTED.store(true, Ordering::Relaxed);
}

/// Keeps the status of a member of a replica set current.
pub(super) async fn follow_set(node: Arc<Node>) {
    let mut shown = String::new();
    while env::var_os("NOTIFY_SOCKET").is_some() {
        node.log().until_member().await;
        tokio::time::sleep(LOOK_EVERY).await;
        let view = node.log().set_view();
        let problem = view.trouble.as_ref().map(|trouble| &trouble.why).or(view.unready.as_ref());
        let status =
            problem.cloned().unwrap_or_else(|| format!("serving as {}", role_name(node.log().role())));
        if status != shown {
            send(&format!("STATUS={}", one_line(&status)));
            shown = status;
        }
    }
}

/// A line break would begin another variable of the report.
fn one_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}

/// No new requests are served. Call it again while the stop lasts.
pub(super) fn stopping(progress: &str) {
    send(&format!("STOPPING=1\nSTATUS={progress}\nEXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()));
}

/// Shows that the process runs, twice in each period of the watchdog. Returns at once if there is no watchdog.
pub(super) async fn watchdog() {
    let Some(period) = watchdog_period() else { return };
    let mut due = tokio::time::interval(period / 2);
    loop {
        due.tick().await;
        if IS_STARTED.load(Ordering::Relaxed) {
            send("WATCHDOG=1");
        }
    }
}

fn watchdog_period() -> Option<Duration> {
    // The variables are inherited. They are meant for one process only.
    if env::var("WATCHDOG_PID").is_ok_and(|pid| pid != std::process::id().to_string()) {
        return None;
    }
    let micros = env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    // Half of a shorter period is below the timer's resolution of 1 ms.
    (micros >= 2000).then(|| Duration::from_micros(micros))
}

fn send(report: &str) {
    let Some(name) = env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send_to(&name, report) {
        tracing::warn!("cannot report to the service manager: {error} socket={}", name.display());
    }
}

fn send_to(name: &OsStr, report: &str) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(PATIENCE))?;
    socket.connect_addr(&address(name)?)?;
    socket.send(report.as_bytes()).map(|_| ())
}

/// A path, or with a leading `@` a name in the abstract namespace.
fn address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes().strip_prefix(b"@") {
        #[cfg(target_os = "linux")]
        Some(name) => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name),
        _ => SocketAddr::from_pathname(name),
    }
}
