//! The requests of tools to a running node.

use std::fmt::Write;

use emberkeep_client::internal::{Address, Client, empty, full};
use http_body_util::{BodyExt, Limited};
use hyper::{Method, Request, header};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::import::{address::Address as RedisAddress, connection::Connection};
use crate::{
    error::{Code, Error, Result},
    name,
    replies::{
        cluster::Status,
        node::{Lag, Problem, Promotion, Replication},
    },
    settings::units::{show_bytes, show_span},
};

/// The longest reply that is read.
const REPLY_LEN_MAX: usize = 16 << 20;

/// Promotes a replica to primary. `is_forced` is the flag `--force`. Returns a report for people.
///
/// # Errors
/// `Io` if it does not answer; `InvalidArgument` with its reply if it refuses.
pub(crate) fn promote(node: &Address, is_forced: bool) -> Result<String> {
    let target = if is_forced { "/v1/promote/force" } else { "/v1/promote" };
    let reply: Promotion = ask_for(node, Method::POST, target)?;
    let position = reply.position.as_deref().unwrap_or("unknown");
    let missing = match reply.behind_ms.map(std::time::Duration::from_millis) {
        Some(behind) => {
            format!("This node had all its writes {} ago, and later ones are lost.", show_span(behind))
        }
        None => "It is unknown which of its writes are lost: this node has not caught up since its startup."
            .to_owned(),
    };
    let lost = match reply.handed_over {
        true => "The old primary has handed over: nothing is lost.".to_owned(),
        false => format!(
            "The old primary has not handed over. {missing}\nIf it runs or returns, the writes that it acknowledges until it \
             hears of this node are lost too.\nThe data has format version 5, which release 0.3.0 cannot read."
        ),
    };
    Ok(format!("{node} accepts writes now.\n{lost}\nLast position of the old primary here: {position}\n"))
}

/// The Redis port of a node. Behind a port mapping another server may have that address, so it must show the same run id.
pub(crate) fn redis_port(node: &Address) -> Result<RedisAddress> {
    let refused = |why: String| Error::invalid(format!("{why}: name the Redis port as redis://host:port"));
    let server = &ask(node, Method::GET, "/v1/stats", None)?["server"];
    let name = server["redis"]
        .as_str()
        .ok_or_else(|| refused(format!("{node} has --resp-port off, or is older than 0.2.0")))?;
    let on_same_host = name
        .strip_prefix(':')
        .and_then(|port| Some(Address::new(node.host(), port.parse().ok()?).authority()));
    let scheme = if node.is_encrypted() { "rediss" } else { "redis" };
    let mut address =
        RedisAddress::parse(&format!("{scheme}://{}", on_same_host.as_deref().unwrap_or(name)))?;
    address.add_password(super::api_key());
    match Connection::open("server", &address).and_then(|mut port| port.text("INFO", "server")) {
        Ok(info) if server["run_id"].as_str().is_some_and(|id| info.contains(id)) => Ok(address),
        Ok(_) => Err(refused(format!("{address} is not the same server as {node}"))),
        Err(trouble) => Err(refused(trouble.to_string())),
    }
}

/// The role of a node, its primary and its replicas, and how far behind they are, as a table or as JSON.
///
/// # Errors
/// As [`promote`].
pub(crate) fn replication(node: &Address, as_json: bool) -> Result<String> {
    let reply = ask(node, Method::GET, "/v1/replication", None)?;
    if as_json {
        return Ok(format!("{reply:#}\n"));
    }
    let Replication { role, seq, staleness_ms, primary, replicas } = read(node, reply)?;
    let mut out = format!("{node}  {role}, lsn {seq}\n");
    let mut line = |what: String| writeln!(out, "  {what}").expect("writing to a string does not fail");
    if let Some(primary) = primary {
        let detail = primary.detail.map_or_else(String::new, |detail| format!(": {detail}"));
        let age = staleness_ms
            .map_or_else(|| "can be of any age".to_owned(), |ms| format!("is at most {ms} ms old"));
        line(format!("{} {}{detail}; data {age}", primary.state, primary.url));
    }
    for replica in &replicas {
        let Lag { frames, bytes, ms } = replica.lag;
        let time = ms.map_or_else(String::new, |ms| format!(", {ms} ms"));
        line(format!("replica {}  behind by {frames} frames, {}{time}", replica.url, show_bytes(bytes)));
    }
    if replicas.is_empty() {
        line("no replica is connected".to_owned());
    }
    Ok(out)
}

pub(super) fn ask_status(node: &Address) -> Result<Status> {
    ask_for(node, Method::GET, "/cluster/status")
}

/// As [`ask`], for a request without a body whose reply has a type.
pub(super) fn ask_for<T: DeserializeOwned>(node: &Address, method: Method, target: &str) -> Result<T> {
    read(node, ask(node, method, target, None)?)
}

/// Gives the reply of a node its type.
pub(super) fn read<T: DeserializeOwned>(node: &Address, reply: Value) -> Result<T> {
    serde_json::from_value(reply)
        .map_err(|e| Error::new(Code::Io, format!("cannot read the reply of {node}: {e}")))
}

/// Sends a request to a node, with the key from the environment. Returns the reply.
///
/// # Errors
/// `Io` if it does not answer; `InvalidArgument` with its reply if it refuses.
pub(super) fn ask(node: &Address, method: Method, target: &str, body: Option<&Value>) -> Result<Value> {
    ask_retryable(node, method, target, body)
        .map_err(|error| if error.code() == Code::Io { error } else { Error::invalid(error.detail()) })
}

/// As [`ask`], but an error that a failover causes keeps its code.
pub(super) fn ask_retryable(
    node: &Address,
    method: Method,
    target: &str,
    body: Option<&Value>,
) -> Result<Value> {
    let failed = |why: String| Error::new(Code::Io, why);
    let body = body.map_or_else(empty, |body| full(body.to_string()));
    let request = Request::builder().method(method).uri(target).header(header::ACCEPT, "application/json");
    let request = request.body(body).expect("a valid request");
    super::runtime()?.block_on(async {
        let response = Client::new(node.clone(), None)
            .with_api_key(super::api_key())
            .send(request)
            .await
            .map_err(|e| failed(e.to_string()))?;
        let status = response.status();
        let body = Limited::new(response.into_body(), REPLY_LEN_MAX).collect().await;
        let body = body.map_err(|e| failed(format!("the reply is incomplete: {e}")))?.to_bytes();
        if body.starts_with(super::health::ENCRYPTED) {
            return Err(failed(format!("{node} uses TLS: use https://{}", node.authority())));
        }
        let reply: Value = serde_json::from_slice(&body)
            .map_err(|_| failed(format!("{node} is not emberkeep: it answered with status {status}")))?;
        if status == 401 {
            return Err(Error::invalid(format!("{node} {}", needs_key())));
        }
        if status.is_success() {
            return Ok(reply);
        }
        let problem: Problem = serde_json::from_value(reply).unwrap_or_default();
        let detail =
            problem.detail.or(problem.message).unwrap_or_else(|| format!("it answered with status {status}"));
        let code =
            [Code::OutcomeUnknown, Code::ReadOnly].into_iter().find(|code| problem.code == code.as_str());
        Err(Error::new(code.unwrap_or(Code::InvalidArgument), format!("{node}: {detail}")))
    })
}

/// Explains the status 401 to the user of a tool.
pub(super) fn needs_key() -> String {
    let first = "if it has none yet, start it with --admin-key-file, and use that key";
    let what = match super::api_key() {
        Some(_) => "requires a valid API key, and does not accept the one in",
        None => "requires a valid API key: set it in",
    };
    format!("{what} {}; {first}", name::ENV_KEY)
}
