//! A redis-server or valkey-server of its own for a test: no files unless a test wants them, a port that the system chose.

use std::{net::SocketAddr, process::Command};

use crate::support::{
    budget,
    ports::free_address,
    process::Process,
    wait::wait_for,
    wire::{Client, Value},
};

/// Dropping it kills it.
pub struct Redis {
    pub address: SocketAddr,
    _process: Process,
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
        budget::reserve(2);
        let address = free_address();
        let mut command = Command::new(program);
        // `SORT ALPHA` follows the locale.
        command.env("LC_ALL", "C");
        command.args(["--port", &address.port().to_string(), "--save", "", "--appendonly", "no"]);
        command.args(flags);
        let _process = Process::start(&mut command);
        wait_for(program, || match Client::try_connect(address)?.command(&["DBSIZE"])? {
            Value::Error(text) => Err(std::io::Error::other(text)),
            _ => Ok(()),
        });
        Redis { address, _process }
    }
}
