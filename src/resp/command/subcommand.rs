//! The table of subcommands, their `HELP`, and the errors for invalid ones.

use super::key_spec::KeyUse;
use crate::{
    node::access::Right,
    resp::{
        fail::{Done, Fail, quoted},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// A subcommand. It has the flags of its command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subcommand {
    /// In upper case.
    pub name: &'static str,
    /// As that of a command, with both names.
    pub arity: i32,
    /// The use of the key that follows its name, if it has one.
    pub key: Option<KeyUse>,
    /// The right that it needs, if that is not the right of its command.
    pub right: Option<Right>,
    /// Its arguments and its explanation, for `HELP`.
    usage: &'static str,
    summary: &'static str,
}

const fn row(name: &'static str, arity: i32, usage: &'static str, summary: &'static str) -> Subcommand {
    Subcommand { name, arity, usage, summary, key: None, right: None }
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
pub(crate) const HELP: Subcommand = row("HELP", 2, "", "Print this help.");

/// All other subcommands, by their commands.
#[rustfmt::skip]
pub(crate) static SUBCOMMANDS: &[(&str, &[Subcommand])] = &[
    ("ACL", &[
        row("CAT", -2, "[<category>]", "Lists the categories, or the commands of one."),
        row("DELUSER", -3, "<user> [<user> ...]", "Deletes users, and closes their connections.").needs(Right::Admin),
        row("DRYRUN", -4, "<user> <command> [<arg> ...]", "Says whether a user may run a command.").needs(Right::Admin),
        row("GENPASS", -2, "[<bits>]", "Returns a random password."),
        row("GETUSER", 3, "<user>", "Describes a user.").needs(Right::Admin),
        row("LIST", 2, "", "Lists the users as lines of an ACL file."),
        row("LOAD", 2, "", "Replaces all users with those of the ACL file.").needs(Right::Admin),
        row("LOG", -2, "[<count> | RESET]", "Returns or clears the last refusals.").needs(Right::Admin),
        row("SAVE", 2, "", "Is refused, because users are stored with the data.").needs(Right::Admin),
        row("SETUSER", -3, "<user> [<rule> ...]", "Creates or changes a user.").needs(Right::Admin),
        row("USERS", 2, "", "Lists the names of the users."),
        row("WHOAMI", 2, "", "Returns the user of this connection."),
    ]),
    ("CLIENT", &[
        row("CACHING", 3, "(YES|NO)", "Decides whether the next command is tracked."),
        row("GETNAME", 2, "", "Returns the name of this connection."),
        row("GETREDIR", 2, "", "Returns the client that gets its invalidations."),
        row("ID", 2, "", "Returns the id of this connection."),
        row("INFO", 2, "", "Describes this connection."),
        row("KILL", -3, "<ip:port> | <filter> <value> [...]", "Closes connections by ID, ADDR, LADDR, USER, TYPE, MAXAGE and SKIPME.").needs(Right::Admin),
        row("LIST", -2, "[TYPE <type> | ID <id> ...]", "Describes the connections.").needs(Right::Admin),
        row("NO-EVICT", 3, "(ON|OFF)", "Spares this connection when unread replies fill the memory."),
        row("NO-TOUCH", 3, "(ON|OFF)", "Keeps its reads from counting for eviction."),
        row("PAUSE", -3, "<milliseconds> [WRITE|ALL]", "Holds the commands of all clients.").needs(Right::Admin),
        row("REPLY", 3, "(ON|OFF|SKIP)", "Turns its replies on or off."),
        row("SETINFO", 4, "(LIB-NAME|LIB-VER) <value>", "Names the client library."),
        row("SETNAME", 3, "<name>", "Names this connection."),
        row("TRACKING", -3, "(ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]", "Turns invalidations on or off."),
        row("TRACKINGINFO", 2, "", "Describes its tracking."),
        row("UNBLOCK", -3, "<id> [TIMEOUT|ERROR]", "Ends the wait of a blocked client.").needs(Right::Admin),
        row("UNPAUSE", 2, "", "Ends a pause."),
    ]),
    ("CLUSTER", &[
        row("COUNTKEYSINSLOT", 3, "<slot>", "Counts the keys of a slot."),
        row("GETKEYSINSLOT", 4, "<slot> <count>", "Lists keys of a slot."),
        row("INFO", 2, "", "Returns the state of the cluster."),
        row("KEYSLOT", 3, "<key>", "Returns the slot of a key."),
        row("MYID", 2, "", "Returns the id of this node."),
        row("NODES", 2, "", "Describes all nodes."),
        row("REPLICAS", 3, "<node-id>", "Describes the replicas of a primary."),
        row("SHARDS", 2, "", "Lists the replica sets with their slots."),
        row("SLAVES", 3, "<node-id>", "Is the old name of REPLICAS."),
        row("SLOTS", 2, "", "Lists the ranges of slots with their nodes."),
    ]),
    ("COMMAND", &[
        row("COUNT", 2, "", "Counts the commands."),
        row("DOCS", -2, "[<command> ...]", "Returns summaries of commands."),
        row("GETKEYS", -3, "<command> [<arg> ...]", "Returns the keys of a request."),
        row("INFO", -2, "[<command> ...]", "Describes commands."),
        row("LIST", -2, "[FILTERBY (ACLCAT <category>|PATTERN <pattern>)]", "Lists the names of commands."),
    ]),
    ("COMMANDLOG", &[
        row("GET", 4, "<count> <type>", "Returns the last commands of the type slow, large-request or large-reply."),
        row("LEN", 3, "<type>", "Counts them."),
        row("RESET", 3, "<type>", "Forgets them."),
    ]),
    // Clients read parameters when they connect. None is secret.
    ("CONFIG", &[
        row("GET", -3, "<pattern> [<pattern> ...]", "Returns parameters.").needs(Right::Reader),
        row("RESETSTAT", 2, "", "Resets the counters of INFO."),
        row("REWRITE", 2, "", "Is refused: edit the settings file instead."),
        row("SET", -4, "<parameter> <value> [...]", "Changes parameters."),
    ]),
    // A function runs with the rights of whoever calls it, so only an admin may choose its code.
    ("FUNCTION", &[
        row("DELETE", 3, "<library>", "Deletes a library.").needs(Right::Admin),
        row("DUMP", 2, "", "Returns all libraries in the format of RESTORE."),
        row("FLUSH", -2, "[ASYNC|SYNC]", "Deletes all libraries.").needs(Right::Admin),
        row("KILL", 2, "", "Ends the running functions.").needs(Right::Admin),
        row("LIST", -2, "[LIBRARYNAME <pattern>] [WITHCODE]", "Describes the libraries."),
        row("LOAD", -3, "[REPLACE] <code>", "Stores a library.").needs(Right::Admin),
        row("RESTORE", -3, "<payload> [FLUSH|APPEND|REPLACE]", "Stores the libraries of a DUMP.").needs(Right::Admin),
        row("STATS", 2, "", "Counts libraries and functions."),
    ]),
    ("IMPORT", &[
        row("ABORT", 3, "<id>", "Ends an import without a cut-over."),
        row("BEGIN", 2, "", "Begins import mode on an empty replica set."),
        row("COMPLETE", -3, "<id> [<attempt>]", "Ends an import at its cut-over."),
        row("NOTE", -5, "<id> <name> <text> [<expected>]", "Keeps a text for a later run of the tool."),
        row("REDELIVER", 2, "", "Pushes undelivered pops back while writes are stopped, and counts the keys where that fails."),
        row("RESUME", 2, "", "Resumes writes that are stopped."),
        row("STATUS", 2, "", "Describes the import in JSON."),
        row("STOP", 2, "", "Stops all writes of this replica set, for `emberkeep go-back`."),
    ]),
    ("LATENCY", &[
        row("DOCTOR", 2, "", "Summarises the spikes."),
        row("HISTOGRAM", -2, "[<command> ...]", "Returns the distribution of run times."),
        row("HISTORY", 3, "<event>", "Returns the spikes of an event."),
        row("LATEST", 2, "", "Returns the last spike of each event."),
        row("RESET", -2, "[<event> ...]", "Forgets spikes."),
    ]),
    ("MEMORY", &[
        row("DOCTOR", 2, "", "Names the report on memory."),
        row("PURGE", 2, "", "Returns free memory to the system.").needs(Right::Admin),
        row("STATS", 2, "", "Returns the memory of the server."),
        row("USAGE", -3, "<key> [SAMPLES <count>]", "Returns the memory of a key.").on_key(KeyUse::Inspect),
    ]),
    ("MODULE", &[
        row("LIST", 2, "", "Returns an empty list: this server has no modules."),
    ]),
    ("OBJECT", &[
        row("ENCODING", 3, "<key>", "Returns how a value is stored.").on_key(KeyUse::Inspect),
        row("FREQ", 3, "<key>", "Returns a count of recent uses.").on_key(KeyUse::Inspect),
        row("IDLETIME", 3, "<key>", "Returns the seconds since the last use.").on_key(KeyUse::Inspect),
        row("MEDIATYPE", 3, "<key>", "Returns the Content-Type of a string, if it has one.").on_key(KeyUse::Read),
        row("REFCOUNT", 3, "<key>", "Returns 1: values are not shared.").on_key(KeyUse::Inspect),
    ]),
    ("PUBSUB", &[
        row("CHANNELS", -2, "[<pattern>]", "Lists the channels that have subscribers."),
        row("NUMPAT", 2, "", "Counts the subscribed patterns."),
        row("NUMSUB", -2, "[<channel> ...]", "Counts the subscribers of channels."),
        row("SHARDCHANNELS", -2, "[<pattern>]", "Lists the sharded channels that have subscribers."),
        row("SHARDNUMSUB", -2, "[<shardchannel> ...]", "Counts the subscribers of sharded channels."),
    ]),
    ("SCRIPT", &[
        row("EXISTS", -3, "<sha1> [<sha1> ...]", "Says which scripts are known."),
        row("FLUSH", -2, "[ASYNC|SYNC]", "Forgets all scripts.").needs(Right::Writer),
        row("KILL", 2, "", "Ends the running scripts.").needs(Right::Admin),
        row("LOAD", 3, "<script>", "Compiles and keeps a script."),
        row("SHOW", 3, "<sha1>", "Returns the text of a script.").needs(Right::Admin),
    ]),
    ("SENTINEL", &[
        row("CKQUORUM", 3, "<name>", "Says whether a failover is possible."),
        row("GET-MASTER-ADDR-BY-NAME", 3, "<name>", "Returns the address of the primary."),
        row("MASTER", 3, "<name>", "Describes the primary."),
        row("MASTERS", 2, "", "Lists the primary."),
        row("MYID", 2, "", "Returns the id of this node."),
        row("REPLICAS", 3, "<name>", "Describes the replicas."),
        row("SENTINELS", 3, "<name>", "Describes the other nodes."),
        row("SLAVES", 3, "<name>", "Is the old name of REPLICAS."),
    ]),
    ("SLOWLOG", &[
        row("GET", -2, "[<count>]", "Returns the last slow commands."),
        row("LEN", 2, "", "Counts them."),
        row("RESET", 2, "", "Forgets them."),
    ]),
    ("XGROUP", &[
        row("CREATE", -5, "<key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]", "Creates a group.").on_key(KeyUse::Insert),
        row("CREATECONSUMER", 5, "<key> <group> <consumer>", "Creates a consumer.").on_key(KeyUse::Insert),
        row("DELCONSUMER", 5, "<key> <group> <consumer>", "Deletes a consumer and its pending entries.").on_key(KeyUse::Remove),
        row("DESTROY", 4, "<key> <group>", "Deletes a group.").on_key(KeyUse::Remove),
        row("SETID", -5, "<key> <group> <id|$> [ENTRIESREAD <count>]", "Moves a group.").on_key(KeyUse::Update),
    ]),
    ("XINFO", &[
        row("CONSUMERS", 4, "<key> <group>", "Describes the consumers of a group.").on_key(KeyUse::Read),
        row("GROUPS", 3, "<key>", "Describes the groups of a stream.").on_key(KeyUse::Read),
        row("STREAM", -3, "<key> [FULL [COUNT <count>]]", "Describes a stream.").on_key(KeyUse::Read),
    ]),
];

/// The subcommands of a command, without [`HELP`]. Case does not matter.
pub(crate) fn subcommands_of(command: &str) -> &'static [Subcommand] {
    SUBCOMMANDS.iter().find(|(name, _)| name.eq_ignore_ascii_case(command)).map_or(&[], |(_, rows)| rows)
}

/// The subcommand with this name.
pub(crate) fn find_subcommand(command: &str, word: &[u8]) -> Option<&'static Subcommand> {
    let rows = subcommands_of(command);
    rows.iter().chain(rows.first().map(|_| &HELP)).find(|row| is(word, row.name))
}

/// `command`, or `command|subcommand`, in lower case.
pub(crate) fn full_name(command: &str, subcommand: Option<&Subcommand>) -> String {
    subcommand
        .map_or_else(|| command.to_owned(), |row| format!("{command}|{}", row.name))
        .to_ascii_lowercase()
}

/// Handles the subcommands that a command has not run itself. Answers `HELP`. Any other one is an error: the number of its
/// arguments is wrong, or the subcommand is unknown.
pub(crate) fn other_subcommand(command: &str, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let word = &args[1];
    let known = subcommands_of(command);
    if is(word, "HELP") && args.len() == 2 {
        reply.array(2 * known.len() + 3);
        reply.simple(&format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
        for Subcommand { name, usage, summary, .. } in known.iter().chain([&HELP]) {
            reply.simple(format!("{name} {usage}").trim_end());
            reply.simple(&format!("    {summary}"));
        }
        return Ok(());
    }
    if let known @ Some(_) = find_subcommand(command, word) {
        return Err(Fail::arity(&full_name(command, known)));
    }

    Err(Fail::Text(format!("ERR unknown subcommand '{}'. Try {command} HELP.", quoted(word)).into()))
}

/// The error for the options of a known subcommand.
pub(crate) fn wrong_syntax(command: &str, args: Args<'_>) -> Fail {
    let word = quoted(&args[1]);
    Fail::Text(
        format!("ERR unknown subcommand or wrong number of arguments for '{word}'. Try {command} HELP.")
            .into(),
    )
}
