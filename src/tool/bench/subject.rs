//! The server under load, and when it acknowledges a write. Requested once, before the load.

use std::{fmt, io};

use emberkeep_client::internal::{Connection, resp::Value};

use super::{
    Failure,
    target::{Protocol, Target},
};
use crate::{name, tool};

/// A server under load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subject {
    /// Its address.
    pub target: Target,
    /// Its name and version, as it reports them.
    pub product: String,
    /// What its acknowledgements mean.
    pub durability: Durability,
}

/// When a server acknowledges a write. Each product has its own names for this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    /// When it is on the disk: `always`.
    Always,
    /// When the operating system has it, with regular syncs: `interval`, redis's `everysec`.
    Interval,
    /// When the operating system has it: `never`, redis's `no`.
    Never,
    /// When it is in memory; nothing is logged: `off`, redis's `appendonly no`.
    Memory,
    /// The server does not report it.
    Unknown,
}

impl Durability {
    /// By one of its names.
    fn named(name: &str) -> Durability {
        match name {
            "always" => Durability::Always,
            "interval" | "everysec" => Durability::Interval,
            "never" | "no" => Durability::Never,
            "memory" | "off" => Durability::Memory,
            _ => Durability::Unknown,
        }
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Durability::Always => "always",
            Durability::Interval => "interval",
            Durability::Never => "never",
            Durability::Memory => "memory",
            Durability::Unknown => "unknown",
        })
    }
}

impl Subject {
    /// Asks a server for its product and its durability.
    ///
    /// # Errors
    /// If it does not answer, or speaks another protocol.
    pub(crate) fn ask(target: &Target) -> Result<Subject, Failure> {
        let (product, durability) = match target.protocol {
            Protocol::Http => over_http(target),
            Protocol::Resp => over_resp(target),
        }
        .map_err(|why| Failure::Unreachable(format!("{target}: {why}")))?;
        Ok(Subject { target: target.clone(), product, durability })
    }
}

fn over_http(target: &Target) -> Result<(String, Durability), String> {
    let mut connection = target.connect()?;
    let headers = tool::headers(&target.authority);
    let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, &**value)).collect();
    let reply = connection.request("GET", "/v1/config", &headers, b"").map_err(silent)?;
    if reply.status == 401 {
        return Err(tool::node::needs_key());
    }
    let product = reply.header("server").unwrap_or("unknown").replace('/', " ");
    Ok((product, config_durability(&reply.body)))
}

/// From the JSON of `/v1/config`.
fn config_durability(body: &[u8]) -> Durability {
    let config: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    config["fsync"].as_str().map_or(Durability::Unknown, Durability::named)
}

fn over_resp(target: &Target) -> Result<(String, Durability), String> {
    let mut connection = target.connect()?;
    let server = info(&mut connection, "server")?;
    let persistence = info(&mut connection, "persistence")?;
    let durability = match (field(&persistence, "emberkeep_durability"), field(&persistence, "aof_enabled")) {
        (Some(own), _) => Durability::named(own),
        (None, Some("0")) => Durability::Memory,
        (None, Some("1")) => appendfsync(&mut connection)?,
        _ => Durability::Unknown,
    };
    Ok((product(&server), durability))
}

fn info(connection: &mut Connection, section: &str) -> Result<String, String> {
    match connection.command(&["INFO", section]).map_err(silent)? {
        Value::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        other => Err(format!("does not answer to INFO, got={other}")),
    }
}

/// `Unknown` if the server does not permit the command.
fn appendfsync(connection: &mut Connection) -> Result<Durability, String> {
    let Value::Array(pair) = connection.command(&["CONFIG", "GET", "appendfsync"]).map_err(silent)? else {
        return Ok(Durability::Unknown);
    };
    Ok(match pair.last() {
        Some(Value::Bulk(mode)) => Durability::named(&String::from_utf8_lossy(mode)),
        _ => Durability::Unknown,
    })
}

fn silent(error: io::Error) -> String {
    format!("does not identify itself: {error}")
}

/// Servers that are compatible with redis report a version of redis too, so that one is looked up last.
fn product(info: &str) -> String {
    let known =
        [(name::PRODUCT, "emberkeep_version"), ("valkey", "valkey_version"), ("redis", "redis_version")];
    let told = known.iter().find_map(|(name, version)| Some(format!("{name} {}", field(info, version)?)));
    told.unwrap_or_else(|| "unknown".to_owned())
}

/// A line `name:value` of `INFO`.
fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.trim_end().strip_prefix(name)?.strip_prefix(':'))
}

#[cfg(test)]
pub(super) mod tests {
    use std::{
        io::{BufRead, BufReader, Write},
        net::TcpListener,
        thread::{self, JoinHandle},
    };

    use super::*;

    pub(in crate::tool::bench) fn subject(address: &str, durability: Durability) -> Subject {
        Subject { target: address.parse().unwrap(), product: "emberkeep 1.2.3".to_owned(), durability }
    }

    /// A server that answers to each line that contains the first text with the second, once.
    fn scripted(scheme: &str, script: &[(&'static str, String)]) -> (Target, JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = format!("{scheme}://{}", listener.local_addr().unwrap()).parse().unwrap();
        let script = script.to_vec();
        let thread = thread::spawn(move || {
            let mut peer = BufReader::new(listener.accept().unwrap().0);
            for (asked, reply) in script {
                let mut line = String::new();
                while !line.contains(asked) {
                    line.clear();
                    assert!(peer.read_line(&mut line).unwrap() > 0, "{asked} is never asked");
                }
                peer.get_mut().write_all(reply.as_bytes()).unwrap();
            }
        });
        (target, thread)
    }

    fn bulk(text: &str) -> String {
        format!("${}\r\n{text}\r\n", text.len())
    }

    #[test]
    fn a_server_over_http_tells_its_mode_in_its_settings() {
        for (body, durability) in [
            ("{\"fsync\":\"always\"}", Durability::Always),
            ("{\"fsync\":\"off\"}", Durability::Memory),
            ("{\"fsync\":7}", Durability::Unknown),
            ("not json", Durability::Unknown),
        ] {
            let reply = format!(
                "HTTP/1.1 200 OK\r\nserver: emberkeep/1.2.3\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            let (target, server) = scripted("http", &[("/v1/config", reply)]);
            let subject = Subject::ask(&target).unwrap();
            assert_eq!(
                (subject.product.as_str(), subject.durability),
                ("emberkeep 1.2.3", durability),
                "{body}"
            );
            server.join().unwrap();
        }
    }

    #[test]
    fn a_server_over_resp_tells_its_mode_as_redis_does_or_by_a_field_of_ours() {
        let server = || ("server", bulk("# Server\r\nredis_version:7.2.4\r\n"));
        let own = bulk("redis_version:7.2.4\r\nemberkeep_version:0.2.0\r\n");
        let appendfsync =
            |value: &str| ("appendfsync", format!("*2\r\n{}{}", bulk("appendfsync"), bulk(value)));
        let aof = |enabled: u8| ("persistence", bulk(&format!("loading:0\r\naof_enabled:{enabled}\r\n")));
        let refused = ("appendfsync", "-NOPERM no permissions\r\n".to_owned());
        let ours = ("persistence", bulk("aof_enabled:1\r\nemberkeep_durability:never\r\n"));
        for (script, product, durability) in [
            (vec![server(), aof(1), appendfsync("always")], "redis 7.2.4", Durability::Always),
            (vec![server(), aof(1), appendfsync("everysec")], "redis 7.2.4", Durability::Interval),
            (vec![server(), aof(1), appendfsync("no")], "redis 7.2.4", Durability::Never),
            (vec![server(), aof(1), refused], "redis 7.2.4", Durability::Unknown),
            (vec![server(), aof(0)], "redis 7.2.4", Durability::Memory),
            (vec![("server", own), ours], "emberkeep 0.2.0", Durability::Never),
        ] {
            let (target, server) = scripted("redis", &script);
            let subject = Subject::ask(&target).unwrap();
            assert_eq!((subject.product.as_str(), subject.durability), (product, durability));
            server.join().unwrap();
        }
    }

    #[test]
    fn a_server_of_another_kind_is_told_with_its_address() {
        for (scheme, asked, reply, named) in [
            ("http", "/v1/config", "-ERR unknown command\r\n", "not a reply of HTTP"),
            ("redis", "INFO", "HTTP/1.1 400 Bad Request\r\n\r\n", "no reply of a Redis-compatible server"),
            ("redis", "INFO", "-NOAUTH Authentication required.\r\n", "NOAUTH"),
            ("redis", "INFO", "", "does not identify itself"),
        ] {
            let (target, server) = scripted(scheme, &[(asked, reply.to_owned())]);
            let Err(Failure::Unreachable(why)) = Subject::ask(&target) else { panic!("{reply}") };
            assert!(why.contains(named) && why.contains(&target.to_string()), "{reply}: {why}");
            server.join().unwrap();
        }
    }
}
