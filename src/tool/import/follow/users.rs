//! Names the users of one side who could not log in to the other.

use std::collections::BTreeMap;

use emberkeep_client::internal::resp::Value as Reply;

use super::{digest::texts, sets::Sets, shards::Source};
use crate::tool::{
    import::{
        address::Address,
        connection::{Connection, Trouble},
        name::format_name,
    },
    progress::say,
};

/// The most names in a message.
const NAMES_MAX: usize = 50;

/// The users that are on, with `nopass` or the hashes of their passwords.
type Users = BTreeMap<String, Vec<String>>;

fn parse(lines: &[&[u8]]) -> Users {
    let user = |line: &&[u8]| {
        let line = String::from_utf8_lossy(line);
        let ["user", name, rules @ ..] = &Vec::from_iter(line.split(' '))[..] else { return None };
        let secrets = rules.iter().filter(|rule| **rule == "nopass" || rule.starts_with('#'));
        rules.contains(&"on").then(|| ((*name).to_owned(), secrets.map(|rule| (*rule).to_owned()).collect()))
    };
    lines.iter().filter_map(user).collect()
}

/// The users of a server, or `None` if it does not list them.
fn list(connection: &mut Connection) -> Result<Option<Users>, Trouble> {
    let reply = connection.call(&[b"ACL", b"LIST"])?;
    if let Reply::Error(text) = &reply {
        say(format_args!("the users are not compared, because {} refuses ACL LIST: {text}", connection.name));
    }
    Ok(texts(&reply).map(|lines| parse(&lines)))
}

/// Tries to log in without a password. The user list is not enough: an API key locks out `default` despite its `nopass`.
fn admits_without_password(server: &Address, user: &str) -> Result<bool, Trouble> {
    let mut connection = Connection::open("target", &Address { login: None, ..server.clone() })?;
    let words: &[&[u8]] = if user == "default" { &[b"PING"] } else { &[b"AUTH", user.as_bytes(), b"any"] };
    Ok(!matches!(connection.call(words)?, Reply::Error(text) if !text.starts_with("NOPERM")))
}

/// Names the users of `from` who could not log in to the server at this address.
pub(crate) fn compare(from: &mut Connection, to: &mut Connection, address: &Address) -> Result<(), Trouble> {
    let (Some(users), Some(known)) = (list(from)?, list(to)?) else { return Ok(()) };
    let mut names = Vec::new();
    for (name, secrets) in users.iter().filter(|(_, secrets)| !secrets.is_empty()) {
        let (own, is_open) = (known.get(name).map_or(&[][..], Vec::as_slice), |of: &[String]| {
            of.iter().any(|rule| rule == "nopass")
        });
        // `AUTH password` fails where `default` has none.
        let takes_any = is_open(own) && (name != "default" || is_open(secrets));
        if takes_any && admits_without_password(address, name)?
            || !is_open(own) && secrets.iter().all(|secret| own.contains(secret))
        {
            continue;
        }
        names.push(format!(
            "{}{}",
            format_name(name.as_bytes()),
            if is_open(secrets) { " (without a password)" } else { "" }
        ));
    }
    if !names.is_empty() {
        let more = if names.len() > NAMES_MAX {
            format!(" and {} more", names.len() - NAMES_MAX)
        } else {
            String::new()
        };
        names.truncate(NAMES_MAX);
        say(format_args!(
            "these users of {} could not log in to {}: {}{more}. Give them passwords that both sides accept before you move their programs",
            from.name,
            to.name,
            names.join(", ")
        ));
    }
    Ok(())
}

/// Names the users of Redis who could not log in to the target after the switch.
pub(super) fn name_locked_out(source: &mut Source, sets: &mut Sets) -> Result<(), Trouble> {
    let set = &mut sets.all[0];
    compare(source.shards[0].connection()?, &mut set.connection, &set.address)
}
