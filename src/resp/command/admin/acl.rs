//! `ACL`: the API keys, described as the users of Redis. Only an admin sees other keys than its own.

use std::fmt::Write;

use crate::{
    node::access::{Grant, Right},
    resp::{
        command::{control::Control, subcommand::other_subcommand},
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

pub fn acl(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    match (&args[1], args.len()) {
        (w, 2) if is(w, "WHOAMI") => {
            let name = control.session.pass.as_ref().map_or("default", |pass| &pass.grant().name);
            reply.bulk(name.as_bytes());
        }
        (w, 2) if is(w, "USERS") || is(w, "LIST") => {
            let (node, pass) = (&control.shared.node, control.session.pass.as_ref().ok_or(Fail::NO_AUTH)?);
            let sees_all = pass.has_key() && pass.grant().right == Right::Admin;
            let grants = if sees_all { node.grants()? } else { vec![(**pass.grant()).clone()] };
            reply.array(grants.len());
            for grant in grants {
                reply.bulk(if is(w, "LIST") { rules(&grant, pass.has_key()) } else { grant.name }.as_bytes());
            }
        }
        (w, 3..) if is(w, "SETUSER") || is(w, "DELUSER") => {
            return Err(Fail::text(
                "ERR this server has keys instead of users: see `emberkeep key add` and `key revoke`",
            ));
        }
        _ => return other_subcommand("ACL", args, reply),
    }
    Ok(())
}

/// Without the hash of the key.
fn rules(grant: &Grant, has_key: bool) -> String {
    let mut prefix = String::new();
    for &byte in &grant.prefix {
        match byte {
            b'*' | b'?' | b'[' | b'\\' => write!(prefix, "\\{}", char::from(byte)),
            b'!'..=b'~' => write!(prefix, "{}", char::from(byte)),
            _ => write!(prefix, "\\x{byte:02x}"),
        }
        .expect("writing to a string does not fail");
    }
    let commands = match grant.right {
        Right::Admin => "+@all",
        Right::Writer => "+@all -@admin",
        _ => "+@all -@admin -@write",
    };
    let databases: Vec<_> = grant.databases.iter().map(u16::to_string).collect();
    let databases = if databases.is_empty() { String::new() } else { format!(" db={}", databases.join(",")) };
    let password = if has_key { "" } else { " nopass" };
    format!("user {} on{password} sanitize-payload ~{prefix}* &{prefix}*{databases} {commands}", grant.name)
}
