//! The flags of `health`.

use std::{
    io::{self, Write},
    net::IpAddr,
    process::ExitCode,
};

use clap::Args;
use emberkeep_client::Address;

use super::{exit::Failed, flag_values::parse_port};
use crate::{
    config::ServerSettings,
    name,
    node::error::{Error, Result},
    tool::health,
};

pub(super) const EXIT_CODES: &str = "\
For a Dockerfile:
  HEALTHCHECK CMD [\"emberkeep\", \"health\"]

Exit codes:
  0 healthy (with --ready: ready)   1 not healthy (not ready)   2 wrong usage   3 cannot connect
";

/// Which server to check, and for what.
#[derive(Debug, Args)]
pub(super) struct HealthFlags {
    /// Check whether the server is ready for clients. Without this flag, a server that still loads its data is
    /// healthy
    #[arg(long)]
    ready: bool,
    /// Address of the server [default: this machine, with the port in EMBERKEEP_PORT or CACHE_PORT, else 8080]
    #[arg(long, value_name = "URL")]
    url: Option<Address>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(flags: HealthFlags) -> Result<ExitCode, Failed> {
    let server = match flags.url {
        Some(server) => server,
        None => {
            let variable = |name: &str| {
                emberkeep_client::input::variable(name)?
                    .into_string()
                    .ok()
                    .filter(|value| !value.starts_with("tcp://"))
            };
            local(variable(name::ENV_BIND), variable(name::ENV_PORT).or_else(|| variable("CACHE_PORT")))
                .map_err(Failed::usage)?
        }
    };
    let answer = health::ask(&server, flags.ready).map_err(Failed::unreachable)?;
    let text = if flags.json { format!("{}\n", answer.json()) } else { answer.text() };
    // If stdout is closed, the exit code still reports the result.
    io::stdout().write_all(text.as_bytes()).ok();
    Ok(if answer.is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The address at which its own machine reaches a server with this environment.
fn local(bind: Option<String>, port: Option<String>) -> Result<Address> {
    let wrong = |name: &str, why: String| {
        Error::invalid(format!("{name}: {why}; correct it, or name the server with --url"))
    };
    let port = match port {
        Some(port) => parse_port(&port).map_err(|e| wrong(name::ENV_PORT, e.detail().to_owned()))?,
        None => ServerSettings::default().listen.port(),
    };
    if port == 0 {
        return Err(wrong(
            name::ENV_PORT,
            "with 0 the system chooses the port, which is not known here".to_owned(),
        ));
    }
    let bind = bind.map(|bind| bind.parse::<IpAddr>().map_err(|e| wrong(name::ENV_BIND, e.to_string())));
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
        assert_eq!(of(Some("10.0.0.7"), None).unwrap(), "http://10.0.0.7:8080");
        assert!(of(None, Some("0")).unwrap_err().contains("--url"));
        assert!(of(None, Some("http")).unwrap_err().contains("EMBERKEEP_PORT"));
        assert!(of(Some("eth0"), None).unwrap_err().contains("EMBERKEEP_BIND"));
    }
}
