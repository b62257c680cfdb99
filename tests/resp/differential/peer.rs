//! A redis-server or valkey-server of its own for a test: no files unless a test wants them, a port that the system chose.

use std::{
    net::SocketAddr,
    process::{Child, Command, Stdio},
};

use crate::resp::wire::Client;
use crate::support::{ports::free_address, wait::Deadline};

/// Dropping it kills it.
pub struct Redis {
    pub address: SocketAddr,
    child: Child,
}

impl Redis {
    pub fn start() -> Redis {
        Redis::with(&[])
    }

    /// Returns when it has loaded its file, if the flags name one.
    pub fn with(flags: &[&str]) -> Redis {
        Redis::of("redis-server", flags)
    }

    pub fn valkey() -> Redis {
        // Timeouts of blocking commands end at its next tick.
        Redis::of("valkey-server", &["--hz", "500", "--sanitize-dump-payload", "yes"])
    }

    fn of(program: &str, flags: &[&str]) -> Redis {
        let address = free_address();
        let mut command = Command::new(program);
        // `SORT ALPHA` follows the locale.
        command.env("LC_ALL", "C");
        command.args(["--port", &address.port().to_string(), "--save", "", "--appendonly", "no"]);
        command.args(flags);
        let child = command.stdout(Stdio::null()).stdin(Stdio::null()).spawn();
        let child = child.unwrap_or_else(|e| panic!("cannot start {program}: {e}"));
        let redis = Redis { address, child };
        let answers = || Client::try_connect(address).and_then(|mut client| client.command(&["DBSIZE"]));
        let deadline = Deadline::start();
        while answers().is_ok_and(|reply| reply.is_error()) || answers().is_err() {
            deadline.check();
            std::thread::yield_now();
        }
        redis
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        // It may have ended already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
