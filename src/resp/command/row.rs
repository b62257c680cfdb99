//! A row of the table of commands. Arity, flags, positions of keys and groups are those of redis-server 7.2.

use std::{hash::BuildHasher, pin::Pin, sync::Arc};

use foldhash::fast::FixedState;

use super::{
    control::Control,
    flag::{Flag, FlagSet},
    key_spec::{KeySpec, KeyUse},
    keys::{Keys, QueueRole},
};
use crate::{
    node::access::Right,
    resp::{
        acl::category::Categories,
        fail::Done,
        long_values::ValuesAt,
        session::Session,
        shared::Shared,
        wire::{reply::Reply, request::Args},
    },
};

/// A command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Command {
    /// The name, in lower case.
    pub name: &'static str,
    /// The number of words, including the name. Negative: the minimum.
    pub arity: i32,
    /// The flags, in the order in which `COMMAND` lists them.
    pub flags: &'static [Flag],
    pub flag_set: FlagSet,
    pub keys: KeySpec,
    /// The use of all its keys, or that of the first key and that of the others. Subcommands have their own.
    pub uses: &'static [KeyUse],
    pub group: &'static str,
    /// The right that the key of the client must have.
    pub needs: Right,
    /// The version of Redis that introduced it. Versions 9.x are those of Valkey, whose form of the command this is,
    /// and 0.x are ours.
    pub since: &'static str,
    pub summary: &'static str,
    pub run: Run,
    /// The arguments that it stores as whole strings.
    pub values: Option<ValuesAt>,
    /// The command reads one key and nothing else, so it needs no lock while it works.
    pub is_lookup: bool,

    /// The ACL categories, which the table sets.
    pub categories: Categories,
    /// The command's position in the table.
    pub number: usize,
}

/// A command on keys, which runs in a transaction. It may be retried, and `MULTI` may queue it.
pub(crate) type OnKeys = fn(&mut Keys<'_, '_>, Args<'_>, &mut Reply<'_>) -> Done;
/// A command on the connection or the server.
pub(crate) type OnServer = fn(&mut Control<'_>, Args<'_>, &mut Reply<'_>) -> Done;

/// A command on the server that may wait.
pub(crate) type Waits = for<'a> fn(
    &'a Arc<Shared>,
    &'a mut Session,
    Args<'a>,
    &'a mut Reply<'_>,
) -> Pin<Box<dyn Future<Output = Done> + 'a>>;

/// How a command is run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Run {
    Keys(OnKeys),
    Server(OnServer),
    Transaction(TransactionCommand),
    /// A script or a function. It calls other commands, so it cannot be named here.
    Script,
    /// A command that waits, so the connection polls it after the replies of the commands before it.
    Waits(Waits),
    /// `COMMAND`. It describes this table, so it cannot be named here.
    Listing,
    /// `ACL`, which looks commands up too.
    Acl,
    /// `IMPORTBATCH`, which calls other commands.
    ImportBatch,
}

/// The commands of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionCommand {
    Multi,
    Exec,
    Discard,
    Watch,
}

impl Command {
    /// Whether a request may have this number of words.
    pub(crate) fn takes(&self, words: usize) -> bool {
        takes(self.arity, words)
    }

    /// Runs the command's function in a transaction, and updates the [`QueueRole`] if it has written.
    #[inline]
    pub(crate) fn apply(
        &self,
        on_keys: OnKeys,
        keys: &mut Keys<'_, '_>,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Done {
        let room = keys.tx.room();
        let done = on_keys(keys, args, reply);
        if keys.tx.room() != room {
            let hash = || FixedState::default().hash_one(args.get(1));
            keys.queue_role = match keys.queue_role {
                QueueRole::Undecided if self.has(Flag::Consumes) => QueueRole::Consumer { key_hash: hash() },
                role if self.has(Flag::Consumes) || !self.has(Flag::DenyOom) => role,
                role @ QueueRole::Consumer { key_hash } if key_hash != hash() => role,
                _ => QueueRole::Producer,
            };
        }
        done
    }

    #[inline]
    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flag_set.has(flag)
    }

    pub(crate) fn is_exec(&self) -> bool {
        matches!(self.run, Run::Transaction(TransactionCommand::Exec))
    }

    pub(crate) fn reads_keys(&self) -> bool {
        self.has(Flag::ReadOnly) || matches!(self.run, Run::Script)
    }

    pub(crate) fn writes(&self) -> bool {
        self.has(Flag::Write)
    }
}

/// The right that the key of the client must have.
pub(crate) const fn right(flags: FlagSet) -> Right {
    if flags.has(Flag::NoAuth) {
        Right::Anyone
    } else if flags.has(Flag::AdminKey) {
        Right::Admin
    } else if flags.has(Flag::Write) || flags.has(Flag::MayWrite) {
        Right::Writer
    } else if flags.has(Flag::Admin) && !flags.has(Flag::Describes) {
        Right::Admin
    } else {
        Right::Reader
    }
}

/// Whether this number of words fits an arity.
pub(crate) fn takes(arity: i32, words: usize) -> bool {
    if arity < 0 { words >= arity.unsigned_abs() as usize } else { words == arity as usize }
}

pub(crate) const fn is_lookup(flags: FlagSet, keys: KeySpec) -> bool {
    flags.has(Flag::ReadOnly) && matches!(keys, KeySpec::Range(1, 1, 1))
}

/// Rows: name arity keys => uses, group since \[flags\] run => values, summary.
macro_rules! commands {
    ($($name:literal $arity:literal $keys:expr $(=> $($uses:ident)*)?, $group:literal $since:literal [$($flag:ident)*] $run:expr $(=> $values:expr)?, $summary:literal;)*) => {
        &[$($crate::resp::command::row::Command {
            name: $name,
            arity: $arity,
            flags: &[$($crate::resp::command::flag::Flag::$flag),*],
            flag_set: $crate::resp::command::flag::FlagSet::of(&[$($crate::resp::command::flag::Flag::$flag),*]),
            keys: $keys,
            group: $group,
            needs: $crate::resp::command::row::right($crate::resp::command::flag::FlagSet::of(&[$($crate::resp::command::flag::Flag::$flag),*])),
            since: $since,
            summary: $summary,
            run: $run,
            values: [$(Some($values),)? None][0],
            is_lookup: $crate::resp::command::row::is_lookup($crate::resp::command::flag::FlagSet::of(&[$($crate::resp::command::flag::Flag::$flag),*]), $keys),
            uses: &[$($($crate::resp::command::key_spec::KeyUse::$uses),*)?],
            categories: $crate::resp::acl::category::Categories::empty(),
            number: 0,
        }),*]
    };
}
pub(super) use commands;
