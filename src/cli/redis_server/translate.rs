//! Turns directives into settings. Where `serve` has a flag for one, that flag checks its value.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs},
    num::NonZeroU32,
    path::{self, Path, PathBuf},
    sync::Arc,
};

use emberkeep_storage::internal::{holds_data, vfs::os::OsVfs};

use super::{
    directives::{Directive, Directives},
    known,
};
use crate::{
    cli::sources,
    databases::DATABASES,
    error::{Error, Result},
    name::PRODUCT,
    node::{size_limits::VALUE_SIZE, users::hex_hash},
    resp::{DumpFile, Number, ReadBy, RedisConf, define_user},
    settings::{
        Bind, Config, ROWS, RedisFiles, RedisServer, UserSettings, redis::UNPUBLISHED,
        units::parse_redis_bytes,
    },
};

/// The prefix of the directives that are flags of `serve`.
const OWN: &str = "emberkeep-";
/// The only directive with that prefix that is no flag.
const SAVE_RDB: &str = "emberkeep-save-rdb";

/// The settings for a command line of `serve`, with those of the environment.
pub(in crate::cli) type SettingsOf = fn(Vec<OsString>) -> Result<Config>;

pub(in crate::cli) struct Translated {
    pub config: Config,
    pub redis_conf: RedisConf,
    pub without_effect: BTreeSet<String>,
    /// The warnings about directives that have only a part of their effect.
    pub warnings: Vec<String>,
    pub logfile: Option<PathBuf>,
    pub detaches: bool,
}

pub(super) fn translate(directives: &Directives, settings_of: SettingsOf) -> Result<Translated> {
    let port = |name, default| {
        Ok::<_, Error>(Some(directives.number(name)?.unwrap_or(default)).filter(|port: &u16| *port > 0))
    };
    let (plain_port, tls_port, http_port) =
        (port("port", 6379)?, port("tls-port", 0)?, port("http-port", 0)?);
    if plain_port.or(tls_port).is_none() && directives.text("unixsocket")?.is_none() {
        return Err(Error::invalid(
            "port is 0, and there is no tls-port and no unixsocket: the server would listen nowhere",
        ));
    }
    let mut flags = Flags { directives, arguments: BTreeMap::new() };
    flags.put("bind", "127.0.0.1");
    flags.put("port", http_port.unwrap_or(0));
    flags.put("resp-port", tls_port.or(plain_port).map_or("off".to_owned(), |port| port.to_string()));
    if tls_port.is_some() {
        flags.tls()?;
    }
    flags.durability()?;
    flags.others()?;
    let mut config = settings_of(
        [PRODUCT.to_owned()].into_iter().chain(flags.arguments.into_values()).map(OsString::from).collect(),
    )?;
    let peers = &config.peers;
    if http_port.is_none()
        && (!peers.members.is_empty() || peers.join.is_some() || peers.replica_of.is_some())
    {
        return Err(Error::invalid("nodes talk to each other over HTTP: add http-port"));
    }
    if let (Some(resp), Some(max)) = (&mut config.resp, directives.number::<NonZeroU32>("maxclients")?) {
        resp.connections_max = max.get() as usize;
    }
    let mut redis_conf = RedisConf { renames: directives.renames.clone(), ..RedisConf::default() };
    for directive in directives.each(|name| Number::named(name.as_bytes()).is_some()) {
        redis_conf.numbers.extend(directive.config_number()?.map(|value| (directive.name.clone(), value)));
    }
    add_users(directives, &mut config.users)?;
    (config.binds, config.is_protected) = (binds(directives)?, directives.is_yes("protected-mode", true)?);
    let files = files(directives, &mut redis_conf)?;
    config.redis_server = Some(RedisServer {
        has_http: http_port.is_some(),
        plain_port: tls_port.and(plain_port),
        pidfile: directives.path("pidfile")?,
        files,
        bulk_len: bulk_len(directives)?.map(|bytes| bytes.clamp(VALUE_SIZE.default, VALUE_SIZE.max)),
    });
    let supervisor = directives
        .last("supervised")
        .map_or(Ok("no"), |directive| directive.choice(&["no", "auto", "systemd", "upstart"]))?;
    if supervisor == "upstart" && std::env::var_os("UPSTART_JOB").is_some() {
        return Err(Error::invalid(
            "this server does not report to upstart: remove `supervised`, and `expect stop` from the job",
        ));
    }
    let is_supervised =
        matches!(supervisor, "auto" | "systemd") && std::env::var_os("NOTIFY_SOCKET").is_some();
    let (logfile, detaches) =
        (directives.path("logfile")?, directives.is_yes("daemonize", false)? && !is_supervised);
    let warnings = warnings(directives)?;
    let unused = directives.unused().map(|directive| {
        known::check(directive, directives, tls_port.is_some()).map(|()| known::label(directive))
    });
    Ok(Translated {
        config,
        redis_conf,
        without_effect: unused.collect::<Result<_>>()?,
        warnings,
        logfile,
        detaches,
    })
}

fn bulk_len(directives: &Directives) -> Result<Option<u64>> {
    let Some(directive) = directives.last("proto-max-bulk-len") else { return Ok(None) };
    parse_redis_bytes(directive.text()?)
        .map(Some)
        .ok_or_else(|| directive.refuse("it takes a size, such as 64mb"))
}

fn warnings(directives: &Directives) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    if directives.number::<NonZeroU32>("databases")?.is_some_and(|count| count.get() != u32::from(DATABASES))
    {
        warnings.push(format!(
            "databases has no effect: this server has the databases 0 to {}, and refuses others",
            DATABASES - 1
        ));
    }
    if directives.text("maxmemory-policy")?.is_some_and(|name| name.to_ascii_lowercase().ends_with("-lrm")) {
        warnings.push(
            "maxmemory-policy: this server evicts by LRU in place of LRM, so a read counts as a use too"
                .to_owned(),
        );
    }
    if bulk_len(directives)?.is_some_and(|bytes| VALUE_SIZE.check(bytes).is_err()) {
        warnings.push("proto-max-bulk-len: this server takes the nearest size from 16mb to 64mb".to_owned());
    }
    let mut letters = directives.text("notify-keyspace-events")?.unwrap_or_default().to_owned();
    letters.retain(|letter| UNPUBLISHED.contains(letter));
    if !letters.is_empty() {
        warnings.push(format!(
            "notify-keyspace-events: this server publishes no events for the letters {letters:.20}"
        ));
    }
    Ok(warnings)
}

/// The command line of `serve`.
struct Flags<'d> {
    directives: &'d Directives,
    /// The arguments, by the name of their flag.
    arguments: BTreeMap<String, String>,
}

impl Flags<'_> {
    fn put(&mut self, flag: &str, value: impl std::fmt::Display) {
        self.arguments.insert(flag.to_owned(), format!("--{flag}={value}"));
    }

    /// Sets a flag if there is such a directive.
    fn map(&mut self, name: &str, flag: &str, value: impl Fn(&Directive) -> Result<String>) -> Result<()> {
        if let Some(directive) = self.directives.last(name).filter(|directive| directive.words != [b""]) {
            let value = value(directive)?;
            let argument = sources::check_named(flag, &value)
                .map_err(|why| directive.refuse(without_value(&why, flag, &value)))?;
            self.arguments.extend(argument.map(|argument| (flag.to_owned(), argument)));
        }
        Ok(())
    }

    fn path(&mut self, name: &str, flag: &str) -> Result<bool> {
        Ok(self.directives.path(name)?.map(|path| self.put(flag, path.display())).is_some())
    }

    fn tls(&mut self) -> Result<()> {
        let port = self.directives.last("tls-port").expect("it is set");
        let missing = |what| Err(port.refuse(what));
        let clients = self
            .directives
            .last("tls-auth-clients")
            .map_or(Ok("yes"), |directive| directive.choice(&["yes", "no", "optional"]))?;
        if !self.path("tls-cert-file", "tls-cert")? || !self.path("tls-key-file", "tls-key")? {
            return missing("it needs tls-cert-file and tls-key-file");
        }
        if clients == "yes" && !self.path("tls-ca-cert-file", "tls-client-ca")? {
            return missing("it needs tls-ca-cert-file, or tls-auth-clients no");
        }
        Ok(())
    }

    fn durability(&mut self) -> Result<()> {
        let directives = self.directives;
        if let Some(directive) = directives.last("dir").filter(|_| !directives.dir.is_dir()) {
            return Err(directive.refuse(format_args!("{} is not a directory", directives.dir.display())));
        }
        let own = directives.dir.join(PRODUCT);
        self.put("data-dir", own.display());
        // The log has every write, so only the longest interval of snapshots matters.
        let (save, seconds) = (directives.last("save"), directives.save_seconds);
        if let (false, Some(save), None) = (directives.is_yes("appendonly", false)?, save, seconds) {
            if holds_data(&OsVfs, &own).map_err(Error::from_engine)? {
                return Err(save.refuse(format_args!("without persistence the data and the users in {} would be ignored: add `appendonly yes`, or move that directory away", own.display())));
            }
            self.arguments.insert("memory-only".to_owned(), "--memory-only".to_owned());
            return Ok(());
        }
        if save.is_some() {
            self.put(
                "checkpoint-interval",
                seconds.map_or("none".to_owned(), |seconds| format!("{seconds}s")),
            );
        }
        self.map("appendfsync", "fsync", |directive| {
            directive.choice(&["always", "everysec", "no"]).map(str::to_owned)
        })
    }

    fn others(&mut self) -> Result<()> {
        self.put("max-memory", "none");
        self.put("eviction", "noeviction");
        self.put("log-format", "text");
        for row in ROWS.iter() {
            if let Some((name, convert)) = row.directive {
                self.map(name, row.name, |directive| {
                    convert(directive.text()?).map_err(|why| directive.refuse(why))
                })?;
            }
        }
        self.path("unixsocket", "unixsocket")?;
        let flags = || ROWS.iter().map(|row| row.name);
        for directive in self.directives.each(|name| name.starts_with(OWN) && name != SAVE_RDB) {
            match &directive.name[OWN.len()..] {
                "bind" | "port" | "resp-port" => return Err(directive.refuse("use bind, port and http-port")),
                flag if flags().any(|known| known == flag) => {
                    self.map(&directive.name, flag, |directive| directive.text().map(str::to_owned))?
                }
                _ if directive.words == [b""] => {}
                _ => {
                    return Err(directive
                        .unknown(flags().map(|flag| format!("{OWN}{flag}")).chain([SAVE_RDB.to_owned()])));
                }
            }
        }
        Ok(())
    }
}

/// The reason why a flag has refused a value. If that repeats a part of the value, the help of the flag replaces it.
fn without_value(why: &str, flag: &str, value: &str) -> String {
    // clap writes "invalid value 'VALUE' for '--FLAG <NAME>': REASON".
    let reason = why.rsplit_once(">'").map_or(why, |(_, reason)| reason);
    let reason = reason.replace(&format!(" got={value:?}"), "").replace(&format!(" got={value}"), "");
    let reason = reason.trim_matches([':', ',', ' ']);
    let words = |text: &str| {
        BTreeSet::from_iter(
            text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).map(str::to_lowercase),
        )
    };
    // An escape, or a cut within a word, would hide a repetition.
    let is_quoted = reason.contains("got=") || reason.contains(['"', '\\', '`']);
    if !is_quoted && !reason.contains(value) && words(reason).is_disjoint(&words(value)) {
        return format!("its value is invalid: {reason}");
    }
    let help = ROWS.iter().find(|row| row.name == flag).and_then(|row| row.arg.get_help());
    format!("its value is invalid for --{flag}: {}", help.cloned().unwrap_or_default())
}

fn add_users(directives: &Directives, users: &mut UserSettings) -> Result<()> {
    let channels = directives
        .last("acl-pubsub-default")
        .map(|directive| directive.choice(&["allchannels", "resetchannels"]));
    // `CONFIG REWRITE` leaves an outdated `requirepass` beside the user.
    users.prefers_user = true;
    users.has_channels = channels.transpose()? == Some("allchannels");
    let password = directives
        .last("requirepass")
        .map(Directive::word)
        .transpose()?
        .filter(|password| !password.is_empty());
    users.password_hash = password.map(hex_hash).or(users.password_hash.take());
    users.file = directives.path("aclfile")?.or(users.file.take());
    for directive in &directives.users {
        let words = Vec::from_iter(directive.words.iter().map(Vec::as_slice));
        define_user(&mut users.inline, &words, users.has_channels).map_err(|why| directive.refuse(why))?;
    }
    users.read().map(drop)
}

fn binds(directives: &Directives) -> Result<Vec<Bind>> {
    let [any_v4, any_v6]: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let Some(directive) = directives.last("bind") else {
        return Ok(vec![
            Bind { address: any_v4, is_optional: false },
            Bind { address: any_v6, is_optional: true },
        ]);
    };
    let (mut binds, mut resolved) = (Vec::new(), BTreeSet::new());
    for (word, number) in directive.words.iter().zip(1..).filter(|(word, _)| resolved.insert(*word)) {
        let word = String::from_utf8_lossy(word);
        let address = match word.strip_prefix('-').unwrap_or(&word) {
            "*" => Some(any_v4),
            "::*" => Some(any_v6),
            // IPv4 comes first.
            host => (host, 0).to_socket_addrs().ok().and_then(|all| all.map(|address| address.ip()).min()),
        };
        let address = address
            .ok_or_else(|| directive.refuse(format_args!("its value number {number} is no address")))?;
        binds.push(Bind { address, is_optional: word.starts_with('-') });
    }
    if binds.is_empty() {
        Err(directive.refuse("it needs an address; port 0 turns TCP off"))
    } else {
        Ok(Bind::ordered(binds))
    }
}

/// Returns where Redis has its files, and also adds them to `redis_conf`.
fn files(directives: &Directives, redis_conf: &mut RedisConf) -> Result<RedisFiles> {
    let dir = &directives.dir;
    let absolute = path::absolute(Path::new(".").join(dir)).unwrap_or_else(|_| dir.clone());
    redis_conf.file_names = vec![("dir", absolute.components().as_path().display().to_string())];
    let mut name = |directive, default| {
        let name = directives.text(directive)?.unwrap_or(default);
        redis_conf.file_names.push((directive, name.to_owned()));
        Ok::<_, Error>(name)
    };
    let aof = name("appendfilename", "appendonly.aof")?;
    let damage_len_max = directives.last("aof-load-corrupt-tail-max-size").map(|directive| {
        parse_redis_bytes(directive.text()?).ok_or_else(|| directive.refuse("it takes a number of bytes"))
    });
    let files = RedisFiles {
        dump: dir.join(name("dbfilename", "dump.rdb")?),
        manifest: dir.join(name("appenddirname", "appendonlydir")?).join(format!("{aof}.manifest")),
        old_aof: dir.join(aof),
        has_aof: directives.is_yes("appendonly", false)?,
        allows_cut: directives.is_yes("aof-load-truncated", true)?,
        damage_len_max: damage_len_max.transpose()?.unwrap_or(0),
    };
    let choice = directives.last(SAVE_RDB).map(|directive| directive.choice(&["yes", "no", "valkey"]));
    let choice = choice.transpose()?;
    let read_by = match choice {
        Some("no") => None,
        Some("valkey") => Some(ReadBy::Valkey9),
        _ => Some(ReadBy::Redis70),
    };
    let aof = [files.manifest.clone(), files.old_aof.clone()];
    redis_conf.dump_file = Some(Arc::new(DumpFile::new(files.dump.clone(), aof, read_by, choice.is_some())));
    Ok(files)
}
