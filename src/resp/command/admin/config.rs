//! `CONFIG`: the parameters that clients of Redis read, and those that can be changed.

use std::time::Duration;

use super::numbers::{NUMBERS, Number};
use crate::{
    config::units::{parse_bytes, parse_redis_bytes, parse_span, show_span},
    node::{
        DATABASES, Fsync, Node, Policy, Scope,
        access::Pass,
        glob,
        live::Change,
        users::{DEFAULT_USER, Users, hex_hash},
    },
    resp::{
        command::subcommand::other_subcommand,
        events::notifications::are_letters,
        fail::{Done, Fail, quoted},
        shared::Shared,
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// The values of `loglevel`, each with our level.
pub(crate) const LOG_LEVELS: [(&str, &str); 5] =
    [("debug", "debug"), ("notice", "info"), ("verbose", "info"), ("warning", "warn"), ("nothing", "off")];

/// `CONFIG` and its subcommands.
pub async fn config(shared: &Shared, pass: &Pass, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    match (&args[1], args.len()) {
        (w, 3..) if is(w, "GET") => get(shared, args, reply),
        (w, 4..) if is(w, "SET") && args.len().is_multiple_of(2) => {
            for n in (2..args.len()).step_by(2) {
                let is_again = (2..n).step_by(2).any(|before| args[before].eq_ignore_ascii_case(&args[n]));
                if is_again {
                    return Err(failed(&args[n], "duplicate parameter"));
                }
            }
            // All or none: each value is checked first, then the node may refuse its part.
            let (mut change, by) = (Change::default(), &pass.grant().name.escape_debug().to_string());
            let pairs = (2..args.len()).step_by(2);
            let parse = |n| parse(shared, &args[n], &args[n + 1], &mut change).transpose();
            let own = pairs.filter_map(parse).collect::<Result<Vec<_>, _>>()?;
            let letters = own.iter().find_map(|parameter| match parameter {
                Parameter::Notifications(letters) => Some(letters.clone()),
                _ => None,
            });
            let scope = own.iter().find_map(|parameter| match parameter {
                Parameter::Scope(scope) => Some(*scope),
                _ => None,
            });
            if let Some(Parameter::MaxResident(max)) =
                own.iter().find(|parameter| matches!(parameter, Parameter::MaxResident(_)))
            {
                if args.len() > 4 {
                    return Err(failed(b"max-resident", "it may be refused, so it must be set alone"));
                }
                shared.node.live().set_max_resident(*max, by)?;
            }
            shared.node.live().check_change(&change)?;
            if let Some(Parameter::Password(password)) =
                own.iter().find(|parameter| matches!(parameter, Parameter::Password(_)))
            {
                require_password(shared, pass, password).await?;
            }
            shared
                .node
                .live()
                .change_with(change, scope.unwrap_or_default(), letters, (by, Some(pass.caller())))
                .await?;
            own.into_iter().for_each(|parameter| set(shared, parameter, by));
            let parameters =
                Vec::from_iter((2..args.len()).step_by(2).map(|n| quoted(&args[n]).to_lowercase()));
            tracing::info!(target: "audit", parameters = parameters.join(" "), by = pass.grant().name, "CONFIG SET was run");
            reply.ok();
        }
        (w, 2) if is(w, "RESETSTAT") => {
            shared.counters.reset();
            shared.activity().errors.clear();
            shared.key_counts(true);
            reply.ok();
        }
        (w, 2) if is(w, "REWRITE") => {
            let then = if shared.options.dump_file.is_some() { "restart the server" } else { "send SIGHUP" };
            return Err(Fail::error(format_args!(
                "this server never rewrites its config file: edit the file, and {then}"
            )));
        }
        _ => return other_subcommand("CONFIG", args, reply),
    }
    Ok(())
}

/// Replaces all passwords of `default`. An empty one means none.
async fn require_password(shared: &Shared, by: &Pass, password: &[u8]) -> Done {
    let change = |users: &mut Users| {
        let mut user = users.default_user();
        user.set_passwords(Vec::from_iter((!password.is_empty()).then(|| hex_hash(password))));
        users.put(DEFAULT_USER, user);
        Ok(())
    };
    shared.node.access().change_users(by, change).await
}

fn get(shared: &Shared, args: Args<'_>, reply: &mut Reply<'_>) {
    let is_asked = |name: &str| {
        let mut patterns =
            args.from(2).iter().take(64).filter(|pattern| pattern.len() <= glob::PATTERN_LEN_MAX);
        patterns.any(|pattern| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
    };
    let found: Vec<(&str, String)> = all(shared).into_iter().filter(|(name, _)| is_asked(name)).collect();
    reply.map(found.len());
    for (name, value) in found {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

/// Every parameter with its current value.
fn all(shared: &Shared) -> Vec<(&'static str, String)> {
    let settings = shared.node.settings();

    let users = &shared.options.users;
    let mut all = vec![
        ("acl-pubsub-default", if users.has_channels { "allchannels" } else { "resetchannels" }.to_owned()),
        ("aclfile", users.file.as_ref().map(|path| path.display().to_string()).unwrap_or_default()),
        ("appendfsync", append_fsync(&shared.node).to_owned()),
        ("appendonly", if settings.fsync == Fsync::Off { "no" } else { "yes" }.to_owned()),
        ("bind", shared.address.ip().to_string()),
        ("databases", DATABASES.to_string()),
        ("dir", shared.node.data_dir().display().to_string()),
        ("fsync-interval", show_span(shared.node.fsync_interval().unwrap_or_default())),
        ("io-threads", shared.settings.threads.to_string()),
        ("loglevel", log_level().to_owned()),
        ("maxclients", shared.settings.connections_max.to_string()),
        ("maxmemory", shared.node.stats().max_bytes.unwrap_or(0).to_string()),
        // The exact name: tools write back what they have read, and `allkeys-*` would make queues evictable.
        ("maxmemory-policy", shared.node.storage().policy().name().to_owned()),
        ("notify-keyspace-events", shared.changes.notifications.letters()),
        ("port", shared.address.port().to_string()),
        ("protected-mode", if shared.node.access().protected_mode() { "yes" } else { "no" }.to_owned()),
        ("proto-max-bulk-len", settings.max_value_bytes.to_string()),
        ("rate-limit", shared.node.rate_limit().unwrap_or(0).to_string()),
        ("replica-read-only", "yes".to_owned()),
        ("save", save_rule(&shared.node)),
        (
            "unixsocket",
            shared.options.unix_socket.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
        ),
    ];
    all.retain(|(name, _)| shared.options.file_names.iter().all(|(other, _)| name != other));
    all.extend(shared.options.file_names.iter().cloned());
    all.extend(shared.node.topology().zone().map(|zone| ("availability-zone", zone.clone())));
    all.extend(
        shared.node.storage().tier_stats().map(|tier| ("max-resident", tier.max_resident.to_string())),
    );
    let numbers = NUMBERS
        .iter()
        .filter(|number| shared.options.runs_scripts || !number.names.contains(&"lua-time-limit"));
    all.extend(
        numbers.flat_map(|number| number.names.iter().map(|name| (*name, (number.get)(shared).to_string()))),
    );
    // An empty value says that no password is needed. Passwords are never shown.
    if !shared.node.access().requires_password() {
        all.push(("requirepass", String::new()));
    }
    all
}

/// The nearest `loglevel`.
fn log_level() -> &'static str {
    match () {
        () if tracing::enabled!(tracing::Level::DEBUG) => "debug",
        () if tracing::enabled!(tracing::Level::INFO) => "notice",
        () if tracing::enabled!(tracing::Level::ERROR) => "warning",
        () => "nothing",
    }
}

fn failed(name: &[u8], why: &str) -> Fail {
    let name = name.escape_ascii();
    Fail::Text(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}").into())
}

/// A parameter that a [`Change`] lacks, and its new value.
enum Parameter {
    CheckpointInterval(Option<Duration>),
    Number(&'static Number, i64),
    MaxResident(u64),
    Notifications(String),
    Scope(Scope),
    Password(Vec<u8>),
    ProtectedMode(bool),
}

fn set(shared: &Shared, parameter: Parameter, by: &str) {
    match parameter {
        Parameter::CheckpointInterval(interval) => shared.node.live().set_checkpoint_interval(interval, by),
        Parameter::Number(number, value) => (number.set)(shared, value),
        Parameter::Notifications(_) => shared.take_notifications(),
        Parameter::MaxResident(_) | Parameter::Password(_) | Parameter::Scope(_) => {}
        Parameter::ProtectedMode(is_on) => shared.node.access().set_protected_mode(is_on),
    }
}

/// Adds a parameter of the node to `change`, or returns a parameter of this port.
fn parse(shared: &Shared, name: &[u8], value: &[u8], change: &mut Change) -> Result<Option<Parameter>, Fail> {
    if is(name, "requirepass") {
        return Ok((!value.is_empty() || shared.node.access().requires_password())
            .then(|| Parameter::Password(value.to_vec())));
    }
    let wrong = |why: &str| failed(name, why);
    let text = std::str::from_utf8(value).map_err(|_| wrong("the value is not UTF-8"))?;

    Ok(Some(match name {
        w if is(w, "protected-mode") && (is(value, "yes") || is(value, "no")) => {
            Parameter::ProtectedMode(is(value, "yes"))
        }
        w if let Some(number) = Number::named(w) => {
            Parameter::Number(number, number.parse(value).map_err(|why| wrong(&why))?)
        }
        w if is(w, "maxmemory") => {
            let bytes = parse_redis_bytes(text).ok_or_else(|| wrong("argument must be a memory value"))?;
            change.max_bytes = Some(if bytes == 0 { u64::MAX } else { bytes })
                .filter(|_| bytes > 0 || shared.node.stats().max_bytes.is_some());
            return Ok(None);
        }
        w if is(w, "max-resident") => Parameter::MaxResident(
            parse_redis_bytes(text)
                .or_else(|| parse_bytes(text).ok())
                .ok_or_else(|| wrong("argument must be a memory value"))?,
        ),
        w if is(w, "maxmemory-policy") => {
            let policy = Policy::parse(text).map_err(|error| wrong(error.detail()))?;
            change.eviction = Some(policy.eviction);
            Parameter::Scope(policy.scope)
        }
        w if is(w, "fsync-interval") => {
            change.fsync_interval = Some(parse_span(text).map_err(|error| wrong(error.detail()))?);
            return Ok(None);
        }
        w if is(w, "log-level") => {
            change.log_level = Some(text.to_owned());
            return Ok(None);
        }
        w if is(w, "loglevel") => {
            let (_, level) = LOG_LEVELS.iter().find(|(known, _)| is(value, known)).ok_or_else(|| {
                wrong("argument(s) must be one of the following: debug, verbose, notice, warning, nothing")
            })?;
            change.log_level = Some((*level).to_owned());
            return Ok(None);
        }
        w if is(w, "rate-limit") => {
            let limit =
                text.parse().map_err(|_| wrong("argument must be requests per second; 0 is no limit"))?;
            change.rate_limit = Some(limit);
            return Ok(None);
        }
        w if is(w, "notify-keyspace-events") => {
            if !are_letters(text) {
                return Err(wrong("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."));
            }
            Parameter::Notifications(text.to_owned())
        }
        w if is(w, "save") && text != save_rule(&shared.node) => {
            if shared.node.storage().is_memory_only() {
                return Err(wrong("this server keeps nothing on a disk, restart it without --memory-only"));
            }
            Parameter::CheckpointInterval(parse_save_rule(text).map_err(wrong)?)
        }

        w => match all(shared).into_iter().find(|(known, _)| is(w, known)) {
            // Clients set parameters that they need. The current value is no change.
            Some((_, current)) if current == text || !is_path(w) && current.eq_ignore_ascii_case(text) => {
                return Ok(None);
            }
            Some((_, current)) => {
                let how = flag(w)
                    .filter(|_| shared.options.dump_file.is_none())
                    .map(|flag| format!(", restart it with {flag}"))
                    .unwrap_or_default();
                return Err(wrong(&format!(
                    "it cannot be changed while the server runs{how}, value='{current}'"
                )));
            }
            None => {
                let name = w.escape_ascii();
                let what = format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'");
                return Err(Fail::Text(what.into()));
            }
        },
    }))
}

fn is_path(parameter: &[u8]) -> bool {
    ["dir", "dbfilename", "appendfilename", "appenddirname"].iter().any(|name| is(parameter, name))
}

/// The timed snapshots as a `save` rule of Redis: seconds, and the number of changes.
fn save_rule(node: &Node) -> String {
    node.live()
        .checkpoint_interval()
        .map(|interval| format!("{} 1", interval.as_millis().div_ceil(1000)))
        .unwrap_or_default()
}

/// The interval of a `save` rule. The engine does not count changes, so it can follow only a rule for one change.
fn parse_save_rule(text: &str) -> Result<Option<Duration>, &'static str> {
    let wrong = "argument must be 'SECONDS 1' with SECONDS above zero, or empty: changes are not counted";
    match text.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        [] => Ok(None),
        [seconds, "1"] => match seconds.parse::<u32>() {
            Ok(seconds @ 1..) => Ok(Some(Duration::from_secs(seconds.into()))),
            _ => Err(wrong),
        },
        _ => Err(wrong),
    }
}

/// The flag of this server that sets a parameter.
fn flag(parameter: &[u8]) -> Option<&'static str> {
    let flags = [
        ("appendfsync", "--fsync"),
        ("bind", "--bind"),
        ("dir", "--data-dir"),
        ("io-threads", "--resp-threads"),
        ("port", "--resp-port"),
    ];
    flags.into_iter().find(|(known, _)| is(parameter, known)).map(|(_, flag)| flag)
}

/// The strongest `appendfsync` mode of Redis whose promise this node keeps.
pub fn append_fsync(node: &Node) -> &'static str {
    match node.settings().fsync {
        Fsync::Always => "always",
        Fsync::Interval if node.fsync_interval() <= Some(Duration::from_secs(1)) => "everysec",
        Fsync::Interval | Fsync::Never | Fsync::Off => "no",
    }
}
