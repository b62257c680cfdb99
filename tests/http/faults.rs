//! A disk that fails: no false acknowledgement, and a clear message about what is known.

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use emberkeep::internal::error::Code;
use emberkeep_storage::{
    Clock, Components, UnixMillis,
    internal::{
        SystemClock,
        sim::around::{Around, wrap},
        vfs::File,
    },
};

use super::fixture::Server;

/// The faults of the log begin when it writes this value. Earlier they could hit the mark that an idle log appends.
const DOOMED: &[u8] = b"doomed";

/// Faults that can be switched on.
#[derive(Debug, Default)]
struct Switches {
    /// The log has reached [`DOOMED`].
    is_doomed: AtomicBool,
    /// Every sync fails with EIO.
    sync_fails: AtomicBool,
    /// Writes to exports find the disk full.
    exports_full: AtomicBool,
    /// The thread that writes the log panics.
    log_panics: AtomicBool,
    /// The next request of the first connection that asks for the time panics.
    clock_panics: AtomicBool,
    /// The task of that connection. The commit loop of its thread reads the clock too, sometimes after the reply.
    connection: OnceLock<tokio::task::Id>,
}

/// The real clocks, until the switch is thrown.
#[derive(Debug)]
struct PanickingClock(Arc<Switches>);

impl Clock for PanickingClock {
    fn wall(&self) -> UnixMillis {
        SystemClock.wall()
    }

    fn monotonic(&self) -> Duration {
        let serves = std::thread::current().name().is_some_and(|name| name.starts_with("http"));
        let task = tokio::task::try_id().filter(|_| serves);
        let is_request = task.is_some_and(|task| *self.0.connection.get_or_init(|| task) == task);
        if is_request && self.0.clock_panics.swap(false, Ordering::SeqCst) {
            panic!("injected");
        }
        SystemClock.monotonic()
    }
}

/// The real disk, until a switch is thrown.
#[derive(Debug)]
struct Failing(Arc<Switches>);

impl Around for Failing {
    fn write_at(
        &self,
        path: &Path,
        inner: &dyn File,
        offset: u64,
        bufs: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        let is_export = path.parent().is_some_and(|dir| dir.ends_with("exports"));
        if is_export && self.0.exports_full.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if bufs.iter().any(|buf| buf.windows(DOOMED.len()).any(|bytes| bytes == DOOMED)) {
            self.0.is_doomed.store(true, Ordering::SeqCst);
        }
        let commits = std::thread::current().name() == Some("committer");
        if commits && self.0.is_doomed.load(Ordering::SeqCst) && self.0.log_panics.load(Ordering::SeqCst) {
            panic!("injected");
        }
        inner.write_at(offset, bufs)
    }

    fn sync_data(&self, _: &Path, inner: &dyn File) -> io::Result<()> {
        if self.0.is_doomed.load(Ordering::SeqCst) && self.0.sync_fails.load(Ordering::SeqCst) {
            return Err(io::Error::other("the disk has failed"));
        }
        inner.sync_data()
    }
}

fn server(halt_grace: Option<Duration>) -> (Server, Arc<Switches>) {
    let switches = Arc::new(Switches::default());
    let given = switches.clone();
    let components = move || {
        let mut components = Components::os().unwrap();
        components.vfs = wrap(components.vfs, Failing(given.clone()));
        components.clock = Arc::new(PanickingClock(given));
        components
    };
    let server = Server::on(tempfile::tempdir().unwrap(), components, |s| s.halt_grace = halt_grace);
    (server, switches)
}

#[test]
fn a_failed_sync_acknowledges_nothing_and_stops_all_writes() {
    let (mut server, switches) = server(None);
    server.put("/v1/keys/old", b"durable").is(201);
    switches.sync_fails.store(true, Ordering::SeqCst);
    // In the log when the sync failed: it may come back with the next start.
    server.put("/v1/keys/k", DOOMED).is_error(504, "outcome-unknown");
    // After that no write is tried.
    server.put("/v1/keys/k", b"v").is_error(503, "wal-write-failed");
    server.request("DELETE", "/v1/keys/old", &[], b"").is_error(503, "wal-write-failed");
    server.get("/set?key=k&value=v").is_error(503, "wal-write-failed");
    assert_eq!(server.get("/v1/keys/old").is(200).body, b"durable");
    let unready = server.get("/readyz");
    assert!(unready.is_error(503, "wal-write-failed").header("retry-after").is_some(), "{unready:?}");
    assert!(server.get("/readyz?verbose").is(503).text().starts_with("[-]log stopped"));
    assert_eq!(server.get("/livez").is(200).text(), "ok\n");
    let health = server.get("/health");
    health.is(503);
    assert_eq!(health.json()["status"], "fail");
    server.may_fail_to_close();
}

#[test]
fn a_server_whose_log_has_stopped_ends_after_the_grace_time_and_says_why() {
    let (server, switches) = server(Some(Duration::ZERO));
    server.put("/v1/keys/old", b"durable").is(201);
    switches.sync_fails.store(true, Ordering::SeqCst);
    server.put("/v1/keys/k", DOOMED).is_error(504, "outcome-unknown");
    let error = server.ends_by_itself().unwrap_err();
    assert_eq!(error.code(), Code::WalWriteFailed);
    assert!(error.detail().contains("cannot sync the log file=00000000000000000001.wal"), "{error}");
}

/// Regression: the write waited until the client gave up, and `/health` reported no problem.
#[test]
fn a_panic_in_the_thread_that_writes_the_log_is_answered_and_ends_the_server() {
    // Long enough to ask for its health.
    let (server, switches) = server(Some(Duration::from_secs(5)));
    server.put("/v1/keys/old", b"durable").is(201);
    switches.log_panics.store(true, Ordering::SeqCst);
    server.put("/v1/keys/k", DOOMED).is_error(504, "outcome-unknown");
    assert_eq!(server.get("/health").is(503).json()["status"], "fail");
    assert_eq!(server.get("/v1/keys/old").is(200).body, b"durable");
    let error = server.ends_by_itself().unwrap_err();
    assert_eq!(error.code(), Code::WalWriteFailed);
    assert!(error.detail().contains("thread=committer panic=\"injected\""), "{error}");
}

/// Regression: it closed the connection, and the client did not learn why.
#[test]
fn a_panic_in_one_request_costs_that_request_only() {
    let (server, switches) = server(None);
    let mut client = server.connect();
    client.request("PUT", "/v1/keys/k", &[], b"v").is(201);
    switches.clock_panics.store(true, Ordering::SeqCst);
    client.request("GET", "/v1/keys/k", &[], b"").is_error(500, "io-error");
    assert_eq!(client.request("GET", "/v1/keys/k", &[], b"").is(200).body, b"v");
    client.request("PUT", "/v1/keys/k", &[], b"w").is(204);
}

#[test]
fn a_save_that_finds_the_disk_full_leaves_the_old_file() {
    let (server, switches) = server(None);
    server.put("/v1/keys/a", b"1").is(201);
    server.get("/save").is(200);
    switches.exports_full.store(true, Ordering::SeqCst);
    server.put("/v1/keys/b", b"2").is(201);
    server.get("/save").is_error(507, "storage-full");
    switches.exports_full.store(false, Ordering::SeqCst);
    assert_eq!(server.get("/load").is(200).json()["keys"], 1);
}
