//! A server of the Redis protocol in this process, for commands on data in memory and for settings without a flag.
//!
//! Other tests start the binary: those of flags, signals, HTTP, memory and output, and those whose regression would crash or hang
//! the server. So do command tests with a log, because only the binary can open the tier that `.ci/deep tier` asks for with
//! `EMBERKEEP_TEST_SPILL_ALL`. Without a log that variable has no effect.

use std::{
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use emberkeep::internal::{
    net::{budget::Budget, port::Port},
    node::{Node, Opening},
    resp,
    settings::{Config, RespSettings},
};
use emberkeep_storage::{Components, Fsync, Settings, internal::sim::clock::SimClock};
use tempfile::TempDir;

use crate::support::{budget, wait::wait_up_to, wire::Client};

/// The bound for background work of a single node.
pub const SOON: Duration = Duration::from_secs(30);
/// Memory for large requests, as by default.
const REQUEST_BYTES: u64 = 512 << 20;

/// A server in this process. Dropping it stops it cleanly.
pub struct Local {
    pub address: SocketAddr,
    port: Option<Port>,
    _dir: Option<TempDir>,
}

impl Local {
    /// As the binary with `--memory-only`.
    pub fn in_memory() -> Local {
        Local::on(memory_only(), Components::os().unwrap())
    }

    /// With other settings of the port.
    pub fn with(change: impl FnOnce(&mut RespSettings)) -> Local {
        Local::within(REQUEST_BYTES, change)
    }

    /// With this much memory for large requests.
    pub fn within(request_bytes: u64, change: impl FnOnce(&mut RespSettings)) -> Local {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings::new(dir.path().join("data"));
        let mut resp = RespSettings::default();
        change(&mut resp);
        let mut local = Local::serve(settings, Components::os().unwrap(), request_bytes, resp);
        local._dir = Some(dir);
        local
    }

    /// In memory, and with a clock that stands still, so that a TTL is exact however slow the machine is.
    pub fn with_frozen_clock() -> Local {
        Local::on(memory_only(), Components { clock: Arc::new(SimClock::new()), ..Components::os().unwrap() })
    }

    /// On another disk, or with another clock.
    pub fn on(settings: Settings, components: Components) -> Local {
        Local::serve(settings, components, REQUEST_BYTES, RespSettings::default())
    }

    fn serve(settings: Settings, components: Components, request_bytes: u64, resp: RespSettings) -> Local {
        budget::reserve(1);
        let node = Arc::new(Node::open(settings, components, Opening::Primary, Default::default()).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (requests, config) = (Arc::new(Budget::new(request_bytes)), Config::with_resp(resp));
        let (port, _) = resp::serve(listener.into(), node, requests, config, Default::default()).unwrap();
        Local { address, port: Some(port), _dir: None }
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.address)
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        if let Some(port) = self.port.take() {
            port.stop();
        }
    }
}

fn memory_only() -> Settings {
    Settings { fsync: Fsync::Off, ..Settings::new("unused") }
}

/// Waits until a field of `INFO` has this value.
#[track_caller]
pub fn wait_info(client: &mut Client, field: &str, value: &str) {
    wait_up_to(SOON, &format!("{field}:{value}"), || {
        let found = client.info(field);
        (found == value).then_some(()).ok_or(found)
    });
}

/// Commands in order, each with its reply. An expected reply that ends with `…` is a prefix.
#[track_caller]
pub fn check(client: &mut Client, table: &[(&str, &str)]) {
    for (line, expected) in table {
        let reply = client.say(line).to_string();
        let holds = match expected.strip_suffix('…') {
            Some(begin) => reply.starts_with(begin),
            None => reply == *expected,
        };
        assert!(holds, "{line}\n  expected {expected}\n  got      {reply}");
    }
}
