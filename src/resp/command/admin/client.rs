//! Commands on the connection itself.

use std::time::Duration;

use super::{
    clients::{kill, list},
    link::{COPYING, expects_users},
    tracking,
    waiting::millis,
};
use crate::{
    error::{Code, Error},
    name,
    node::{Role, access::Right, users::DEFAULT_USER},
    resp::{
        acl::log::{Refusal, kept},
        client::{About, Blocking},
        command::{control::Control, options::Words, subcommand::other_subcommand},
        fail::{Done, Fail},
        session::Replies,
        wire::{
            number,
            reply::{Proto, Reply},
            request::{Args, is},
        },
    },
};

const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?";

/// In a cluster a replica answers reads only after this.
pub(crate) fn readonly(control: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    control.session.reads_replica = true;
    reply.ok();
    Ok(())
}

pub(crate) fn readwrite(control: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    control.session.reads_replica = false;
    reply.ok();
    Ok(())
}

pub(crate) fn ping(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if args.len() > 2 {
        return Err(Fail::arity("ping"));
    }
    // As in Redis, so that the health check of a load balancer fails.
    if !control.shared.is_sentinel {
        if let Some(cause) = control.shared.node.engine().halt_cause() {
            return Err(Error::new(Code::WalWriteFailed, cause.to_string()).into());
        }
        if control.shared.node.log().awaits_data() {
            return Err(COPYING);
        }
    }
    match args.get(1) {
        _ if control.session.listens_only() => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(args.get(1).unwrap_or_default());
        }
        Some(text) => reply.bulk(text),
        None => reply.simple("PONG"),
    }
    Ok(())
}

pub(crate) fn echo(_: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.bulk(&args[1]);
    Ok(())
}

pub(crate) fn quit(control: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    control.session.closing = true;
    reply.ok();
    Ok(())
}

pub(crate) fn reset(control: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    control.session.reset(control.shared);
    reply.set_proto(Proto::Two);
    reply.simple("RESET");
    Ok(())
}

pub(crate) fn unwatch(control: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    control.session.watched = None;
    reply.ok();
    Ok(())
}

/// `AUTH password`, or `AUTH user password`. An API key is a password too.
pub(crate) fn auth(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let node = &control.shared.node;
    match args.len() {
        2 if !node.access().awaits_users() && !node.access().requires_key() => {
            return Err(Fail::text(NO_PASSWORD));
        }
        2 => log_in(control, b"", &args[1])?,
        3 => log_in(control, &args[1], &args[2])?,
        _ => return Err(Fail::SYNTAX),
    }
    reply.ok();
    Ok(())
}

fn log_in(control: &mut Control<'_>, user: &[u8], password: &[u8]) -> Done {
    let user = if user.is_empty() { DEFAULT_USER.as_bytes() } else { user };
    // Read first, because the users may arrive meanwhile. A client of a sentinel is better off at the next one.
    let may_wait = !control.shared.is_sentinel && expects_users(&control.shared.node);
    let pass = control.shared.node.access().log_in(
        str::from_utf8(user).unwrap_or_default(),
        password,
        control.session.client.peer.ip(),
    );
    if pass.is_err() && may_wait {
        return Err(Fail::AwaitsUsers);
    }
    let pass = pass.inspect_err(|_| {
        let refusal =
            Refusal { reason: "auth", context: "toplevel", object: "AUTH".into(), user: kept(user) };
        control.session.log_refusal(control.shared, "auth", refusal);
    })?;
    // Checks the subscriptions against the user's current rules.
    control.session.has_pass(control.shared);
    if control.session.pass.as_ref().is_some_and(|before| before.grant() != pass.grant()) {
        if control.session.tracked.is_some() {
            return Err(Fail::text("ERR end CLIENT TRACKING before you log in with another key"));
        }
        // The subscriptions depend on the rights of the old key.
        control.session.leave(control.shared);
    }
    control.session.set_pass(control.shared, Some(pass));
    Ok(())
}

pub(crate) fn hello(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let proto = proto_of(args, reply.proto())?;
    let mut name = None;
    let mut words = Words::new(args, 2);
    while let Some(word) = words.next() {
        let wrong =
            || Fail::Text(format!("ERR Syntax error in HELLO option '{}'", word.escape_ascii()).into());
        match word {
            w if is(w, "AUTH") => {
                let user = words.next().ok_or_else(wrong)?;
                log_in(control, user, words.next().ok_or_else(wrong)?)?;
            }
            w if is(w, "SETNAME") => name = Some(checked_name(words.next().ok_or_else(wrong)?)?),
            _ => return Err(wrong()),
        }
    }
    if !control.session.is_admitted(control.shared) {
        let what = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
                    <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
                    the same time";
        return Err(Fail::text(what));
    }
    if let Some(name) = name {
        control.session.client.about().name = name;
    }
    control.session.proto = proto;
    let node = &control.shared.node;
    let mode = match super::cluster::seen(control.shared) {
        _ if control.shared.is_sentinel => "sentinel",
        Some(_) => "cluster",
        None => "standalone",
    };
    write_hello(proto, control.session.client.id, (mode, node.log().role()), node.topology().zone(), reply);
    Ok(())
}

/// The version of the protocol that a `HELLO` selects.
pub(crate) fn proto_of(args: Args<'_>, current: Proto) -> Result<Proto, Fail> {
    let Some(version) = args.get(1) else { return Ok(current) };
    match number::integer(version) {
        Some(2) => Ok(Proto::Two),
        Some(3) => Ok(Proto::Three),
        Some(_) => Err(Fail::text("NOPROTO unsupported protocol version")),
        None => Err(Fail::text("ERR Protocol version is not an integer or out of range")),
    }
}

/// Writes the reply to `HELLO`. `id` is that of the client.
pub(crate) fn write_hello(
    proto: Proto,
    id: u64,
    (mode, role): (&str, Role),
    zone: Option<&String>,
    reply: &mut Reply<'_>,
) {
    reply.set_proto(proto);
    reply.map(7 + usize::from(zone.is_some()));
    for (field, value) in [("server", "redis"), ("version", name::REDIS_VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.int(if proto == Proto::Two { 2 } else { 3 });
    reply.bulk(b"id");
    reply.int(id as i64);
    let role = if role == Role::Primary { "master" } else { "replica" };
    for (field, value) in [("mode", mode), ("role", role)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    reply.array(0);
    if let Some(zone) = zone {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
}

/// The longest name of a client. Lists of clients and every entry of the slow log hold a copy.
const NAME_LEN_MAX: usize = 1024;

/// Checks a name for the list of clients.
pub(crate) fn checked_name(name: &[u8]) -> Result<String, Fail> {
    if name.len() > NAME_LEN_MAX {
        return Err(Fail::Text(
            format!("ERR the name is too long, len={} max={NAME_LEN_MAX}", name.len()).into(),
        ));
    }
    let plain = name.iter().all(|b| (b'!'..=b'~').contains(b));
    let text = std::str::from_utf8(name).ok().filter(|_| plain);
    text.map(str::to_owned)
        .ok_or(Fail::text("ERR Client names cannot contain spaces, newlines or special characters."))
}

pub(crate) fn client(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let own = control.session.client.clone();
    control.session.show("client");
    match (&args[1], args.len()) {
        (w, 2) if is(w, "ID") => reply.int(own.id as i64),
        (w, 2) if is(w, "INFO") => reply.verbatim(&own.line(control.shared.node.uptime())),
        (w, 2) if is(w, "GETNAME") => {
            let name = own.about().name.clone();
            reply.bulk_or_nil(Some(name.as_bytes()).filter(|name| !name.is_empty()));
        }
        (w, 3) if is(w, "SETNAME") => {
            own.about().name = checked_name(&args[2])?;
            reply.ok();
        }
        (w, 4) if is(w, "SETINFO") => {
            set_info(&mut own.about(), &args[2], &args[3])?;
            reply.ok();
        }
        (w, _) if is(w, "LIST") => {
            list(control, args, reply)?;
        }
        (w, 3..) if is(w, "KILL") => {
            kill(control, args, reply)?;
        }
        (w, 3 | 4) if is(w, "UNBLOCK") => {
            let end = match args.get(3) {
                Some(how) if is(how, "ERROR") => Blocking::Cancelled,
                Some(how) if !is(how, "TIMEOUT") => {
                    return Err(Fail::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
                }
                _ => Blocking::TimedOut,
            };
            let id = number::integer(&args[2]).ok_or(Fail::NOT_AN_INTEGER)?;
            reply.int(
                control
                    .shared
                    .clients()
                    .iter()
                    .any(|client| client.id as i64 == id && client.unblock(end))
                    .into(),
            );
        }
        (w, 3) if is(w, "REPLY") => replies(control, &args[2], reply)?,
        (w, 3) if is(w, "NO-EVICT") => {
            own.about().no_evict = on_or_off(&args[2])?;
            reply.ok();
        }
        (w, 3) if is(w, "NO-TOUCH") => {
            control.session.no_touch = on_or_off(&args[2])?;
            reply.ok();
        }
        (w, 2) if is(w, "GETREDIR") => reply.int(tracking::redirect(control)),
        (w, 3 | 4) if is(w, "PAUSE") => {
            let holds_reads = match args.get(3).unwrap_or(b"ALL") {
                mode if is(mode, "ALL") || is(mode, "WRITE") => is(mode, "ALL"),
                _ => return Err(Fail::text("ERR CLIENT PAUSE mode must be WRITE or ALL")),
            };
            control.shared.pause.begin(Duration::from_millis(millis(&args[2])?), holds_reads);
            reply.ok();
        }
        (w, 2) if is(w, "UNPAUSE") => {
            if control.shared.pause.holds(|| true) {
                // Any API key may send it while it changes nothing.
                control.session.permissions.api_key.iter().try_for_each(|grant| grant.check(Right::Admin))?;
                control.shared.pause.end();
            }
            reply.ok();
        }
        (w, 2) if is(w, "TRACKINGINFO") => tracking::info(control, reply),
        (w, 3..) if is(w, "TRACKING") => {
            match on_or_off(&args[2])? {
                true => tracking::begin(control, args)?,
                false => control.session.end_tracking(control.shared),
            }
            reply.ok();
        }
        (w, 3) if is(w, "CACHING") => tracking::caching(control, &args[2]).map(|()| reply.ok())?,
        _ => return other_subcommand("CLIENT", args, reply),
    }
    Ok(())
}

fn on_or_off(word: &[u8]) -> Result<bool, Fail> {
    match word {
        w if is(w, "ON") => Ok(true),
        w if is(w, "OFF") => Ok(false),
        _ => Err(Fail::SYNTAX),
    }
}

pub(crate) fn set_info(about: &mut About, field: &[u8], value: &[u8]) -> Done {
    let plain = |what: &str| {
        checked_name(value).map_err(|_| {
            let what = format!(
                "ERR {what} cannot contain spaces, newlines or special characters, nor more than \
                 {NAME_LEN_MAX} bytes."
            );
            Fail::Text(what.into())
        })
    };
    match field {
        w if is(w, "LIB-NAME") => about.lib_name = plain("lib-name")?,
        w if is(w, "LIB-VER") => about.lib_version = plain("lib-ver")?,
        w => return Err(Fail::Text(format!("ERR Unrecognized option '{}'", w.escape_ascii()).into())),
    }
    Ok(())
}

fn replies(control: &mut Control<'_>, word: &[u8], reply: &mut Reply<'_>) -> Done {
    let session = &mut control.session;
    session.replies = match word {
        w if is(w, "ON") => Replies::On,
        w if is(w, "OFF") => Replies::Off,
        w if is(w, "SKIP") && session.replies == Replies::Off => Replies::Off,
        w if is(w, "SKIP") => Replies::SkipNext,
        _ => return Err(Fail::SYNTAX),
    };
    // The new setting already applies to this command.
    session.is_silent = session.replies != Replies::On;
    reply.ok();
    Ok(())
}

/// The error for other commands of a subscribed client, which names those that it may use.
pub(crate) fn only_listens(name: &str) -> Fail {
    let allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET";
    let text = format!("ERR Can't execute '{name}': only {allowed} are allowed in this context");
    Fail::Text(text.into())
}

/// The reply to an HTTP request on this port.
pub(crate) fn wrong_door() -> String {
    format!(
        "-ERR this is the port of {} for the Redis protocol; HTTP has a port of its own, see the start-up block\r\n",
        name::PRODUCT
    )
}
