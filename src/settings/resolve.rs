//! The rules that involve several settings: defaults that depend on other values, and combinations that are refused.

use std::{
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use clap::ArgMatches;
use emberkeep_client::internal::Address;

use super::{
    parts::{Bind, UserSettings},
    table::{Config, Inputs, ROWS, read},
};
use crate::{
    error::{Error, Result},
    name,
    node::{
        Fsync, Scope, Settings, TierSettings,
        set_settings::{DERIVED_PERCENT, NO_LIMIT, Values},
    },
    settings::{PeerSettings, RespSettings, TlsFiles, memory::MemoryLimit},
};

/// The derived limit on a system that does not report its memory.
const UNKNOWN_MEMORY_LIMIT: u64 = 1 << 30;
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(3600);
/// The interval is longer with a tier, because a snapshot reads and writes all cold values.
const CHECKPOINT_INTERVAL_WITH_TIER: Duration = Duration::from_secs(24 * 3600);
/// If this variable is 1, a server with a log has a tier to which everything spills, so that any test suite can run on cold values.
const SPILL_ALL: &str = "EMBERKEEP_TEST_SPILL_ALL";
/// Without a limit of all data, `--max-replay` defaults to the most that a node should hold.
const MAX_REPLAY_WITHOUT_LIMIT: u64 = 200 << 30;
/// Below this resident limit, segments default to `SMALL_SEGMENT`, because a startup holds a whole segment in memory.
const SMALL_RESIDENT: u64 = 512 << 20;
/// The default segment size below `SMALL_RESIDENT`.
const SMALL_SEGMENT: u64 = 16 << 20;

impl Config {
    /// Returns the defaults, overridden by the flags that were given.
    ///
    /// # Errors
    /// `InvalidArgument`, with the flag and its valid values.
    pub(crate) fn from_flags(matches: &ArgMatches) -> Result<Config> {
        let (mut config, inputs) = read(matches);
        config.tls = inputs.tls()?;
        config.resolve_ports(&inputs, matches.contains_id("port"))?;
        config.resolve_peers(&inputs)?;
        config.resolve_limits(&inputs)?;
        config.resolve_engine(&inputs)?;
        // A password can be removed while the server runs, which must not open it to the network.
        config.is_protected = config.users != UserSettings::default() && !config.access.insecure_no_auth;
        let open_to = if config.is_protected { Ipv4Addr::LOCALHOST.into() } else { config.listen.ip() };
        config.validate(open_to).map_err(by_flag)?;
        config.tier = inputs.tier(&config.engine).map_err(by_flag)?;
        Ok(config)
    }

    /// Returns the defaults, with these settings of the Redis port.
    pub fn with_resp(resp: RespSettings) -> Config {
        Config { resp: Some(resp), ..Config::default() }
    }

    /// Checks all settings. Clients without a password could come through the address `bind`.
    fn validate(&self, bind: IpAddr) -> Result<()> {
        let has_key = self.access.operator_key()?.is_some();
        if !bind.is_loopback() && !self.access.insecure_no_auth && !has_key {
            return Err(Error::invalid(format!(
                "other machines could read and write the cache without a key; set one with --admin-key-file \
                 or {}, or use --bind 127.0.0.1, or --insecure-no-auth if the network is trusted, bind={}",
                name::ENV_ADMIN_KEY,
                bind
            )));
        }
        if self.access.insecure_no_auth && has_key {
            return Err(Error::invalid(
                "--insecure-no-auth turns authentication off, but there is an admin key: leave out one",
            ));
        }
        self.http.validate()?;
        let PeerSettings { members, node_id, .. } = &self.peers;
        if !members.is_empty() && !matches!(self.engine.fsync, Fsync::Always | Fsync::Off) {
            return Err(Error::invalid("a replica set needs --fsync always, the default: leave out --fsync"));
        }
        let is_name = |name: &str| {
            (1..=64).contains(&name.len())
                && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
                && !name.starts_with('.')
        };
        let sentinel_name = self.resp.as_ref().map(|resp| &resp.sentinel_name);
        for (flag, name) in [("--node-id", node_id.as_ref()), ("--sentinel-name", sentinel_name)] {
            if let Some(name) = name.filter(|name| !is_name(name)) {
                let what = "takes up to 64 letters, digits, dots, dashes and underscores";
                return Err(Error::invalid(format!("{flag} {what}, got={name:?}")));
            }
        }
        self.engine.validate().map_err(Error::from_engine)
    }

    fn resolve_ports(&mut self, inputs: &Inputs, has_http_port: bool) -> Result<()> {
        // Clients would write to another program without noticing. Further servers on one machine may give only `--port`.
        self.resp.iter_mut().for_each(|resp| resp.required = !has_http_port);
        if self.binds.is_empty() {
            self.binds.push(Bind { address: self.listen.ip(), is_optional: false });
        }
        self.binds = Bind::ordered(std::mem::take(&mut self.binds));
        self.listen.set_ip(self.binds[0].address);
        if let Some(port) = inputs.resp_port {
            self.has_resp_port = port.is_some();
            let port = port.or(self.unix_socket.as_ref().map(|_| 0));
            self.resp =
                self.resp.take().zip(port).map(|(resp, port)| RespSettings { port, required: true, ..resp });
        }
        let off = |flag| Error::invalid(format!("{flag} has no meaning with --resp-port off: leave out one"));
        if let Some(threads) = inputs.resp_threads {
            self.resp.as_mut().ok_or_else(|| off("--resp-threads"))?.threads = threads.into();
        }
        if self.sentinel_port.is_some() && self.resp.is_none() {
            return Err(off("--sentinel-port"));
        }
        if self.sentinel_no_auth && self.sentinel_port.is_none() {
            return Err(Error::invalid(
                "--sentinel-no-auth opens only the port of --sentinel-port: set that too",
            ));
        }
        if let Some(port) = self.primary_port {
            let resp =
                self.resp.as_mut().filter(|_| self.has_resp_port).ok_or_else(|| off("--primary-port"))?;
            if [0, resp.port, self.listen.port()].contains(&port) || self.sentinel_port == Some(port) {
                return Err(Error::invalid(format!(
                    "--primary-port needs a fixed port of its own, got={port}"
                )));
            }
            resp.required = true;
        }
        Ok(())
    }

    /// Gives the engine the limits and the policy of new data. Existing data may replace them.
    fn resolve_limits(&mut self, inputs: &Inputs) -> Result<()> {
        let keeps_log_in_memory = self.engine.fsync == Fsync::Off && !self.peers.members.is_empty();
        let derived =
            MemoryLimit::Percent(if keeps_log_in_memory { DERIVED_PERCENT / 3 } else { DERIVED_PERCENT });
        let given = inputs.max_memory.map(MemoryLimit::bytes).transpose()?;
        self.limits = Values {
            max_bytes: given.map(|max| max.unwrap_or(NO_LIMIT)),
            max_items: inputs.max_items.map(|limit| limit.0.unwrap_or(NO_LIMIT)),
            eviction: inputs.eviction.map(|policy| policy.name().to_owned()),
            notifications: None,
            derived_bytes: derived.bytes().unwrap_or(Some(UNKNOWN_MEMORY_LIMIT)),
        };
        self.limits.write_to(&mut self.engine, &mut Scope::default());
        self.memory_percent = inputs.max_memory.unwrap_or(derived).percent();
        self.has_derived_limit = given.is_none();
        Ok(())
    }

    fn resolve_engine(&mut self, inputs: &Inputs) -> Result<()> {
        let engine = &mut self.engine;
        let resident = inputs.resident_bytes()?;
        if let Some(resident) = resident {
            // Otherwise snapshots would write many times more than the log.
            engine.max_replay_bytes =
                engine.max_replay_bytes.max(engine.max_bytes.unwrap_or(MAX_REPLAY_WITHOUT_LIMIT));
            if resident < SMALL_RESIDENT {
                engine.segment_bytes = SMALL_SEGMENT;
            }
        }
        engine.segment_bytes = inputs.segment_size.unwrap_or(engine.segment_bytes);
        // The engine requires both limits to be at least one segment.
        engine.checkpoint_bytes =
            inputs.checkpoint_size.unwrap_or(engine.checkpoint_bytes.max(engine.segment_bytes));
        engine.max_replay_bytes =
            inputs.max_replay.unwrap_or(engine.max_replay_bytes.max(engine.checkpoint_bytes));
        let usual = if resident.is_some() { CHECKPOINT_INTERVAL_WITH_TIER } else { CHECKPOINT_INTERVAL };
        self.checkpoint_interval = inputs.checkpoint_interval.unwrap_or(Some(usual));
        Ok(())
    }

    fn resolve_peers(&mut self, inputs: &Inputs) -> Result<()> {
        let (peers, data_dir) = (&mut self.peers, &mut self.engine.data_dir);
        if peers.discard_after.is_some() && peers.replica_of.is_none() {
            return Err(Error::invalid("--discard-after needs --replica-of"));
        }
        if let Some(size) = inputs.set_size {
            let wrong =
                "--set-size needs --advertise with a numbered host, such as http://cache-4.example.com:8080";
            let numbered = peers.advertise.as_ref().and_then(|own| numbered_peers(own, size));
            (peers.members, peers.join) = numbered.ok_or_else(|| Error::invalid(wrong))?;
            self.autoscale.set_size = size as usize;
        }
        if let Some(dir) = &inputs.data_dir {
            data_dir.clone_from(dir);
        } else if !peers.members.is_empty() || peers.join.is_some() {
            // Nodes that start in the same working directory need data directories of their own.
            data_dir.push(peers.node_id.clone().unwrap_or_else(|| self.listen.port().to_string()));
        }
        Ok(())
    }
}

impl Inputs {
    fn tls(&self) -> Result<Option<TlsFiles>> {
        // Messages show a path, so it must not be the key.
        let paths = [&self.tls_cert, &self.tls_key, &self.tls_client_ca];
        if paths.into_iter().flatten().any(|path| path.to_string_lossy().contains("-----BEGIN ")) {
            return Err(Error::invalid(
                "--tls-cert, --tls-key and --tls-client-ca take the path of a file, not its content",
            ));
        }
        match (self.tls_cert.clone(), self.tls_key.clone()) {
            (Some(cert), Some(key)) => {
                Ok(Some(TlsFiles { cert, key, client_ca: self.tls_client_ca.clone() }))
            }
            (None, None) if self.tls_client_ca.is_some() => {
                Err(Error::invalid("--tls-client-ca needs --tls-cert and --tls-key"))
            }
            (None, None) => Ok(None),
            _ => Err(Error::invalid("--tls-cert and --tls-key belong together")),
        }
    }

    fn resident_bytes(&self) -> Result<Option<u64>> {
        self.max_resident.map_or(Ok(None), MemoryLimit::bytes)
    }

    /// The tier of an engine with these settings.
    fn tier(&self, engine: &Settings) -> Result<Option<TierSettings>> {
        let (max, has_log) = (self.resident_bytes()?, engine.fsync != Fsync::Off);
        let mut tier =
            TierSettings::new(self.tier_dir.as_ref().unwrap_or(&engine.data_dir), max.unwrap_or(1 << 50));
        tier.spills_all =
            max.is_none() && has_log && std::env::var_os(SPILL_ALL).is_some_and(|value| value == "1");
        match max {
            None if self.tier_dir.is_some() && self.max_resident.is_none() => {
                Err(Error::invalid("--tier-dir needs --max-resident"))
            }
            None => Ok(tier.spills_all.then_some(tier)),
            Some(_) if !has_log => {
                Err(Error::invalid("--max-resident has no meaning with --memory-only: leave out one"))
            }
            Some(_) => tier.validate().map(|()| Some(tier)).map_err(Error::from_engine),
        }
    }
}

/// Returns the values of `--peers` and `--join` that `--set-size` stands for.
fn numbered_peers(own: &Address, size: u32) -> Option<(Vec<Address>, Option<Address>)> {
    let label = own.host().split('.').next()?;
    let (name, digits) = label.rsplit_once('-')?;
    let number = u32::from(digits.parse::<u16>().ok().filter(|number| number.to_string() == digits)?);
    let address = |number| own.to_string().replacen(label, &format!("{name}-{number}"), 1).parse().ok();
    let first = number - number % size;
    Some(((first..first + size).map(address).collect::<Option<_>>()?, address(0).filter(|_| first > 0)))
}

/// Rewrites `error` to name the flag instead of the field.
pub(crate) fn by_flag(error: Error) -> Error {
    let reworded = ROWS.iter().find_map(|row| {
        let (field, unit) = row.validated_as?;
        let rest = error.detail().strip_prefix(field)?.strip_prefix(' ')?;
        Some(Error::invalid(format!("--{}{unit} {rest}", row.name)))
    });
    reworded.unwrap_or(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_public_address_without_a_key_needs_insecure_no_auth() {
        let (mut config, public) = (Config::default(), Ipv4Addr::UNSPECIFIED.into());
        config.validate(config.listen.ip()).unwrap();
        let error = config.validate(public).unwrap_err();
        assert!(error.detail().contains("--insecure-no-auth"), "{error}");
        config.access.insecure_no_auth = true;
        config.validate(public).unwrap();
    }

    #[test]
    fn a_numbered_host_names_its_set_and_the_first_node() {
        let pod = |number: &str| format!("https://a-1-{number}.a-1-10.svc:8080").parse::<Address>().unwrap();
        assert_eq!(numbered_peers(&pod("10"), 3), Some((["9", "10", "11"].map(pod).into(), Some(pod("0")))));
        assert_eq!(numbered_peers(&pod("2"), 3), Some((["0", "1", "2"].map(pod).into(), None)));
        assert_eq!(["x", "01"].map(|number| numbered_peers(&pod(number), 3)), [None, None]);
    }
}
