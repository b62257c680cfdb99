//! The table of all commands. It drives dispatch and arity, `COMMAND` and its subcommands, the list in `COMPAT.md`, and tests.
//!
//! A new command is a row, here or in the `COMMANDS` of its type, and a function: it reads its arguments, works on `Keys` and writes
//! the reply. `BLESS=1 cargo test --lib compat_md` then adds it to `COMPAT.md`. Subcommands also need a row in `subcommand`, and
//! secret arguments a rule in `events::visible`.

use std::sync::LazyLock;

use super::{
    admin::{client, import_mode, inspect, latency, saving, sentinel, server, slot_keys, sync, waiting},
    bits, categories, dump, expiry, generic, geo, hashes, hyperloglog, increx,
    key_spec::{KeySpec, NO_KEYS, ONE_KEY},
    lcs, lists, migrate, pubsub,
    row::{Command, Run, TransactionCommand, commands},
    scan, script, sets, sort, sorted_sets, streams, strings,
};
use crate::resp::{events::hub::Kind, long_values::ValuesAt};

/// All commands, sorted by name.
pub(crate) static TABLE: LazyLock<Vec<Command>> = LazyLock::new(|| {
    let groups = [
        COMMANDS,
        bits::COMMANDS,
        dump::COMMANDS,
        geo::COMMANDS,
        hashes::COMMANDS,
        hyperloglog::COMMANDS,
        lists::COMMANDS,
        script::COMMANDS,
        sets::COMMANDS,
        sort::COMMANDS,
        sorted_sets::COMMANDS,
        streams::COMMANDS,
    ];
    let mut table = groups.concat();
    table.sort_unstable_by_key(|command| command.name);
    for (number, command) in table.iter_mut().enumerate() {
        (command.number, command.categories) = (number, categories::of_command(command));
    }
    table
});

/// The command with this name. Case does not matter.
pub(crate) fn find(name: &[u8]) -> Option<&'static Command> {
    const NAME_LEN_MAX: usize = 24;
    let mut lower = [0; NAME_LEN_MAX];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    static BY_NAME: LazyLock<foldhash::HashMap<&[u8], &Command>> =
        LazyLock::new(|| TABLE.iter().map(|command| (command.name.as_bytes(), command)).collect());
    BY_NAME.get(&*lower).copied()
}

/// The commands on strings, on keys of any type, and on the server.
const COMMANDS: &[Command] = commands! {
    "acl" -2 NO_KEYS, "server" "6.0.0" [Admin NoScript Loading Stale NoData Describes] Run::Acl, "Changes and describes users and their permissions.";
    "append" 3 ONE_KEY => Insert, "string" "2.0.0" [Write DenyOom Fast] Run::Keys(strings::append), "Appends to a value, or creates it.";
    "asking" 1 NO_KEYS, "cluster" "3.0.0" [Fast NoData] Run::Server(server::ok), "Does nothing: a key is never in two replica sets.";
    "auth" -2 NO_KEYS, "connection" "1.0.0" [NoScript Loading Stale Fast NoAuth AllowBusy Sentinel] Run::Server(client::auth), "Authenticates the connection.";
    "bgrewriteaof" 1 NO_KEYS, "server" "1.0.0" [Admin NoScript] Run::Waits(saving::bgrewriteaof), "Starts a snapshot, and prunes the log behind it.";
    "bgsave" -1 NO_KEYS, "server" "1.0.0" [Admin NoScript] Run::Waits(saving::bgsave), "Starts a snapshot in the background.";
    "client" -2 NO_KEYS, "connection" "2.4.0" [NoScript Loading Stale NoData Sentinel Discovery] Run::Server(client::client), "Lists, names, pauses and closes connections.";
    "cluster" -2 NO_KEYS, "cluster" "3.0.0" [Admin Stale NoData Describes] Run::Waits(slot_keys::cluster), "Describes the cluster, if there is one.";
    "command" -1 NO_KEYS, "server" "2.8.13" [Loading Stale NoData Sentinel] Run::Listing, "Describes commands.";
    "commandlog" -2 NO_KEYS, "server" "9.0.0" [Admin Loading Stale] Run::Server(server::commandlog), "Returns the last slow or large commands.";
    "config" -2 NO_KEYS, "server" "2.0.0" [Admin NoScript Loading Stale NoData] Run::Waits(waiting::config), "Reads parameters, and changes some.";
    "copy" -3 KeySpec::Range(1, 2, 1) => Read Replace, "generic" "6.2.0" [Write DenyOom] Run::Keys(generic::copy), "Copies a value to another key.";
    "dbsize" 1 NO_KEYS, "server" "1.0.0" [ReadOnly Fast WholeDatabase] Run::Keys(scan::dbsize), "Counts the keys of the selected database.";
    "decr" 2 ONE_KEY => Change, "string" "1.0.0" [Write DenyOom Fast] Run::Keys(strings::decr), "Subtracts one from a counter.";
    "decrby" 3 ONE_KEY => Change, "string" "1.0.0" [Write DenyOom Fast] Run::Keys(strings::decrby), "Subtracts from a counter.";
    "del" -2 KeySpec::Range(1, -1, 1) => Delete, "generic" "1.0.0" [Write] Run::Keys(generic::del), "Deletes keys.";
    "delex" -2 ONE_KEY => MayChange, "string" "8.4.0" [Write Fast] Run::Keys(strings::delex), "Deletes a key if its value or its digest meets a condition.";
    "delifeq" 3 ONE_KEY => Delete, "string" "9.0.0" [Write Fast] Run::Keys(strings::delifeq), "Deletes a key if it has this value.";
    "digest" 2 ONE_KEY => Read, "string" "8.4.0" [ReadOnly Fast] Run::Keys(strings::digest), "Returns a hash of a value.";
    "discard" 1 NO_KEYS, "transactions" "2.0.0" [NoScript Loading Stale Fast AllowBusy NoData] Run::Transaction(TransactionCommand::Discard), "Drops the queued commands.";
    "echo" 2 NO_KEYS, "connection" "1.0.0" [Loading Stale Fast NoData Sentinel Discovery] Run::Server(client::echo), "Returns its argument.";
    "exec" 1 NO_KEYS, "transactions" "1.2.0" [NoScript Loading Stale SkipSlowlog NoData ServesData] Run::Transaction(TransactionCommand::Exec), "Runs the queued commands as one transaction.";
    "exists" -2 KeySpec::Range(1, -1, 1) => Inspect, "generic" "1.0.0" [ReadOnly Fast] Run::Keys(generic::exists), "Counts how many of the keys exist.";
    "expire" -3 ONE_KEY => Update, "generic" "1.0.0" [Write Fast] Run::Keys(expiry::expire), "Sets the lifetime of a key in seconds.";
    "expireat" -3 ONE_KEY => Update, "generic" "1.2.0" [Write Fast] Run::Keys(expiry::expireat), "Sets the deadline of a key in seconds since 1970.";
    "expiretime" 2 ONE_KEY => Read, "generic" "7.0.0" [ReadOnly Fast] Run::Keys(expiry::expiretime), "Returns the deadline of a key in seconds since 1970.";
    "flushall" -1 NO_KEYS, "server" "1.0.0" [Write AllDatabases] Run::Keys(generic::flushall), "Deletes all keys of all databases.";
    "flushdb" -1 NO_KEYS, "server" "1.0.0" [Write WholeDatabase] Run::Keys(generic::flushdb), "Deletes all keys of the selected database.";
    "get" 2 ONE_KEY => Read, "string" "1.0.0" [ReadOnly Fast] Run::Keys(strings::get), "Returns a value.";
    "getdel" 2 ONE_KEY => Take, "string" "6.2.0" [Write Fast] Run::Keys(strings::getdel), "Returns a value and deletes it.";
    "getex" -2 ONE_KEY => Change, "string" "6.2.0" [Write Fast] Run::Keys(strings::getex), "Returns a value and changes its deadline.";
    "getrange" 4 ONE_KEY => Read, "string" "2.4.0" [ReadOnly] Run::Keys(strings::getrange), "Returns a part of a value.";
    "getset" 3 ONE_KEY => Change, "string" "1.0.0" [Write DenyOom Fast] Run::Keys(strings::getset) => ValuesAt::Argument(2), "Sets a value and returns the old one.";
    "hello" -1 NO_KEYS, "connection" "6.0.0" [NoScript Loading Stale Fast NoAuth AllowBusy Sentinel] Run::Server(client::hello), "Selects the version of the protocol.";
    "import" -2 NO_KEYS, "server" "0.2.0" [Admin NoScript AnyKey] Run::Waits(import_mode::import), "Begins and ends import mode, for `emberkeep import --follow`.";
    "importbatch" -5 NO_KEYS, "server" "0.2.0" [Write Admin NoScript SkipSlowlog AdminKey AnyKey] Run::ImportBatch, "Repeats writes of another server, for that tool.";
    "incr" 2 ONE_KEY => Change, "string" "1.0.0" [Write DenyOom Fast] Run::Keys(strings::incr), "Adds one to a counter.";
    "incrby" 3 ONE_KEY => Change, "string" "1.0.0" [Write DenyOom Fast] Run::Keys(strings::incrby), "Adds to a counter.";
    "incrbyfloat" 3 ONE_KEY => Change, "string" "2.6.0" [Write DenyOom Fast] Run::Keys(strings::incrbyfloat), "Adds to a number.";
    "increx" -2 ONE_KEY => Change, "string" "8.8.0" [Write DenyOom Fast] Run::Keys(increx::increx), "Adds to a number within bounds, and sets its deadline.";
    "info" -1 NO_KEYS, "server" "1.0.0" [Loading Stale NoData Sentinel Discovery] Run::Server(server::info), "Returns facts and counters of the server.";
    "keys" 2 NO_KEYS, "generic" "1.0.0" [ReadOnly] Run::Keys(scan::keys), "Lists the keys that match a pattern.";
    "lastsave" 1 NO_KEYS, "server" "1.0.0" [Loading Stale Fast NoData] Run::Server(server::lastsave), "Returns the time of the last snapshot.";
    "latency" -2 NO_KEYS, "server" "2.8.13" [Admin NoScript Loading Stale] Run::Server(latency::latency), "Returns latency spikes of the server.";
    "lcs" -3 KeySpec::Range(1, 2, 1) => Read, "string" "7.0.0" [ReadOnly] Run::Keys(lcs::lcs), "Finds the longest common subsequence of two values.";
    "lolwut" -1 NO_KEYS, "server" "5.0.0" [Fast NoData] Run::Server(server::lolwut), "Returns the version as a text.";
    "memory" -2 KeySpec::Range(2, 2, 1), "server" "4.0.0" [ReadOnly] Run::Keys(inspect::memory), "Returns the memory of a key, or of the server.";
    "mget" -2 KeySpec::Range(1, -1, 1) => Read, "string" "1.0.0" [ReadOnly Fast] Run::Keys(strings::mget), "Returns several values, read atomically.";
    "migrate" -6 KeySpec::Migrate(migrate::keys_at) => Take, "generic" "2.6.0" [Write NoScript AdminKey ServesData] Run::Waits(migrate::migrate), "Moves keys to another server.";
    "module" -2 NO_KEYS, "server" "4.0.0" [Admin NoScript NoData Describes] Run::Server(server::module), "Lists the modules, of which there are none.";
    "monitor" 1 NO_KEYS, "server" "1.0.0" [Admin NoScript Loading Stale ServesData] Run::Server(pubsub::monitor), "Shows every command that the server runs.";
    "move" 3 ONE_KEY => Change, "generic" "1.0.0" [Write Fast] Run::Keys(generic::move_key), "Moves a key to another database.";
    "mset" -3 KeySpec::Range(1, -1, 2) => Replace, "string" "1.0.1" [Write DenyOom] Run::Keys(strings::mset) => ValuesAt::Pairs, "Sets several values, all or none.";
    "msetex" -4 KeySpec::Counted { at: 1, step: 2 } => Replace, "string" "8.4.0" [Write DenyOom] Run::Keys(strings::msetex), "Sets several values with one deadline, all or none.";
    "msetnx" -3 KeySpec::Range(1, -1, 2) => Create, "string" "1.0.1" [Write DenyOom] Run::Keys(strings::msetnx) => ValuesAt::Pairs, "Sets several values if none of the keys exists.";
    "multi" 1 NO_KEYS, "transactions" "1.2.0" [NoScript Loading Stale Fast AllowBusy NoData] Run::Transaction(TransactionCommand::Multi), "Begins a transaction: the commands that follow are queued.";
    "object" -2 KeySpec::Range(2, 2, 1), "generic" "2.2.3" [ReadOnly] Run::Keys(inspect::object), "Returns how a value is stored.";
    "persist" 2 ONE_KEY => Update, "generic" "2.2.0" [Write Fast] Run::Keys(expiry::persist), "Removes the deadline of a key.";
    "pexpire" -3 ONE_KEY => Update, "generic" "2.6.0" [Write Fast] Run::Keys(expiry::pexpire), "Sets the lifetime of a key in milliseconds.";
    "pexpireat" -3 ONE_KEY => Update, "generic" "2.6.0" [Write Fast] Run::Keys(expiry::pexpireat), "Sets the deadline of a key in milliseconds since 1970.";
    "pexpiretime" 2 ONE_KEY => Read, "generic" "7.0.0" [ReadOnly Fast] Run::Keys(expiry::pexpiretime), "Returns the deadline of a key in milliseconds since 1970.";
    "ping" -1 NO_KEYS, "connection" "1.0.0" [Fast NoData Sentinel Discovery WhileSubscribed] Run::Server(client::ping), "Returns PONG, or its argument.";
    "psetex" 4 ONE_KEY => Replace, "string" "2.6.0" [Write DenyOom] Run::Keys(strings::psetex) => ValuesAt::Argument(3), "Sets a value with a lifetime in milliseconds.";
    "psubscribe" -2 NO_KEYS, "pubsub" "2.0.0" [PubSub NoScript Loading Stale Subscribes Sentinel Discovery WhileSubscribed ChannelPatterns] Run::Server(|c, a, r| pubsub::listen(c, Kind::Pattern, a, r)), "Subscribes to all channels that match patterns.";
    "pttl" 2 ONE_KEY => Read, "generic" "2.6.0" [ReadOnly Fast] Run::Keys(expiry::pttl), "Returns the time to live of a key in milliseconds.";
    "publish" 3 NO_KEYS, "pubsub" "2.0.0" [PubSub Loading Stale Fast MayWrite Publishes] Run::Server(pubsub::publish), "Sends a message to the subscribers of a channel.";
    "pubsub" -2 NO_KEYS, "pubsub" "2.8.0" [PubSub Loading Stale] Run::Server(pubsub::pubsub), "Lists channels, and counts subscribers.";
    "punsubscribe" -1 NO_KEYS, "pubsub" "2.0.0" [PubSub NoScript Loading Stale NoData Sentinel Discovery WhileSubscribed] Run::Server(|c, a, r| pubsub::leave(c, Kind::Pattern, a, r)), "Unsubscribes from patterns.";
    "quit" -1 NO_KEYS, "connection" "1.0.0" [NoScript Loading Stale Fast NoAuth AllowBusy Sentinel WhileSubscribed NeverQueued] Run::Server(client::quit), "Closes the connection.";
    "randomkey" 1 NO_KEYS, "generic" "1.0.0" [ReadOnly WholeDatabase] Run::Keys(scan::randomkey), "Returns a random key.";
    "readonly" 1 NO_KEYS, "cluster" "3.0.0" [Loading Stale Fast NoData] Run::Server(client::readonly), "Lets this connection read from a replica of a cluster.";
    "readwrite" 1 NO_KEYS, "cluster" "3.0.0" [Loading Stale Fast NoData] Run::Server(client::readwrite), "Ends the effect of READONLY.";
    "rename" 3 KeySpec::Range(1, 2, 1) => Take Replace, "generic" "1.0.0" [Write] Run::Keys(generic::rename), "Renames a key.";
    "renamenx" 3 KeySpec::Range(1, 2, 1) => Take Create, "generic" "1.0.0" [Write Fast] Run::Keys(generic::renamenx), "Renames a key if the new name is free.";
    "replconf" -1 NO_KEYS, "server" "3.0.0" [Admin NoScript Loading Stale] Run::Server(sync::replconf), "Takes the options of `redis-cli --rdb`.";
    "replicaof" 3 NO_KEYS, "server" "5.0.0" [Admin NoScript Stale] Run::Waits(waiting::replica_of), "Makes the server a replica of another one, or a primary.";
    "reset" 1 NO_KEYS, "connection" "6.2.0" [NoScript Loading Stale Fast NoAuth AllowBusy Sentinel WhileSubscribed NeverQueued] Run::Server(client::reset), "Resets the connection to its initial state.";
    "role" 1 NO_KEYS, "server" "2.8.12" [NoScript Loading Stale Fast NoData Sentinel Discovery] Run::Server(server::role), "Returns the role in replication.";
    "save" 1 NO_KEYS, "server" "1.0.0" [Admin NoScript] Run::Waits(saving::save), "Takes a snapshot and waits for it.";
    "scan" -2 NO_KEYS, "generic" "2.8.0" [ReadOnly] Run::Keys(scan::scan), "Lists keys, some at a time.";
    "select" 2 NO_KEYS, "connection" "1.0.0" [Loading Stale Fast PassesPause] Run::Keys(generic::select), "Selects a database.";
    "sentinel" -2 NO_KEYS, "server" "2.8.4" [Admin NoScript Stale NoData Describes Sentinel Discovery] Run::Server(sentinel::sentinel), "Names the primary of the replica set, as Redis Sentinel does.";
    "set" -3 ONE_KEY => MayChange, "string" "1.0.0" [Write DenyOom] Run::Keys(strings::set) => ValuesAt::Argument(2), "Sets a value.";
    "setex" 4 ONE_KEY => Replace, "string" "2.0.0" [Write DenyOom] Run::Keys(strings::setex) => ValuesAt::Argument(3), "Sets a value with a lifetime in seconds.";
    "setnx" 3 ONE_KEY => Create, "string" "1.0.0" [Write DenyOom Fast] Run::Keys(strings::setnx) => ValuesAt::Argument(2), "Sets a value if the key does not exist.";
    "setrange" 4 ONE_KEY => Update, "string" "2.2.0" [Write DenyOom] Run::Keys(strings::setrange), "Replaces a part of a value.";
    "shutdown" -1 NO_KEYS, "server" "1.0.0" [Admin NoScript Loading Stale AllowBusy] Run::Waits(saving::shutdown), "Stops this node cleanly.";
    "slaveof" 3 NO_KEYS, "server" "1.0.0" [Admin NoScript Stale] Run::Waits(waiting::replica_of), "The old name of REPLICAOF.";
    "slowlog" -2 NO_KEYS, "server" "2.2.12" [Admin Loading Stale] Run::Server(server::slowlog), "Returns the last slow commands.";
    "spublish" 3 ONE_KEY => Channel, "pubsub" "7.0.0" [PubSub Loading Stale Fast MayWrite Publishes] Run::Server(pubsub::publish), "Sends a message to the subscribers of a sharded channel.";
    "ssubscribe" -2 KeySpec::Range(1, -1, 1) => Channel, "pubsub" "7.0.0" [PubSub NoScript Loading Stale Subscribes WhileSubscribed] Run::Server(|c, a, r| pubsub::listen(c, Kind::Shard, a, r)), "Subscribes to sharded channels, which belong to a slot.";
    "strlen" 2 ONE_KEY => Inspect, "string" "2.2.0" [ReadOnly Fast] Run::Keys(strings::strlen), "Returns the length of a value.";
    "subscribe" -2 NO_KEYS, "pubsub" "2.0.0" [PubSub NoScript Loading Stale Subscribes Sentinel Discovery WhileSubscribed] Run::Server(|c, a, r| pubsub::listen(c, Kind::Channel, a, r)), "Subscribes to channels.";
    "substr" 4 ONE_KEY => Read, "string" "1.0.0" [ReadOnly] Run::Keys(strings::getrange), "The old name of GETRANGE.";
    "sunsubscribe" -1 NO_KEYS, "pubsub" "7.0.0" [PubSub NoScript Loading Stale NoData WhileSubscribed] Run::Server(|c, a, r| pubsub::leave(c, Kind::Shard, a, r)), "Unsubscribes from sharded channels.";
    "swapdb" 3 NO_KEYS, "server" "4.0.0" [Write Fast] Run::Keys(generic::swapdb), "Exchanges the keys of two databases.";
    "sync" 1 NO_KEYS, "server" "1.0.0" [Admin NoScript ReadOnly ServesData AllDatabases] Run::Server(sync::sync), "Sends a dump file to `redis-cli --rdb`.";
    "time" 1 NO_KEYS, "server" "2.6.0" [Loading Stale Fast NoData] Run::Server(server::time), "Returns the time of the server.";
    "touch" -2 KeySpec::Range(1, -1, 1) => Inspect, "generic" "3.2.1" [ReadOnly Fast] Run::Keys(generic::touch), "Marks keys as used, without reading them.";
    "ttl" 2 ONE_KEY => Read, "generic" "1.0.0" [ReadOnly Fast] Run::Keys(expiry::ttl), "Returns the time to live of a key in seconds.";
    "type" 2 ONE_KEY => Inspect, "generic" "1.0.0" [ReadOnly Fast] Run::Keys(generic::type_of), "Returns the type of a value.";
    "unlink" -2 KeySpec::Range(1, -1, 1) => Delete, "generic" "4.0.0" [Write Fast] Run::Keys(generic::del), "Deletes keys.";
    "unsubscribe" -1 NO_KEYS, "pubsub" "2.0.0" [PubSub NoScript Loading Stale NoData Sentinel Discovery WhileSubscribed] Run::Server(|c, a, r| pubsub::leave(c, Kind::Channel, a, r)), "Unsubscribes from channels.";
    "unwatch" 1 NO_KEYS, "transactions" "2.2.0" [NoScript Loading Stale Fast AllowBusy NoData] Run::Server(client::unwatch), "Forgets the watched keys.";
    "wait" 3 NO_KEYS, "generic" "3.0.0" [NoData] Run::Waits(waiting::wait), "Waits until replicas have the writes on their disks.";
    "waitaof" 4 NO_KEYS, "generic" "7.2.0" [NoData] Run::Waits(waiting::wait_aof), "Waits until the writes are on the disk.";
    "watch" -2 KeySpec::Range(1, -1, 1) => Inspect, "transactions" "2.2.0" [NoScript Loading Stale Fast AllowBusy] Run::Transaction(TransactionCommand::Watch), "Makes the next EXEC fail if one of the keys changes before it.";
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{node::access::Right, resp::command::flag::Flag};

    #[test]
    fn the_table_is_in_order_so_that_every_command_is_found() {
        assert!(TABLE.is_sorted_by(|a, b| a.name < b.name));
        for command in TABLE.iter() {
            assert_eq!(find(command.name.to_uppercase().as_bytes()).unwrap().name, command.name);
        }
        assert!(find(b"debug").is_none() && find(b"").is_none() && find(&[b'a'; 100]).is_none());
    }

    #[test]
    fn a_command_needs_the_right_that_its_effect_asks_for() {
        let needs = |name: &str| find(name.as_bytes()).unwrap().needs;
        assert_eq!([needs("get"), needs("scan"), needs("sentinel")], [Right::Reader; 3]);
        assert_eq!([needs("set"), needs("eval"), needs("flushall")], [Right::Writer; 3]);
        assert_eq!([needs("config"), needs("replicaof"), needs("monitor")], [Right::Admin; 3]);
        assert_eq!([needs("auth"), needs("hello"), needs("quit")], [Right::Anyone; 3]);
    }

    #[test]
    fn the_flags_of_a_command_fit_together() {
        let implied = [
            (Flag::Discovery, Flag::Sentinel),
            (Flag::ChannelPatterns, Flag::Subscribes),
            (Flag::Subscribes, Flag::WhileSubscribed),
            (Flag::Subscribes, Flag::PubSub),
            (Flag::Publishes, Flag::PubSub),
            (Flag::Publishes, Flag::MayWrite),
        ];
        for command in TABLE.iter() {
            let name = command.name;
            assert!(command.flags.iter().all(|flag| command.has(*flag)), "{name}");
            assert_eq!(command.has(Flag::PubSub), command.group == "pubsub", "{name}");
            assert!(!command.has(Flag::Sentinel) || matches!(command.keys, KeySpec::None), "{name}");
            for (flag, other) in implied {
                assert!(!command.has(flag) || command.has(other), "{name} has {flag:?} without {other:?}");
            }
        }
    }

    #[test]
    fn a_command_says_where_its_keys_are_exactly_if_it_is_about_keys() {
        for command in TABLE.iter() {
            let reads_or_writes = !matches!(command.group, "connection" | "server")
                && !["keys", "randomkey", "scan"].contains(&command.name)
                && matches!(command.run, Run::Keys(_) | Run::Script)
                // A sharded channel has a slot, as a key has.
                || ["spublish", "ssubscribe"].contains(&command.name) || command.name == "migrate"
                // Of its subcommands, `USAGE` has a key.
                || command.name == "memory";
            let has_keys = !matches!(command.keys, KeySpec::None) && command.group != "transactions";
            assert_eq!(reads_or_writes, has_keys, "{}", command.name);
        }
    }
}
