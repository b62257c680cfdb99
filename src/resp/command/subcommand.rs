//! The table of subcommands, their `HELP`, and the errors for invalid ones.

use super::key_spec::KeyUse;
use crate::{
    node::access::Right,
    resp::{
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// A subcommand. It has the flags of its command.
#[derive(Clone, Copy, Debug)]
pub struct Subcommand {
    /// In upper case.
    pub name: &'static str,
    /// As that of a command, with both names.
    pub arity: i32,
    /// The use of the key that follows its name, if it has one.
    pub key: Option<KeyUse>,
    /// The right that it needs, if that is not the right of its command.
    pub right: Option<Right>,
}

const fn row(name: &'static str, arity: i32) -> Subcommand {
    Subcommand { name, arity, key: None, right: None }
}

impl Subcommand {
    const fn on_key(self, key: KeyUse) -> Subcommand {
        Subcommand { key: Some(key), ..self }
    }

    const fn needs(self, right: Right) -> Subcommand {
        Subcommand { right: Some(right), ..self }
    }
}

/// Every command with subcommands has this one too.
pub const HELP: Subcommand = row("HELP", 2);

/// All other subcommands, by their commands.
pub static SUBCOMMANDS: &[(&str, &[Subcommand])] = &[
    (
        "ACL",
        &[
            row("CAT", -2),
            row("DELUSER", -3).needs(Right::Admin),
            row("DRYRUN", -4).needs(Right::Admin),
            row("GENPASS", -2),
            row("GETUSER", 3).needs(Right::Admin),
            row("LIST", 2),
            row("LOAD", 2).needs(Right::Admin),
            row("LOG", -2).needs(Right::Admin),
            row("SAVE", 2).needs(Right::Admin),
            row("SETUSER", -3).needs(Right::Admin),
            row("USERS", 2),
            row("WHOAMI", 2),
        ],
    ),
    (
        "CLIENT",
        &[
            row("CACHING", 3),
            row("GETNAME", 2),
            row("GETREDIR", 2),
            row("ID", 2),
            row("INFO", 2),
            row("KILL", -3).needs(Right::Admin),
            row("LIST", -2).needs(Right::Admin),
            row("NO-EVICT", 3),
            row("NO-TOUCH", 3),
            row("PAUSE", -3).needs(Right::Admin),
            row("REPLY", 3),
            row("SETINFO", 4),
            row("SETNAME", 3),
            row("TRACKING", -3),
            row("TRACKINGINFO", 2),
            row("UNBLOCK", -3).needs(Right::Admin),
            row("UNPAUSE", 2),
        ],
    ),
    (
        "CLUSTER",
        &[
            row("INFO", 2),
            row("KEYSLOT", 3),
            row("MYID", 2),
            row("NODES", 2),
            row("REPLICAS", 3),
            row("SHARDS", 2),
            row("SLAVES", 3),
            row("SLOTS", 2),
        ],
    ),
    ("COMMAND", &[row("COUNT", 2), row("DOCS", -2), row("GETKEYS", -3), row("INFO", -2), row("LIST", -2)]),
    // Clients read parameters when they connect. None is secret.
    (
        "CONFIG",
        &[row("GET", -3).needs(Right::Reader), row("RESETSTAT", 2), row("REWRITE", 2), row("SET", -4)],
    ),
    // A function runs with the rights of whoever calls it, so only an admin may choose its code.
    (
        "FUNCTION",
        &[
            row("DELETE", 3).needs(Right::Admin),
            row("DUMP", 2),
            row("FLUSH", -2).needs(Right::Admin),
            row("KILL", 2).needs(Right::Admin),
            row("LIST", -2),
            row("LOAD", -3).needs(Right::Admin),
            row("RESTORE", -3).needs(Right::Admin),
            row("STATS", 2),
        ],
    ),
    (
        "LATENCY",
        &[row("DOCTOR", 2), row("HISTOGRAM", -2), row("HISTORY", 3), row("LATEST", 2), row("RESET", -2)],
    ),
    (
        "MEMORY",
        &[
            row("DOCTOR", 2),
            row("PURGE", 2).needs(Right::Admin),
            row("STATS", 2),
            row("USAGE", -3).on_key(KeyUse::Inspect),
        ],
    ),
    (
        "OBJECT",
        &[
            row("ENCODING", 3).on_key(KeyUse::Inspect),
            row("FREQ", 3).on_key(KeyUse::Inspect),
            row("IDLETIME", 3).on_key(KeyUse::Inspect),
            row("REFCOUNT", 3).on_key(KeyUse::Inspect),
        ],
    ),
    (
        "PUBSUB",
        &[
            row("CHANNELS", -2),
            row("NUMPAT", 2),
            row("NUMSUB", -2),
            row("SHARDCHANNELS", -2),
            row("SHARDNUMSUB", -2),
        ],
    ),
    (
        "SCRIPT",
        &[
            row("EXISTS", -3),
            row("FLUSH", -2).needs(Right::Writer),
            row("KILL", 2).needs(Right::Admin),
            row("LOAD", 3),
        ],
    ),
    (
        "SENTINEL",
        &[
            row("CKQUORUM", 3),
            row("GET-MASTER-ADDR-BY-NAME", 3),
            row("MASTER", 3),
            row("MASTERS", 2),
            row("MYID", 2),
            row("REPLICAS", 3),
            row("SENTINELS", 3),
            row("SLAVES", 3),
        ],
    ),
    ("SLOWLOG", &[row("GET", -2), row("LEN", 2), row("RESET", 2)]),
    (
        "XGROUP",
        &[
            row("CREATE", -5).on_key(KeyUse::Insert),
            row("CREATECONSUMER", 5).on_key(KeyUse::Insert),
            row("DELCONSUMER", 5).on_key(KeyUse::Remove),
            row("DESTROY", 4).on_key(KeyUse::Remove),
            row("SETID", -5).on_key(KeyUse::Update),
        ],
    ),
    (
        "XINFO",
        &[
            row("CONSUMERS", 4).on_key(KeyUse::Read),
            row("GROUPS", 3).on_key(KeyUse::Read),
            row("STREAM", -3).on_key(KeyUse::Read),
        ],
    ),
];

/// The subcommands of a command, without [`HELP`]. Case does not matter.
pub fn subcommands_of(command: &str) -> &'static [Subcommand] {
    SUBCOMMANDS.iter().find(|(name, _)| name.eq_ignore_ascii_case(command)).map_or(&[], |(_, rows)| rows)
}

/// The subcommand with this name.
pub fn find_subcommand(command: &str, word: &[u8]) -> Option<&'static Subcommand> {
    let rows = subcommands_of(command);
    rows.iter().chain(rows.first().map(|_| &HELP)).find(|row| is(word, row.name))
}

/// `command`, or `command|subcommand`, in lower case.
pub fn full_name(command: &str, subcommand: Option<&Subcommand>) -> String {
    subcommand
        .map_or_else(|| command.to_owned(), |row| format!("{command}|{}", row.name))
        .to_ascii_lowercase()
}

/// Handles the subcommands that a command has not run itself. Answers `HELP`. Any other one is an error: the number of its
/// arguments is wrong, or the subcommand is unknown.
pub fn other_subcommand(command: &str, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let word = &args[1];
    let known = subcommands_of(command);
    if is(word, "HELP") && args.len() == 2 {
        reply.array(known.len() + 3);
        reply.simple(&format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
        known.iter().for_each(|row| reply.simple(row.name));
        reply.simple("HELP");
        reply.simple("    Print this help.");
        return Ok(());
    }
    if let known @ Some(_) = find_subcommand(command, word) {
        return Err(Fail::arity(&full_name(command, known)));
    }
    let word: Vec<u8> = word.iter().copied().take(128).collect();
    Err(Fail::Text(format!("ERR unknown subcommand '{}'. Try {command} HELP.", word.escape_ascii()).into()))
}

/// The error for the options of a known subcommand.
pub fn wrong_syntax(command: &str, args: Args<'_>) -> Fail {
    let word = args[1].escape_ascii();
    Fail::Text(
        format!("ERR unknown subcommand or wrong number of arguments for '{word}'. Try {command} HELP.")
            .into(),
    )
}
