//! The request of `health` to a running server. One connection, no runtime, no engine.

use std::{io, time::Duration};

use emberkeep_client::internal::{Address, Connection, http1::Reply};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{
    error::{Code, Error, Result},
    node::{Status, finding::Severity},
    replies::node::{AnyVerdict, Check, Health, Problem},
};

/// A server that does not reply for this long is not healthy.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The beginning of the hint with which an encrypted port answers an unencrypted request.
pub(super) const ENCRYPTED: &[u8] = b"This port is encrypted";

/// The health of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    /// Whether the server is healthy, or ready if that was requested.
    pub is_healthy: bool,
    /// Each check: name, result, and a sentence.
    pub checks: Vec<(String, Status, String)>,
}

/// Checks whether a server is healthy, or, if `ready`, whether it is ready for clients. While it loads its data it is
/// healthy, but not ready.
///
/// # Errors
/// `Io` if it cannot be reached, or does not answer within 5 s.
pub(crate) fn ask(server: &Address, ready: bool) -> Result<Answer> {
    let target = if ready { "/readyz?verbose" } else { "/health" };
    let request = |connection: io::Result<Connection>| connection?.request("GET", target, &[], b"");
    let mut reply = request(Connection::to(server, SILENCE_MAX));
    // An encrypted port answers an unencrypted request with 400 and a hint.
    let wants_tls =
        reply.as_ref().is_ok_and(|reply| reply.status == 400 && reply.body.starts_with(ENCRYPTED));
    if wants_tls && server.host() == "localhost" {
        reply = request(Connection::to_own_machine(server.port(), SILENCE_MAX));
    }
    let reply = reply.map_err(|e| {
        let why = match e.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "it did not reply in time".to_owned(),
            _ => e.to_string(),
        };
        Error::new(Code::Io, format!("no answer from {server}: {why}"))
    })?;
    Ok(if ready { readiness(&reply) } else { health(&reply) })
}

impl Answer {
    /// A line for each check.
    pub(crate) fn text(&self) -> String {
        let line = |(name, status, text): &(String, Status, String)| {
            let sign = match status {
                Status::Ok => '+',
                Status::Warn => '!',
                Status::Fail => '-',
            };
            format!("[{sign}]{name} {text}\n")
        };
        self.checks.iter().map(line).collect()
    }

    /// The report as JSON, for programs.
    pub(crate) fn json(&self) -> Value {
        let check = |(name, status, text): &(String, Status, String)| {
            let (ok, warns) = (*status != Status::Fail, *status == Status::Warn);
            (name.clone(), json!({ "ok": ok, "warns": warns, "text": text }))
        };
        let checks: Map<String, Value> = self.checks.iter().map(check).collect();
        json!({ "healthy": self.is_healthy, "checks": checks })
    }
}

/// Reads the reply of `/readyz?verbose`: lines such as `[-]log stopped`.
fn readiness(reply: &Reply) -> Answer {
    let body = String::from_utf8_lossy(&reply.body);
    let check = |line: &str| {
        let (sign, rest) = line.strip_prefix('[')?.split_once(']')?;
        let (name, text) = rest.split_once(' ').unwrap_or((rest, ""));
        let status = if sign == "+" { Status::Ok } else { Status::Fail };
        Some((name.to_owned(), status, text.to_owned()))
    };
    let checks: Vec<_> = body.lines().filter_map(check).collect();
    if checks.is_empty() { unknown(reply) } else { Answer { is_healthy: reply.status == 200, checks } }
}

/// Reads the reply of `/health`. During the start that is an error with the code `recovering`.
fn health(reply: &Reply) -> Answer {
    let problem: Problem = serde_json::from_slice(&reply.body).unwrap_or_default();
    if problem.code == Code::Recovering.as_str() {
        let text = problem.message.unwrap_or_default();
        return Answer { is_healthy: true, checks: vec![("loading".to_owned(), Status::Warn, text)] };
    }
    let Ok(Health { checks: Some(checks), verdict, .. }) = serde_json::from_slice(&reply.body) else {
        return unknown(reply);
    };
    let check = |(name, check): (&String, &Value)| {
        let check = Check::deserialize(check).unwrap_or_default();
        (name.clone(), check.status(), check.output)
    };
    // The exit code is about this node alone, so the verdict at most warns.
    let verdict = verdict.as_ref().and_then(AnyVerdict::known).map(|verdict| {
        (
            "verdict".to_owned(),
            if verdict.level < Severity::Warn { Status::Ok } else { Status::Warn },
            verdict.to_string(),
        )
    });
    Answer { is_healthy: reply.status == 200, checks: checks.iter().map(check).chain(verdict).collect() }
}

fn unknown(reply: &Reply) -> Answer {
    let text = format!("it is not emberkeep, or it requires a key: it answered with status {}", reply.status);
    Answer { is_healthy: false, checks: vec![("reply".to_owned(), Status::Fail, text)] }
}
