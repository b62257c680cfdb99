//! A server to talk to, and a client that can misbehave.

use std::{
    net::{SocketAddr, TcpListener},
    ops::Deref,
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};

use emberkeep::internal::{
    error::Error,
    http,
    net::budget::Budget,
    node::{Node, Opening},
    settings::Config,
};
use emberkeep_storage::Components;
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::support::{
    budget,
    client::{self, Connection, is_closed},
};

/// The longest value that is accepted.
pub const VALUE_MAX: usize = 256 << 10;
/// The longest key that is accepted.
pub const KEY_MAX: usize = 1024;

/// A running server. Dropping it stops it cleanly.
pub struct Server {
    pub address: SocketAddr,
    pub dir: TempDir,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), Error>>>,
    closes_cleanly: bool,
}

impl Server {
    /// A server with the defaults, but small limits.
    pub fn start() -> Server {
        Server::with(|_| ())
    }

    /// A server with other settings.
    pub fn with(change: impl FnOnce(&mut Config)) -> Server {
        Server::over(tempfile::tempdir().unwrap(), change)
    }

    /// A server over a directory that may contain data.
    pub fn over(dir: TempDir, change: impl FnOnce(&mut Config)) -> Server {
        Server::on(dir, || Components::os().unwrap(), change)
    }

    /// A server on another disk.
    pub fn on(
        dir: TempDir,
        components: impl FnOnce() -> Components + Send + 'static,
        change: impl FnOnce(&mut Config),
    ) -> Server {
        budget::reserve(1);
        let mut settings = Config::default();
        settings.engine.data_dir = dir.path().join("data");
        settings.engine.max_value_bytes = VALUE_MAX;
        settings.engine.max_key_bytes = KEY_MAX;
        settings.engine.segment_bytes = 1 << 20;
        settings.engine.checkpoint_bytes = 4 << 20;
        change(&mut settings);
        // A test that shortens the deadline expects idle connections to end as soon.
        settings.http.idle_timeout = settings.http.header_deadline;
        let (stop, stopped) = oneshot::channel();
        let (ready, address) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            let node = Arc::new(
                Node::open(settings.engine, components(), Opening::Primary, Default::default()).unwrap(),
            );
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let requests = Arc::new(Budget::new(settings.request_bytes_max));
            let port = http::serve(
                listener.into(),
                node.clone(),
                requests,
                settings.http,
                None,
                None,
                Default::default(),
            )
            .unwrap();
            ready.send(port.address()).unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                tokio::select! {
                    asked = stopped => asked.unwrap_or_default(),
                    _ = node.halted(settings.halt_grace) => {}
                }
                node.monitor().announce_shutdown();
                drop(port.stop());
                node.close().await
            })
        });
        let address = address.recv_timeout(Duration::from_secs(30)).expect("the server starts");
        Server { address, dir, stop: Some(stop), thread: Some(thread), closes_cleanly: true }
    }

    /// Asks the server to stop and does not wait.
    pub fn ask_to_stop(&mut self) {
        if let Some(stop) = self.stop.take() {
            stop.send(()).unwrap();
        }
    }

    /// Waits until the server ends by itself. Returns the error of its last sync, if there was one.
    pub fn ends_by_itself(mut self) -> Result<(), Error> {
        let ended = self.thread.take().expect("it runs").join().expect("the server stops without a panic");
        // The server has ended, so it must not be asked to stop.
        self.stop = None;
        ended
    }

    /// The disk is broken, so the last sync may fail.
    pub fn may_fail_to_close(&mut self) {
        self.closes_cleanly = false;
    }

    /// Stops the server cleanly. The directory stays.
    pub fn stop(mut self) -> TempDir {
        self.join();
        std::mem::replace(&mut self.dir, tempfile::tempdir().unwrap())
    }

    fn join(&mut self) {
        self.ask_to_stop();
        if let Some(thread) = self.thread.take() {
            let closed = thread.join().expect("the server stops without a panic");
            assert!(closed.is_ok() || !self.closes_cleanly, "{closed:?}");
        }
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.address)
    }

    /// Sends one request on a connection of its own.
    pub fn request(&self, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        self.connect().request(method, target, headers, body)
    }

    pub fn get(&self, target: &str) -> Reply {
        self.request("GET", target, &[], b"")
    }

    pub fn put(&self, target: &str, body: &[u8]) -> Reply {
        self.request("PUT", target, &[], body)
    }

    pub fn post(&self, target: &str, json: &str) -> Reply {
        self.request("POST", target, &[("Content-Type", "application/json")], json.as_bytes())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.join();
        }
    }
}

/// One connection.
pub struct Client(Connection);

impl Client {
    pub fn connect(address: SocketAddr) -> Client {
        Client(Connection::open(address, Duration::from_secs(20)).unwrap())
    }

    /// Sends these bytes and nothing else. Ignores errors, because the server may have closed the connection.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.try_send(bytes).ok();
    }

    /// Sends these bytes. Returns an error if the server has closed the connection.
    pub fn try_send(&mut self, bytes: impl AsRef<[u8]>) -> std::io::Result<()> {
        self.0.send(bytes.as_ref())
    }

    pub fn request(&mut self, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        // The name that the pages of these tests know.
        let headers = [&[("Host", "localhost")], headers].concat();
        Reply(self.0.request(method, target, &headers, body).expect("a reply"))
    }

    /// The next reply to a request with this method.
    pub fn reply(&mut self, method: &str) -> Reply {
        self.try_reply(method).expect("a reply")
    }

    /// The next reply, or `None` if the connection ends instead.
    pub fn try_reply(&mut self, method: &str) -> Option<Reply> {
        self.0.reply(method == "HEAD").map(Reply).ok()
    }

    /// Whether the server closes the connection, before the client's own timeout.
    pub fn is_closed(&mut self) -> bool {
        is_closed(&mut self.0)
    }
}

/// A reply, with what tests expect of it.
#[derive(Debug)]
pub struct Reply(client::Reply);

impl Deref for Reply {
    type Target = client::Reply;

    fn deref(&self) -> &client::Reply {
        &self.0
    }
}

impl Reply {
    pub fn etag(&self) -> String {
        self.header("etag").expect("an etag").to_owned()
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }

    /// Checks status and code of an error.
    #[track_caller]
    pub fn is_error(&self, status: u16, code: &str) -> &Reply {
        assert_eq!(self.status, status, "{}", String::from_utf8_lossy(&self.body));
        assert_eq!(self.json()["code"], code, "{}", self.text());
        self
    }

    #[track_caller]
    pub fn is(&self, status: u16) -> &Reply {
        assert_eq!(self.status, status, "{}", String::from_utf8_lossy(&self.body));
        self
    }
}
