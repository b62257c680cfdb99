//! `HELP` of the commands with subcommands, and the errors for invalid subcommands.

use crate::resp::{
    fail::{Done, Fail},
    wire::{
        reply::Reply,
        request::{Args, is},
    },
};

/// All subcommands, to distinguish a wrong number of arguments from an unknown subcommand.
pub static SUBCOMMANDS: &[(&str, &[&str])] = &[
    ("ACL", &["LIST", "USERS", "WHOAMI"]),
    (
        "CLIENT",
        &[
            "CACHING",
            "GETNAME",
            "GETREDIR",
            "ID",
            "INFO",
            "KILL",
            "LIST",
            "NO-EVICT",
            "NO-TOUCH",
            "PAUSE",
            "REPLY",
            "SETINFO",
            "SETNAME",
            "TRACKING",
            "TRACKINGINFO",
            "UNBLOCK",
            "UNPAUSE",
        ],
    ),
    ("CLUSTER", &["INFO", "KEYSLOT", "MYID", "NODES", "REPLICAS", "SHARDS", "SLAVES", "SLOTS"]),
    ("COMMAND", &["COUNT", "DOCS", "GETKEYS", "INFO", "LIST"]),
    ("CONFIG", &["GET", "RESETSTAT", "REWRITE", "SET"]),
    ("FUNCTION", &["DELETE", "DUMP", "FLUSH", "KILL", "LIST", "LOAD", "RESTORE", "STATS"]),
    ("LATENCY", &["DOCTOR", "HISTOGRAM", "HISTORY", "LATEST", "RESET"]),
    ("MEMORY", &["DOCTOR", "PURGE", "STATS", "USAGE"]),
    ("OBJECT", &["ENCODING", "FREQ", "IDLETIME", "REFCOUNT"]),
    ("PUBSUB", &["CHANNELS", "NUMPAT", "NUMSUB", "SHARDCHANNELS", "SHARDNUMSUB"]),
    ("SCRIPT", &["EXISTS", "FLUSH", "KILL", "LOAD"]),
    (
        "SENTINEL",
        &[
            "CKQUORUM",
            "GET-MASTER-ADDR-BY-NAME",
            "MASTER",
            "MASTERS",
            "MYID",
            "REPLICAS",
            "SENTINELS",
            "SLAVES",
        ],
    ),
    ("SLOWLOG", &["GET", "LEN", "RESET"]),
    ("XGROUP", &["CREATE", "CREATECONSUMER", "DELCONSUMER", "DESTROY", "SETID"]),
    ("XINFO", &["CONSUMERS", "GROUPS", "STREAM"]),
];

/// Handles the subcommands that a command has not run itself. Answers `HELP`. Any other one is an error: the number of its
/// arguments is wrong, or the subcommand is unknown.
pub fn other_subcommand(command: &str, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let word = &args[1];
    let known = SUBCOMMANDS.iter().find(|(name, _)| *name == command).map_or(&[][..], |(_, known)| known);
    if is(word, "HELP") && args.len() == 2 {
        reply.array(known.len() + 3);
        reply.simple(&format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
        known.iter().for_each(|name| reply.simple(name));
        reply.simple("HELP");
        reply.simple("    Print this help.");
        return Ok(());
    }
    if let Some(name) = known.iter().chain(&["HELP"]).find(|name| is(word, name)) {
        return Err(Fail::arity(&format!("{command}|{name}").to_ascii_lowercase()));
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
