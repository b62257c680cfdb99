//! The parameters of this port that are numbers, for `CONFIG` and for configuration files of Redis.

use std::{ops::RangeInclusive, sync::atomic::Ordering::Relaxed};

use crate::resp::{
    shared::Shared,
    wire::{number, request::is},
};

/// The allowed lengths of the slow log and similar logs.
const LOG_LEN: RangeInclusive<i64> = 0..=100_000;

#[derive(Debug)]
pub(crate) struct Number {
    pub names: &'static [&'static str],
    range: RangeInclusive<i64>,
    pub get: fn(&Shared) -> i64,
    pub set: fn(&Shared, i64),
}

/// A parameter that is only an atomic integer.
macro_rules! atomic {
    ($names:expr, $range:expr, $shared:ident => $place:expr) => {
        Number {
            names: &$names,
            range: $range,
            get: |$shared| $place.load(Relaxed) as _,
            set: |$shared, value| $place.store(value as _, Relaxed),
        }
    };
}

pub(crate) static NUMBERS: &[Number] = &[
    atomic!(["acllog-max-len"], LOG_LEN, shared => shared.acl_log.len_max),
    atomic!(["timeout"], 0..=i32::MAX as i64, shared => shared.idle_seconds),
    atomic!(["slowlog-log-slower-than", "commandlog-execution-slower-than"], i64::MIN..=i64::MAX, shared => shared.node.traffic().slow_log.from_micros),
    atomic!(["slowlog-max-len", "commandlog-slow-execution-max-len"], LOG_LEN, shared => shared.node.traffic().slow_log.len_max),
    atomic!(["commandlog-request-larger-than"], -1..=i64::MAX, shared => shared.large_logs[0].from_micros),
    atomic!(["commandlog-large-request-max-len"], LOG_LEN, shared => shared.large_logs[0].len_max),
    atomic!(["commandlog-reply-larger-than"], -1..=i64::MAX, shared => shared.large_logs[1].from_micros),
    atomic!(["commandlog-large-reply-max-len"], LOG_LEN, shared => shared.large_logs[1].len_max),
    Number {
        names: &["latency-monitor-threshold"],
        range: 0..=i64::MAX,
        get: |shared| shared.latency.threshold_millis().cast_signed(),
        set: |shared, millis| shared.latency.set_threshold_millis(millis.cast_unsigned()),
    },
    Number {
        names: &["busy-reply-threshold", "lua-time-limit"],
        range: 0..=i64::MAX,
        get: |shared| shared.script_millis.load(Relaxed).cast_signed(),
        set: |shared, millis| {
            shared.script_millis.store(millis.cast_unsigned(), Relaxed);
            shared.node.monitor().allow_busy_threads(shared.script_time());
        },
    },
];

impl Number {
    pub(crate) fn named(word: &[u8]) -> Option<&'static Number> {
        NUMBERS.iter().find(|number| number.names.iter().any(|name| is(word, name)))
    }

    pub(crate) fn parse(&self, text: &[u8]) -> Result<i64, String> {
        match number::integer(text).ok_or("argument couldn't be parsed into an integer")? {
            value if self.range.contains(&value) => Ok(value),
            _ => Err(format!(
                "argument must be between {} and {} inclusive",
                self.range.start(),
                self.range.end()
            )),
        }
    }
}
