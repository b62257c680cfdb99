//! The flags of a command. Those with a comment have an effect here.

/// A flag of redis-server, or from `Consumes` on one of our own. `movablekeys` is absent, because it follows from the positions of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flag {
    /// The command may change data, so a replica refuses it.
    Write,
    /// The command reads keys, and changes none.
    ReadOnly,
    /// The command is hidden from `MONITOR`, and usually needs an `admin` key.
    Admin,
    /// The command needs no API key.
    NoAuth,
    /// The command may wait for elements.
    Blocking,
    /// The command is quick: a pipeline times it together with its neighbours, and `LATENCY` reports it as `fast-command`.
    Fast,
    /// The command never enters the slow log.
    SkipSlowlog,
    /// The command adds data.
    DenyOom,
    NoScript,
    Loading,
    Stale,
    AllowBusy,
    /// The command is about channels, which every member of a set serves.
    PubSub,
    SkipMonitor,
    /// A request without keys is valid.
    NoMandatoryKeys,
    /// The command takes work from a queue, so its transaction may use the reserve of a full store.
    Consumes,
    /// The command needs a `write` key, although it is not a write itself.
    MayWrite,
    /// The command needs an `admin` key, although it is a write.
    AdminKey,
    /// The command only describes the server, so a `read` key is enough in spite of `Admin`.
    Describes,
    /// The command has no keys, and neither shows nor changes entries.
    NoData,
    /// The command covers all entries of the selected database.
    WholeDatabase,
    /// The command can write keys that it does not name, so only an unlimited user may run it.
    AnyKey,
    /// The command begins a subscription.
    Subscribes,
    /// The arguments are patterns of channels.
    ChannelPatterns,
    /// The first argument is a channel, to which the command sends a message.
    Publishes,
    /// A connection that has subscribed may send the command in RESP2.
    WhileSubscribed,
    /// The command covers every database, so a user who is limited to some cannot run it.
    AllDatabases,
    /// The command returns data or sends it elsewhere, although it is not `ReadOnly`.
    ServesData,
    /// The command runs at once even after `MULTI`.
    NeverQueued,
    /// The command runs during `CLIENT PAUSE`, because a new connection sends it before `CLIENT UNPAUSE`.
    PassesPause,
    /// The command waits during `CLIENT PAUSE … WRITE`, although it needs no `write` key.
    PausedAsWrite,
    /// The port of `--sentinel-port` has the command.
    Sentinel,
    /// Clients send the command to find the primary, so `--sentinel-no-auth` allows it without a password.
    Discovery,
}

impl Flag {
    /// The name in the reply of `COMMAND`, which leaves out our own flags.
    pub(crate) fn name(self) -> Option<&'static str> {
        Some(match self {
            Flag::Write => "write",
            Flag::ReadOnly => "readonly",
            Flag::Admin => "admin",
            Flag::NoAuth => "no_auth",
            Flag::Blocking => "blocking",
            Flag::Fast => "fast",
            Flag::SkipSlowlog => "skip_slowlog",
            Flag::DenyOom => "denyoom",
            Flag::NoScript => "noscript",
            Flag::Loading => "loading",
            Flag::Stale => "stale",
            Flag::AllowBusy => "allow_busy",
            Flag::PubSub => "pubsub",
            Flag::SkipMonitor => "skip_monitor",
            Flag::NoMandatoryKeys => "no_mandatory_keys",
            Flag::Consumes
            | Flag::MayWrite
            | Flag::AdminKey
            | Flag::Describes
            | Flag::NoData
            | Flag::WholeDatabase
            | Flag::AnyKey
            | Flag::Subscribes
            | Flag::ChannelPatterns
            | Flag::Publishes
            | Flag::WhileSubscribed
            | Flag::AllDatabases
            | Flag::ServesData
            | Flag::NeverQueued
            | Flag::PassesPause
            | Flag::PausedAsWrite
            | Flag::Sentinel
            | Flag::Discovery => return None,
        })
    }
}

/// The flags of a command as bits, so that a request tests one with a single instruction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlagSet(u64);

impl FlagSet {
    pub(crate) const fn of(flags: &[Flag]) -> FlagSet {
        match flags {
            [] => FlagSet(0),
            [first, rest @ ..] => FlagSet(FlagSet::of(rest).0 | (1 << *first as u32)),
        }
    }

    #[inline]
    pub(crate) const fn has(self, flag: Flag) -> bool {
        self.0 & (1 << flag as u32) != 0
    }
}
