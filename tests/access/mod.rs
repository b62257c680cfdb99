//! Access to the real binary over both protocols, and what clients without it get.

mod channels;
mod keys;
mod scripts;
mod settings;
mod tls;
pub mod users;

use std::{
    net::SocketAddr,
    path::Path,
    process::{Command, Output, Stdio},
};

use emberkeep_client::{http1::Reply, resp::Value};

use crate::support::{
    client::{Connection, connect},
    process::{Process, binary},
};

const OPERATOR_KEY: &str = "0123456789abcdef0123";

/// A server and its addresses.
struct Server {
    process: Process,
    http: SocketAddr,
    redis: SocketAddr,
}

impl Server {
    fn start(data_dir: &Path, flags: &[&str], environment: &[(&str, &str)]) -> Server {
        let mut command = Command::new(binary());
        command.args(["--port", "0", "--resp-port", "0", "--log-format", "text", "--data-dir"]).arg(data_dir);
        command.args(flags).envs(environment.iter().copied());
        let mut process = Process::start(&mut command);
        let http = process.address().unwrap_or_else(|e| panic!("{e}: {}", process.output()));
        let said = process.output();
        let redis =
            said.lines().find_map(|line| line.trim().strip_prefix("redis ")?.trim().strip_prefix("on "));
        let redis = redis.unwrap_or_else(|| panic!("it does not serve Redis: {said}")).parse().unwrap();
        Server { process, http, redis }
    }

    fn request(&self, method: &str, target: &str, key: Option<&str>, body: &[u8]) -> Reply {
        let bearer = key.map(|key| format!("Bearer {key}"));
        let headers: Vec<(&str, &str)> = bearer.iter().map(|bearer| ("authorization", &**bearer)).collect();
        self.request_with(method, target, &headers, body)
    }

    fn request_with(&self, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        connect(self.http).unwrap().request(method, target, headers, body).unwrap()
    }

    fn redis(&self) -> Connection {
        connect(self.redis).unwrap()
    }

    /// Runs a tool with a key.
    fn tool(&self, arguments: &[&str], key: &str) -> Output {
        let url = format!("http://{}", self.http);
        run(&[arguments, &["--url", &url]].concat(), &[("EMBERKEEP_KEY", key)])
    }
}

fn run(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let mut command = Command::new(binary());
    command.args(arguments).envs(environment.iter().copied()).stdin(Stdio::null());
    command.output().expect("the binary starts")
}

#[track_caller]
fn said(output: &Output) -> String {
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    text
}

fn ask(connection: &mut Connection, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    match connection.command(&words).unwrap() {
        Value::Error(text) => text,
        value => value.to_string(),
    }
}
