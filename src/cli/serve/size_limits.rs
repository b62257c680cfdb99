//! The limits of keys and values that a startup asks the data to store.

use crate::{
    node::size_limits::{KEY_SIZE, VALUE_SIZE},
    settings::Config,
};

/// Returns the longest key and the longest value: those of the flags, or else those of a start as `redis-server`.
pub(super) fn wanted(config: &Config, is_new: bool) -> (Option<u64>, Option<u64>) {
    let (key, value) = of_redis_server(config, is_new);
    (config.max_key_size.or(key), config.max_value_size.or(value))
}

/// Programs expect the far higher limits of Redis, so new data gets the maxima.
fn of_redis_server(config: &Config, is_new: bool) -> (Option<u64>, Option<u64>) {
    let Some(mode) = &config.redis_server else { return (None, None) };
    (is_new.then_some(KEY_SIZE.max), mode.bulk_len.or(is_new.then_some(VALUE_SIZE.max)))
}
