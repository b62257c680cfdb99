//! Listens on all addresses of a server, before its data is opened.

#![expect(clippy::disallowed_methods, reason = "a socket and a pid file, and no data")]

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::PathBuf,
};

use crate::{
    error::{Code, Error, Result},
    name,
    net::listeners::{self, Listeners},
    settings::Config,
};

pub(super) struct Sockets {
    pub http: Option<Listeners>,
    /// Includes the sockets of `--primary-port`, after the others.
    pub redis: Option<Listeners>,
    /// Where the Redis protocol is served, or why it is not.
    pub redis_line: String,
    /// The port of `--sentinel-port`.
    pub sentinel: Option<Listeners>,
}

/// Files that are deleted when the server ends.
#[derive(Default)]
pub(super) struct Transient(Vec<PathBuf>);

impl Drop for Transient {
    fn drop(&mut self) {
        self.0.iter().for_each(|path| drop(fs::remove_file(path)));
    }
}

impl Transient {
    /// Writes the pidfile. As in Redis, a failure does not stop the server.
    pub(super) fn write_pid(&mut self, path: &PathBuf) {
        match fs::write(path, format!("{}\n", std::process::id())) {
            Ok(()) => self.0.extend(path.is_file().then(|| path.clone())),
            Err(error) => tracing::warn!("cannot write the pidfile {}: {error}", path.display()),
        }
    }
}

impl Sockets {
    pub(super) fn open(config: &Config, transient: &mut Transient) -> Result<Sockets> {
        let (on, mode) = (|port, flag| listen(config, port, flag), config.redis_server.as_ref());
        let port = |port, flag| on(port, flag).map(|tcp| Listeners { tcp, ..Listeners::default() });
        let [http_flag, redis_flag] =
            if mode.is_some() { ["--http-port", "--port"] } else { ["--port", "--resp-port"] };
        let http = mode
            .is_none_or(|mode| mode.has_http)
            .then(|| port(config.listen.port(), http_flag))
            .transpose()?;
        let (mut redis, mut places) = (Listeners::default(), Vec::new());
        let mut refusal = None;
        if let Some(resp) = config.resp.as_ref().filter(|_| config.has_resp_port) {
            match on(resp.port, redis_flag) {
                Err(_) if http.is_some() && resp.port != 0 && resp.port == config.listen.port() => {
                    let why = format!(
                        "{http_flag} is for HTTP, which has taken port {}: {redis_flag} is for the Redis protocol",
                        resp.port
                    );
                    if resp.required {
                        return Err(Error::new(Code::CannotListen, why));
                    }
                    refusal = Some(format!("NOT SERVED: {why}"));
                }
                Ok(tcp) => redis.tcp = tcp,
                Err(error) if resp.required && mode.is_none() => {
                    let why = format!("{}; `--resp-port off` serves only HTTP", error.detail());
                    return Err(Error::new(Code::CannotListen, why));
                }
                Err(error) if resp.required => return Err(error),
                // Usually the first of several servers has the default port.
                Err(error) => {
                    let what = format!(
                        "Until then redis-cli on port {} talks to the other program, not to {}",
                        resp.port,
                        name::PRODUCT
                    );
                    refusal = Some(format!("NOT SERVED: {}. {what}", error.detail()));
                }
            }
        }
        redis.plain =
            mode.and_then(|mode| mode.plain_port).map_or(Ok(Vec::new()), |port| on(port, redis_flag))?;
        places.extend(
            redis
                .tcp
                .iter()
                .chain(&redis.plain)
                .filter_map(|socket| Some(socket.local_addr().ok()?.to_string())),
        );
        if let Some(path) = &config.unix_socket {
            let failed = |e| {
                Error::new(
                    Code::CannotListen,
                    format!("cannot listen on the Unix socket {}: {e}", path.display()),
                )
            };
            redis.unix = Some(listeners::listen_unix(path, config.unix_mode).map_err(failed)?);
            transient.0.push(path.clone());
            places.push(path.display().to_string());
        }
        if let Some(port) = config.primary_port {
            if redis.tcp.is_empty() {
                return Err(Error::invalid(format!("--primary-port needs a TCP port for {redis_flag} too")));
            }
            redis.tcp.extend(on(port, "--primary-port")?);
        }
        let served = (!places.is_empty()).then(|| format!("on {}", places.join(", ")));
        Ok(Sockets {
            http,
            redis: served.is_some().then_some(redis),
            redis_line: served
                .into_iter()
                .chain(refusal)
                .chain(config.primary_port.map(|port| format!("port {port} always leads to the primary")))
                .reduce(|one, other| format!("{one}; {other}"))
                .unwrap_or_else(|| "off".to_owned()),
            sentinel: config.sentinel_port.map(|number| port(number, "--sentinel-port")).transpose()?,
        })
    }

    /// The sockets by which the node names itself: HTTP, and the Redis protocol. Without HTTP it takes an address that refuses
    /// connections.
    pub(super) fn named(&self) -> io::Result<(TcpListener, Option<TcpListener>)> {
        let first = |port: &Option<Listeners>| port.as_ref()?.tcp.first().map(TcpListener::try_clone);
        Ok((
            first(&self.http).unwrap_or_else(|| listeners::bind((Ipv4Addr::LOCALHOST, 0).into(), false))?,
            first(&self.redis).transpose()?,
        ))
    }
}

/// Listens on one port of all addresses. `flag` is the flag for that port.
fn listen(config: &Config, mut port: u16, flag: &str) -> Result<Vec<TcpListener>> {
    let (binds, mut all) = (&config.binds, Vec::new());
    for bind in binds {
        let address = SocketAddr::new(bind.address, port);
        let why = match listeners::bind(address, binds.len() > 1 || config.redis_server.is_some())
            .and_then(listeners::listen)
        {
            Ok(listener) => {
                port = listener.local_addr().map_or(port, |chosen| chosen.port());
                all.push(listener);
                continue;
            }
            Err(e) if e.kind() == io::ErrorKind::AddrInUse => {
                "another program has this port; stop it,".to_owned()
            }
            Err(_) if bind.is_optional && (!all.is_empty() || Some(bind) != binds.last()) => continue,
            Err(e) => format!("{e}; choose another address with --bind,"),
        };
        return Err(Error::new(
            Code::CannotListen,
            format!("cannot listen on {address}: {why} or choose another port with {flag}"),
        ));
    }
    Ok(all)
}
