//! The server that a tool talks to: `--url`, else `EMBERKEEP_URL`, else this machine.

use std::{net::IpAddr, str::FromStr};

use clap::Args;
use emberkeep_client::internal::Address;

use super::secrets::without_logins;
use crate::{
    error::{Error, Result},
    name,
    settings::{Config, parse_port},
    tool::{import::address::Address as RedisAddress, node},
};

const VARIABLE: &str = "EMBERKEEP_URL";
const RESP_PORT: &str = "EMBERKEEP_RESP_PORT";

#[derive(Debug, Args)]
pub(super) struct UrlFlag {
    /// Address of a node [default: EMBERKEEP_URL, else this machine with the port in EMBERKEEP_PORT, CACHE_PORT or 8080]
    #[arg(long, global = true, value_name = "URL")]
    url: Option<Address>,
}

impl UrlFlag {
    pub(super) fn address(self) -> Result<Address> {
        self.url.map_or_else(default, Ok)
    }

    pub(super) fn is_given(&self) -> bool {
        self.url.is_some()
    }

    /// Defaults to the local server, whatever `EMBERKEEP_URL` names, as the health check of a container requires.
    pub(super) fn or_own_server(self) -> Result<Address> {
        self.url.map(Ok).or_else(own_server).unwrap_or_else(default)
    }

    /// Resolves the address for a tool that also accepts it as an argument.
    pub(super) fn or_argument(self, argument: Option<Address>) -> Result<Address> {
        match argument {
            Some(_) if self.url.is_some() => {
                Err(Error::invalid("name the node once: with --url, or as an argument"))
            }
            Some(address) => Ok(address),
            None => self.address(),
        }
    }
}

/// The server of a tool without `--url`.
pub(super) fn default<T: FromStr<Err = String>>() -> Result<T> {
    let text = match variable(VARIABLE) {
        Some(text) if text.contains("://") => text,
        Some(authority) => format!("http://{authority}"),
        None => own_server().unwrap_or_else(|| local(None, None))?.to_string(),
    };
    text.parse().map_err(|why| Error::invalid(without_logins(format!("{VARIABLE}: {why}"), &[&text])))
}

/// The server whose settings are in this environment.
fn own_server() -> Option<Result<Address>> {
    let (bind, port) =
        (variable(name::ENV_BIND), variable(name::ENV_PORT).or_else(|| variable("CACHE_PORT")));
    (bind.is_some() || port.is_some()).then(|| local(bind, port))
}

/// Reads an environment variable. Ignores `tcp://…`, which Kubernetes puts in `EMBERKEEP_PORT` for a service of that name.
fn variable(name: &str) -> Option<String> {
    emberkeep_client::internal::input::variable(name)?
        .into_string()
        .ok()
        .filter(|value| !value.starts_with("tcp://"))
}

/// The server of a tool that speaks the Redis protocol.
#[derive(Clone, Debug)]
pub(super) enum RedisPort {
    At(RedisAddress),
    /// The HTTP address of a node, which is asked for its Redis port.
    Of(Address),
}

impl FromStr for RedisPort {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<RedisPort, String> {
        match text.split_once("://") {
            Some(("http" | "https", _)) => text.parse().map(RedisPort::Of),
            _ => RedisAddress::parse(text).map(RedisPort::At).map_err(|why| why.to_string()),
        }
    }
}

impl RedisPort {
    pub(super) fn find(given: Option<RedisPort>) -> Result<RedisAddress> {
        match given {
            Some(RedisPort::At(address)) => Ok(address),
            Some(RedisPort::Of(http)) => node::redis_port(&http),
            None if variable(VARIABLE).is_some() => RedisPort::find(Some(default()?)),
            None => {
                // `off` and 0 name no port.
                let port =
                    variable(RESP_PORT).and_then(|port| parse_port(&port).ok()).filter(|port| *port > 0);
                RedisAddress::parse(&format!("127.0.0.1:{}", port.unwrap_or(6379)))
            }
        }
    }
}

fn wrong(variable: &str, why: String) -> Error {
    Error::invalid(format!("{variable}: {why}; correct it, or name the server with --url"))
}

/// The address at which its own machine reaches a server with this environment.
fn local(bind: Option<String>, port: Option<String>) -> Result<Address> {
    let port = match port {
        Some(port) => parse_port(&port).map_err(|e| wrong(name::ENV_PORT, e.detail().to_owned()))?,
        None => Config::default().listen.port(),
    };
    if port == 0 {
        return Err(wrong(
            name::ENV_PORT,
            "with 0 the system chooses the port, which is not known here".to_owned(),
        ));
    }
    let bind = bind.map(|bind| {
        bind.split(',')
            .next()
            .unwrap_or_default()
            .trim()
            .parse::<IpAddr>()
            .map_err(|e| wrong(name::ENV_BIND, e.to_string()))
    });
    Ok(match bind.transpose()? {
        Some(one) if !one.is_unspecified() => Address::new(one.to_string(), port),
        _ => Address::new("localhost", port),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_reached_where_its_environment_says() {
        let of = |bind: Option<&str>, port: Option<&str>| {
            let address = local(bind.map(str::to_owned), port.map(str::to_owned));
            address.map(|address| address.to_string()).map_err(|e| e.detail().to_owned())
        };
        assert_eq!(of(None, None).unwrap(), "http://localhost:8080");
        assert_eq!(of(Some("0.0.0.0"), Some(":9000")).unwrap(), "http://localhost:9000");
        assert_eq!(of(Some("::"), None).unwrap(), "http://localhost:8080");
        assert_eq!(of(Some("10.0.0.7,::1"), None).unwrap(), "http://10.0.0.7:8080");
        assert!(of(None, Some("0")).unwrap_err().contains("--url"));
        assert!(of(None, Some("http")).unwrap_err().contains("EMBERKEEP_PORT"));
        assert!(of(Some("eth0"), None).unwrap_err().contains("EMBERKEEP_BIND"));
    }
}
