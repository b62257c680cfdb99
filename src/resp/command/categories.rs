//! The ACL categories of each command. They follow from its group and its flags, with the exceptions that Valkey makes.

use super::{flag::Flag, row::Command, subcommand::Subcommand};
use crate::resp::acl::category::Categories as C;

const ADMIN: C = C::ADMIN.union(C::DANGEROUS);

/// Computes the categories of a command. The table keeps the result in [`Command::categories`].
pub(crate) fn of_command(command: &Command) -> C {
    let by_flag = [
        (Flag::Write, C::WRITE),
        (Flag::ReadOnly, C::READ),
        (Flag::Blocking, C::BLOCKING),
        (Flag::Admin, ADMIN),
    ];
    let flags: C =
        by_flag.into_iter().filter(|(flag, _)| command.has(*flag)).map(|(_, category)| category).collect();
    let group = match command.group {
        "generic" => C::KEYSPACE,
        "transactions" => C::TRANSACTION,
        group => C::parse(&group.replace(['-', '_'], "")).unwrap_or(C::empty()),
    };
    let speed = if command.has(Flag::Fast) { C::FAST } else { C::SLOW };
    speed
        | match command.name {
            "dbsize" => flags | C::KEYSPACE,
            "flushall" | "flushdb" | "keys" | "migrate" | "restore" | "swapdb" => {
                flags | C::KEYSPACE | C::DANGEROUS
            }
            "sort" | "sort_ro" => flags | C::SET | C::SORTEDSET | C::LIST | C::DANGEROUS,
            "info" => C::DANGEROUS,
            "lastsave" | "role" | "sync" => ADMIN,
            "lolwut" => C::READ,
            "asking" | "command" | "readonly" | "readwrite" => C::CONNECTION,
            "wait" | "waitaof" => C::CONNECTION | C::BLOCKING,
            // Every client needs `SENTINEL` and `CLUSTER` to find the primary.
            "acl" | "cluster" | "memory" | "sentinel" => C::empty(),
            _ if group == C::SCRIPTING => group,
            _ => flags | group,
        }
}

pub(crate) fn of(command: &Command, subcommand: Option<&Subcommand>) -> C {
    let Some(subcommand) = subcommand else { return command.categories };
    command.categories
        | match (command.name, subcommand.name) {
            (_, "HELP") => return command.categories.difference(ADMIN | C::READ | C::WRITE | C::PUBSUB),
            ("acl", "CAT" | "GENPASS" | "WHOAMI") => C::empty(),
            ("acl", _)
            | ("client", "KILL" | "LIST" | "NO-EVICT" | "PAUSE" | "UNBLOCK" | "UNPAUSE")
            | ("cluster", "REPLICAS" | "SLAVES") => ADMIN,
            ("function", "DELETE" | "FLUSH" | "LOAD" | "RESTORE") => C::WRITE,
            ("memory", "USAGE") => C::READ,
            _ => C::empty(),
        }
}
