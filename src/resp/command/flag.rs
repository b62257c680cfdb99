//! The flags of a command. `COMMAND` reports all of them; those with a comment also have an effect here.

/// A flag of redis-server. `movablekeys` is not among them, because it follows from the positions of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flag {
    /// It may change data, so a replica refuses it.
    Write,
    /// It reads keys, and changes none.
    ReadOnly,
    /// It is hidden from `MONITOR`, and usually needs an `admin` key.
    Admin,
    /// It needs no API key.
    NoAuth,
    /// It may wait for elements.
    Blocking,
    /// It is short: a pipeline times it together with its neighbours, and `LATENCY` reports it as `fast-command`.
    Fast,
    /// It never enters the slow log.
    SkipSlowlog,
    DenyOom,
    NoScript,
    Loading,
    Stale,
    AllowBusy,
    PubSub,
    SkipMonitor,
    NoMandatoryKeys,
}

impl Flag {
    /// The name in the reply of `COMMAND`.
    pub fn name(self) -> &'static str {
        match self {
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
        }
    }

    /// `contains` for constant expressions.
    pub const fn is_in(self, flags: &[Flag]) -> bool {
        let mut n = 0;
        while n < flags.len() && flags[n] as u8 != self as u8 {
            n += 1;
        }
        n < flags.len()
    }
}
