//! `CONFIG`: the parameters that clients of Redis read, and those that can be changed.

use std::time::Duration;

use super::numbers::{NUMBERS, Number};
use crate::{
    databases::DATABASES,
    glob,
    node::{
        Fsync, Node,
        access::Pass,
        key_rules::STORED_APART,
        users::{DEFAULT_USER, Users, hex_hash},
    },
    resp::{
        command::subcommand::other_subcommand,
        fail::{Done, Fail, quoted},
        shared::Shared,
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
    settings::{ROWS, live::Change, redis::save_rule, units::show_span},
};

/// `CONFIG` and its subcommands.
pub(crate) async fn config(shared: &Shared, pass: &Pass, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    match (&args[1], args.len()) {
        (w, 3..) if is(w, "GET") => get(shared, args, reply),
        (w, 4..) if is(w, "SET") && args.len().is_multiple_of(2) => {
            set(shared, pass, args).await?;
            reply.ok();
        }
        (w, 2) if is(w, "RESETSTAT") => {
            shared.counters.reset();
            shared.activity().errors.clear();
            shared.key_counts(true);
            reply.ok();
        }
        (w, 2) if is(w, "REWRITE") => {
            let then =
                if shared.redis_conf.dump_file.is_some() { "restart the server" } else { "send SIGHUP" };
            return Err(Fail::error(format_args!(
                "this server never rewrites its config file: edit the file, and {then}"
            )));
        }
        _ => return other_subcommand("CONFIG", args, reply),
    }
    Ok(())
}

/// The checked values of one `CONFIG SET`.
#[derive(Default)]
struct Pending {
    change: Change,
    password: Option<Vec<u8>>,
    /// The changes of this port, which cannot be refused and are made last.
    setters: Vec<Setter>,
}

type Setter = Box<dyn FnOnce(&Shared) + Send>;

/// Sets all parameters or none: each value is checked first, and then the node may refuse its part.
async fn set(shared: &Shared, pass: &Pass, args: Args<'_>) -> Done {
    let names = (2..args.len()).step_by(2);
    for n in names.clone() {
        if (2..n).step_by(2).any(|before| args[before].eq_ignore_ascii_case(&args[n])) {
            return Err(failed(&args[n], "duplicate parameter"));
        }
    }
    let (mut pending, by) = (Pending::default(), &pass.grant().name.escape_debug().to_string());
    names.clone().try_for_each(|n| parse(shared, &args[n], &args[n + 1], &mut pending))?;
    let Pending { change, password, setters } = pending;
    if change.mixes_scopes(password.is_some()) {
        return Err(failed(&args[2], STORED_APART));
    }
    if let Some(name) = change.refusable().filter(|_| args.len() > 4) {
        return Err(failed(name.as_bytes(), "it may be refused, so it must be set alone"));
    }
    if let Some(password) = password {
        require_password(shared, pass, &password).await?;
    }
    let has_notifications = change.has_notifications();
    change.apply(&shared.node, by, Some(pass.caller())).await?;
    if has_notifications {
        shared.take_notifications();
    }
    setters.into_iter().for_each(|set| set(shared));
    let parameters = Vec::from_iter(names.map(|n| quoted(&args[n]).to_lowercase()));
    tracing::info!(target: "audit", parameters = parameters.join(" "), by = pass.grant().name, "CONFIG SET was run");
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
    let settings = shared.node.storage().settings();
    let users = &shared.config.users;
    let mut all = vec![
        ("acl-pubsub-default", if users.has_channels { "allchannels" } else { "resetchannels" }.to_owned()),
        ("aclfile", users.file.as_ref().map(|path| path.display().to_string()).unwrap_or_default()),
        ("appendfsync", append_fsync(&shared.node).to_owned()),
        ("appendonly", if settings.fsync == Fsync::Off { "no" } else { "yes" }.to_owned()),
        ("bind", shared.address.ip().to_string()),
        ("databases", DATABASES.to_string()),
        ("dir", shared.node.storage().data_dir().display().to_string()),
        ("fsync-interval", show_span(shared.node.fsync_interval().unwrap_or_default())),
        ("io-threads", shared.settings.threads.to_string()),
        ("loglevel", log_level().to_owned()),
        ("max-key-size", shared.node.engine().max_key_bytes().to_string()),
        ("max-value-size", shared.node.value_len_max().to_string()),
        ("maxclients", shared.settings.connections_max.to_string()),
        ("maxmemory", shared.node.storage().stats().max_bytes.unwrap_or(0).to_string()),
        // The exact name: tools write back what they have read, and `allkeys-*` would make queues evictable.
        ("maxmemory-policy", shared.node.storage().policy().name().to_owned()),
        ("never-evict", shared.node.live().key_rules().never_evict_list()),
        ("notify-keyspace-events", shared.changes.notifications.letters()),
        ("port", shared.address.port().to_string()),
        ("protected-mode", if shared.node.access().protected_mode() { "yes" } else { "no" }.to_owned()),
        ("proto-max-bulk-len", shared.node.value_len_max().to_string()),
        ("rate-limit", shared.node.access().rate_limit().unwrap_or(0).to_string()),
        ("replica-read-only", "yes".to_owned()),
        ("save", save_rule(&shared.node)),
        (
            "unixsocket",
            shared.config.unix_socket.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
        ),
    ];
    all.retain(|(name, _)| shared.redis_conf.file_names.iter().all(|(other, _)| name != other));
    all.extend(shared.redis_conf.file_names.iter().cloned());
    all.extend(shared.node.topology().zone().map(|zone| ("availability-zone", zone.clone())));
    all.extend(
        shared.node.storage().tier_stats().map(|tier| ("max-resident", tier.max_resident.to_string())),
    );
    let numbers = NUMBERS
        .iter()
        .filter(|number| shared.config.runs_scripts || !number.names.contains(&"lua-time-limit"));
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

/// Checks the new value of a parameter, and adds it to `pending`.
fn parse(shared: &Shared, name: &[u8], value: &[u8], pending: &mut Pending) -> Done {
    if is(name, "requirepass") {
        pending.password =
            (!value.is_empty() || shared.node.access().requires_password()).then(|| value.to_vec());
        return Ok(());
    }
    let wrong = |why: &str| failed(name, why);
    let text = std::str::from_utf8(value).map_err(|_| wrong("the value is not UTF-8"))?;
    let Pending { change, setters, .. } = pending;
    match name {
        w if is(w, "protected-mode") && (is(value, "yes") || is(value, "no")) => {
            let is_on = is(value, "yes");
            setters.push(Box::new(move |shared| shared.node.access().set_protected_mode(is_on)));
        }
        w if let Some(number) = Number::named(w) => {
            let value = number.parse(value).map_err(|why| wrong(&why))?;
            setters.push(Box::new(move |shared| (number.set)(shared, value)));
        }
        w if let Some(added) = change.add_parameter(&shared.node, w, text) => {
            added.map_err(|error| wrong(error.detail()))?;
        }
        _ => return check_unchanged(shared, name, text),
    }
    Ok(())
}

/// Accepts the current value of a parameter that cannot be changed, because clients set the parameters that they need.
fn check_unchanged(shared: &Shared, name: &[u8], text: &str) -> Done {
    let Some((parameter, current)) = all(shared).into_iter().find(|(known, _)| is(name, known)) else {
        let what =
            format!("ERR Unknown option or number of arguments for CONFIG SET - '{}'", name.escape_ascii());
        return Err(Fail::Text(what.into()));
    };
    if current == text || !is_path(name) && current.eq_ignore_ascii_case(text) {
        return Ok(());
    }
    // A server that was started as redis-server takes no flags.
    let row =
        ROWS.iter().find(|row| row.parameter == Some(parameter) && shared.redis_conf.dump_file.is_none());
    let how = row.map(|row| format!(", restart it with --{}", row.name)).unwrap_or_default();
    Err(failed(name, &format!("it cannot be changed while the server runs{how}, value='{current}'")))
}

fn is_path(parameter: &[u8]) -> bool {
    ["dir", "dbfilename", "appendfilename", "appenddirname"].iter().any(|name| is(parameter, name))
}

/// The strongest `appendfsync` mode of Redis whose promise this node keeps.
pub(crate) fn append_fsync(node: &Node) -> &'static str {
    match node.storage().settings().fsync {
        Fsync::Always => "always",
        Fsync::Interval if node.fsync_interval() <= Some(Duration::from_secs(1)) => "everysec",
        Fsync::Interval | Fsync::Never | Fsync::Off => "no",
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use emberkeep_storage::{Components, Settings};

    use super::*;
    use crate::{net::budget::Budget, node::Opening};

    #[tokio::test]
    async fn the_refusal_to_set_the_parameter_of_a_row_names_its_flag() {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings { fsync: Fsync::Off, ..Settings::new(dir.path()) };
        let node = Arc::new(
            Node::open(settings, Components::os().unwrap(), Opening::Primary, Default::default()).unwrap(),
        );
        let (counters, address) = (node.traffic().serve_redis(Vec::new), ([127, 0, 0, 1], 1).into());
        let shared =
            Shared::new(node, Arc::new(Budget::new(0)), Default::default(), (address, false), counters);
        for (parameter, flag) in ROWS.iter().filter_map(|row| Some((row.parameter?, row.name))) {
            let refusal = parse(&shared, parameter.as_bytes(), b"7", &mut Pending::default());
            let advice = format!("restart it with --{flag},");
            assert!(matches!(refusal, Err(Fail::Text(text)) if text.contains(&advice)), "{parameter}");
        }
    }
}
