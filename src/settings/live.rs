//! The settings that can change while the server runs: one row each, for SIGHUP, `CONFIG SET` and `PATCH /v1/config`.
//!
//! A row has these parts:
//!
//! 1. The name of the flag, and the [`Scope`] with the function that applies a value.
//! 2. `file` takes the value out of a [`Config`], together with all that was derived from it. What no row takes needs a restart.
//! 3. `redis` and `http` name a parameter or a field, and parse and check its value. `None` means that nothing changes.
//!
//! Not here: the parameters that concern only the Redis port (`resp::command::admin`), and the rules for stored values
//! (`node::set_settings`, `node::key_rules`).

mod change;
mod row;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, mem::take, sync::LazyLock, time::Duration};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tracing::level_filters::LevelFilter;

pub(crate) use self::change::{Change, http_example, needs_restart, reload};
use self::row::{AnyRow, Row, Scope};
use super::redis::{are_letters, level_of, parse_save_rule, save_rule};
use crate::{
    error::{Error, Result},
    name,
    node::{
        Fsync, Node, Policy, Settings,
        key_rules::parse_prefixes,
        set_settings::NO_LIMIT,
        size_limits::{KEY_SIZE, SizeLimit, VALUE_SIZE},
    },
    settings::{
        memory::MemoryLimit,
        units::{parse_bytes, parse_redis_bytes, parse_span},
    },
};

/// The row that may refuse its value comes first, so that a refusal finds nothing changed.
static ROWS: LazyLock<Vec<Box<dyn AnyRow>>> = LazyLock::new(|| {
    vec![
        Row::<u64>::new(
            "max-resident",
            Scope::Node(|node, max| node.engine().set_max_resident(max).map_err(Error::from_engine)),
        )
        .may_refuse()
        .file(|node, c| {
            let max = c.tier.as_mut().map(|tier| take(&mut tier.max_resident));
            max.filter(|_| node.engine().tier().is_some())
        })
        .redis("max-resident", |_, text| any_bytes(text).map(Some))
        .boxed(),
        Row::<String>::new("eviction", Scope::Set(|values, name| values.eviction = Some(name)))
            .file(|_, c| {
                take(&mut c.engine.eviction);
                c.limits.eviction.take()
            })
            .redis("maxmemory-policy", |_, text| policy(text))
            .http("eviction", json!("lru"), |_, value| policy(&typed::<String>(value)?))
            .boxed(),
        Row::<u64>::new("max-memory", Scope::Set(|values, max| values.max_bytes = Some(max)))
            .file(|_, c| {
                (c.engine.max_bytes, c.memory_percent, c.has_derived_limit) = (None, None, false);
                c.limits.max_bytes.take()
            })
            .redis("maxmemory", |node, text| {
                max_memory(
                    node,
                    Some(parse_redis_bytes(text).ok_or_else(no_memory_value)?).filter(|max| *max != 0),
                )
            })
            .http("max_memory", json!("2GiB"), |node, value| {
                max_memory(node, MemoryLimit::parse(&typed::<String>(value)?)?.bytes()?)
            })
            .boxed(),
        Row::<u64>::new("max-items", Scope::Set(|values, max| values.max_items = Some(max)))
            .file(|_, c| {
                c.engine.max_items = None;
                c.limits.max_items.take()
            })
            .boxed(),
        Row::<String>::new(
            "notify-keyspace-events",
            Scope::Set(|values, letters| values.notifications = Some(letters)),
        )
        .redis("notify-keyspace-events", |_, text| match are_letters(text) {
            true => Ok(Some(text.to_owned())),
            false => Err(Error::invalid("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")),
        })
        .boxed(),
        Row::<Duration>::new(
            "fsync-interval",
            Scope::Node(|node, span| node.engine().set_fsync_interval(span).map_err(Error::from_engine)),
        )
        // The mode of the running engine counts, because a new mode needs a restart.
        .file(|node, c| node.fsync_interval().and(Some(take(&mut c.engine.fsync_interval))))
        .redis("fsync-interval", fsync_interval)
        .http("fsync_interval", json!("50ms"), |node, value| fsync_interval(node, &typed::<String>(value)?))
        .boxed(),
        // Zero means no timed snapshots.
        Row::<Duration>::new(
            "checkpoint-interval",
            Scope::Node(|node, span| {
                node.engine().set_checkpoint_interval(Some(span).filter(|span| !span.is_zero()));
                Ok(())
            }),
        )
        .file(|_, c| Some(c.checkpoint_interval.take().unwrap_or_default()))
        .redis("save", |node, text| match text == save_rule(node) {
            true => Ok(None),
            false if node.storage().is_memory_only() => {
                Err(Error::invalid("this server keeps nothing on a disk, restart it without --memory-only"))
            }
            false => parse_save_rule(text).map(Some).map_err(Error::invalid),
        })
        .boxed(),
        // Zero means no limit.
        Row::<u32>::new(
            "rate-limit",
            Scope::Node(|node, rate| {
                node.access().set_rate_limit(Some(rate).filter(|rate| *rate > 0));
                Ok(())
            }),
        )
        .file(|_, c| Some(c.access.rate_limit.take().unwrap_or(0)))
        .redis("rate-limit", |_, text| {
            let wrong = |_| Error::invalid("argument must be requests per second; 0 is no limit");
            text.parse().map(Some).map_err(wrong)
        })
        .http("rate_limit", json!(1000), |_, value| typed(value).map(Some))
        .boxed(),
        Row::<String>::new("log-level", Scope::Node(|node, level| node.live().set_log_level(&level)))
            .file(|_, c| Some(c.log.level.take().unwrap_or_else(default_log_level)))
            .redis("log-level", |_, text| log_level(text))
            .redis("loglevel", |_, text| {
                let what =
                    "argument(s) must be one of the following: debug, verbose, notice, warning, nothing";
                log_level(level_of(text).ok_or_else(|| Error::invalid(what))?)
            })
            .http("log_level", json!("debug"), |_, value| log_level(&typed::<String>(value)?))
            .boxed(),
        Row::<BTreeSet<String>>::new(
            "never-evict",
            Scope::Cluster(|rules, all| rules.never_evict = Some(all)),
        )
        .file(|_, c| c.never_evict.take().map(BTreeSet::from_iter))
        .redis("never-evict", |_, text| parse_prefixes(text).map(Some))
        .http("never_evict", json!(["session:"]), |_, value| typed(value).map(Some))
        .boxed(),
        Row::<u64>::new("max-key-size", Scope::Cluster(|rules, max| rules.max_key_bytes = Some(max)))
            .file(|_, c| c.max_key_size.take())
            .redis("max-key-size", |node, text| key_size(node, any_bytes(text)?))
            .http("max_key_size", json!("16KiB"), |node, value| {
                key_size(node, parse_bytes(&typed::<String>(value)?)?)
            })
            .boxed(),
        // One `CONFIG SET` may use both names.
        Row::<u64>::new(
            "max-value-size",
            Scope::Cluster(|rules, max| rules.max_value_bytes = rules.max_value_bytes.max(Some(max))),
        )
        .file(|_, c| c.max_value_size.take())
        .redis("max-value-size", |node, text| value_size(node, any_bytes(text)?))
        .redis("proto-max-bulk-len", |node, text| value_size(node, any_bytes(text)?))
        .http("max_value_size", json!("64MiB"), |node, value| {
            value_size(node, parse_bytes(&typed::<String>(value)?)?)
        })
        .boxed(),
    ]
});

fn typed<T: DeserializeOwned>(value: &Value) -> Result<T> {
    T::deserialize(value).map_err(|error| Error::invalid(error.to_string()))
}

fn no_memory_value() -> Error {
    Error::invalid("argument must be a memory value")
}

/// Parses a size in the units of Redis, or else in those of the flags.
fn any_bytes(text: &str) -> Result<u64> {
    parse_redis_bytes(text).or_else(|| parse_bytes(text).ok()).ok_or_else(no_memory_value)
}

fn policy(text: &str) -> Result<Option<String>> {
    Policy::parse(text).map(|policy| Some(policy.name().to_owned()))
}

/// A `max` of `None` lifts the limit.
fn max_memory(node: &Node, max: Option<u64>) -> Result<Option<u64>> {
    let Some(max) = max else { return Ok(node.storage().stats().max_bytes.map(|_| NO_LIMIT)) };
    Settings { max_bytes: Some(max), ..node.storage().settings().clone() }
        .validate()
        .map_err(Error::from_engine)?;
    Ok(Some(max))
}

fn fsync_interval(node: &Node, text: &str) -> Result<Option<Duration>> {
    let settings = Settings { fsync_interval: parse_span(text)?, ..node.storage().settings().clone() };
    if settings.fsync != Fsync::Interval {
        let what = "there is an interval between syncs only in the mode interval";
        return Err(Error::invalid(format!("{what}, fsync={}", settings.fsync.as_str())));
    }
    settings.validate().map_err(Error::from_engine)?;
    Ok(Some(settings.fsync_interval))
}

fn log_level(text: &str) -> Result<Option<String>> {
    let wrong =
        |_| Error::invalid(format!("a log level is off, error, warn, info, debug or trace, got={text:?}"));
    text.parse::<LevelFilter>().map(|_| Some(text.to_owned())).map_err(wrong)
}

/// The level that a startup without `--log-level` would have.
fn default_log_level() -> String {
    let level = emberkeep_client::internal::input::variable(name::ENV_LOG);
    level.and_then(|level| log_level(level.to_str()?).ok()?).unwrap_or_else(|| "info".to_owned())
}

fn key_size(node: &Node, bytes: u64) -> Result<Option<u64>> {
    raised(&KEY_SIZE, node.engine().max_key_bytes(), bytes)
}

fn value_size(node: &Node, bytes: u64) -> Result<Option<u64>> {
    raised(&VALUE_SIZE, node.engine().max_value_bytes(), bytes)
}

fn raised(limit: &SizeLimit, in_force: usize, bytes: u64) -> Result<Option<u64>> {
    limit.check_change(in_force, bytes).map(|bytes| (bytes > in_force as u64).then_some(bytes))
}
