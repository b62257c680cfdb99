//! Whether the key of a client permits a command (`node::access`).
//!
//! A key may be limited to a part of the data: names with a prefix, and some of the databases. Then the arguments of a command
//! must show that it stays within that part. All other commands are refused.

use super::{
    control::Control, flag::Flag, key_spec::option_values, row::Command, subcommand::find_subcommand,
};
use crate::{
    node::access::{Grant, Right},
    resp::{
        client::Blocking,
        events::{
            channels::{EVERYTHING, NOTIFICATIONS, keyspace_of},
            hub::INVALIDATE,
            sentinel::is_of_sentinel,
        },
        fail::{Done, Fail},
        glob,
        session::Session,
        wire::{
            number,
            request::{Args, is},
        },
    },
};

/// Checks the key of a client, which may have been revoked meanwhile, and counts the command for the rate limit.
///
/// # Errors
/// `NOAUTH`, `NOPERM`, or too many commands.
#[inline]
pub fn check(control: &mut Control<'_>, command: &Command, args: Args<'_>) -> Done {
    let (node, session) = (&control.shared.node, &mut *control.session);
    if command.needs == Right::Anyone || session.pass.as_ref().is_some_and(|pass| node.is_free(pass)) {
        return Ok(());
    }
    check_pass(control, command, args)
}

fn check_pass(control: &mut Control<'_>, command: &Command, args: Args<'_>) -> Done {
    let (node, session) = (&control.shared.node, &mut *control.session);
    session.has_pass(control.shared);
    let pass = session.pass.as_ref().ok_or(Fail::NO_AUTH)?;
    if session.blocking == Blocking::No && session.rerun.is_none() {
        node.count_request(pass, session.client.peer.ip())?;
    }
    let grant = pass.grant();
    check_grant(grant, session.namespace, command, args)
}

/// Checks a command that a script calls in this namespace. The key was checked when the script began.
pub fn check_in_script(session: &Session, namespace: u16, command: &Command, args: Args<'_>) -> Done {
    check_grant(session.pass.as_ref().ok_or(Fail::NO_AUTH)?.grant(), namespace, command, args)
}

fn check_grant(grant: &Grant, namespace: u16, command: &Command, args: Args<'_>) -> Done {
    grant.check(match args.get(1).and_then(|word| find_subcommand(command.name, word)?.right) {
        // Such a subcommand changes what all clients share.
        Some(Right::Writer) if grant.is_limited() => Right::Admin,
        right => right.unwrap_or(command.needs),
    })?;
    if grant.is_limited() { check_part(grant, namespace, command, args) } else { Ok(()) }
}

fn check_part(grant: &Grant, namespace: u16, command: &Command, args: Args<'_>) -> Done {
    let here = || grant.check_database(namespace);
    let pattern = |pattern: &[u8]| grant.check_name(glob::literal_prefix(pattern));
    let elsewhere = || {
        let what = format!(
            "NOPERM '{}' could reach data that the key of {} does not allow",
            command.name, grant.name
        );
        Fail::Text(what.into())
    };
    let channel = |name: &[u8]| {
        // Notifications on these channels name the changed keys of each database.
        let (begin, own) = (glob::literal_prefix(name), NOTIFICATIONS);
        let may_be_own = begin.starts_with(own) || begin.len() < name.len() && own.starts_with(begin);
        if let Some((database, key)) = keyspace_of(begin).filter(|_| !command.name.ends_with("publish")) {
            Ok(grant.check_database(database).and_then(|()| grant.check_name(key))?)
        } else if may_be_own && !grant.databases.is_empty() {
            Err(elsewhere())
        } else {
            Ok(grant.check_name(begin)?)
        }
    };
    match command.name {
        _ if command.has(Flag::NoData) => {}
        // The command itself refuses an invalid number.
        "select" => {
            if let Some(database) = number::integer(&args[1]).and_then(|n| u16::try_from(n).ok()) {
                grant.check_database(database)?;
            }
        }
        "keys" => here().and_then(|()| pattern(&args[1]))?,
        "scan" => {
            let mut places = (2..args.len()).step_by(2).rev();
            let asked = places.find(|at| is(&args[*at], "MATCH")).and_then(|at| args.get(at + 1));
            here().and_then(|()| pattern(asked.unwrap_or_default()))?;
        }
        "publish" | "spublish" => channel(&args[1])?,
        "subscribe" | "psubscribe" | "ssubscribe" => {
            args.from(1)
                .iter()
                .filter(|name| !is_of_sentinel(name) && *name != INVALIDATE)
                .filter(|name| command.name != "psubscribe" || *name != EVERYTHING)
                .try_for_each(channel)?;
        }
        "memory" => here().and_then(|()| grant.check_name(args.get(2).unwrap_or_default()))?,
        _ if command.has(Flag::WholeDatabase) && grant.prefix.is_empty() => here()?,
        "move" if !grant.databases.is_empty() => return Err(elsewhere()),
        "copy" if !grant.databases.is_empty() && args.from(3).iter().any(|word| is(word, "DB")) => {
            return Err(elsewhere());
        }
        "sort" | "sort_ro"
            if !grant.prefix.is_empty()
                && option_values(args, 2, &["BY", "GET"]).any(|pattern| pattern.contains(&b'*')) =>
        {
            return Err(elsewhere());
        }
        _ => {
            let keys = command.keys.of(args);
            // Each command that a script calls is checked by itself.
            if keys.is_empty() && !command.has(Flag::NoMandatoryKeys) {
                return Err(elsewhere());
            }
            here()?;
            keys.into_iter().try_for_each(|key| grant.check_name(key))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{command::table::find, wire::request::Parser};

    /// Whether a client with a key for `app:` in databases 0 and 3 may run this.
    fn may(line: &str, database: u16) -> bool {
        may_with("app:", line, database)
    }

    fn may_with(prefix: &str, line: &str, database: u16) -> bool {
        let grant =
            Grant { name: "shop".into(), right: Right::Writer, prefix: prefix.into(), databases: vec![0, 3] };
        let (mut parser, line) = (Parser::new(100), format!("{line}\r\n"));
        parser.next(line.as_bytes()).unwrap().unwrap();
        let args = parser.args(line.as_bytes());
        check_part(&grant, database, find(&args[0]).unwrap(), args).is_ok()
    }

    #[test]
    fn a_key_for_a_part_of_the_data_stays_there() {
        for line in [
            "GET app:1",
            "MGET app:1 app:2",
            "MSET app:1 x app:2 y",
            "EVAL script 1 app:1 other",
            "EVAL script 0",
            "MSETEX 1 app:1 v EX 5",
            "SCAN 0 MATCH app:*",
            "KEYS app:1*",
            "SELECT 3",
            "PING",
            "MULTI",
            "RENAME app:1 app:2",
            "COPY app:1 app:2 REPLACE",
            "OBJECT ENCODING app:1",
            "MEMORY USAGE app:1",
            "SUBSCRIBE app:news",
            "SUBSCRIBE +switch-master",
            "SENTINEL MASTERS",
            "PUBLISH app:news hi",
        ] {
            assert!(may(line, 0), "{line}");
        }
        for line in [
            "GET other",
            "MGET app:1 other",
            "MSET app:1 x other y",
            "EVAL script 1 other",
            "MSETEX 2 app:1 v other v",
            "SCAN 0",
            "SCAN 0 MATCH *",
            "SCAN 0 MATCH app:* MATCH *",
            "KEYS ap*",
            "SELECT 1",
            "RENAME app:1 other",
            "MOVE app:1 1",
            "COPY app:1 app:1 DB 1",
            "COPY app:1 app:1 REPLACE DB 1",
            "SWAPDB 0 1",
            "FLUSHALL",
            "FLUSHDB",
            "RANDOMKEY",
            "OBJECT ENCODING other",
            "MEMORY USAGE other",
            "SUBSCRIBE other",
            "PSUBSCRIBE ?*",
            "PUBLISH other hi",
            "PUBSUB CHANNELS",
        ] {
            assert!(!may(line, 0), "{line}");
        }
        assert!(!may("GET app:1", 1) && !may("SCAN 0 MATCH app:*", 1) && may("PING", 1));
    }

    #[test]
    fn a_key_hears_the_keyspace_channels_of_its_own_keys() {
        assert!(may("PSUBSCRIBE __keyspace@0__:app:*", 0));
        for line in [
            "PSUBSCRIBE __keyspace@0__:*",
            "PSUBSCRIBE __keyspace@1__:app:*",
            "PSUBSCRIBE __keyspace@*__:app:*",
        ] {
            assert!(!may(line, 0), "{line}");
        }
    }

    /// Notifications name the keys of all databases.
    #[test]
    fn a_key_for_some_databases_hears_nothing_of_the_others() {
        for line in ["SUBSCRIBE news", "PSUBSCRIBE news*", "PUBLISH news hi", "SUBSCRIBE _"] {
            assert!(may_with("", line, 0), "{line}");
        }
        for line in [
            "SUBSCRIBE __keyevent@1__:set",
            "PSUBSCRIBE ?*",
            "PSUBSCRIBE news _[_]key*",
            "PUBLISH __keyspace@1__:a x",
        ] {
            assert!(!may_with("", line, 0), "{line}");
        }
    }
}
