//! The limits of keys and values that a startup asks the data to store.

use crate::{
    node::{
        Node,
        size_limits::{KEY_SIZE, VALUE_SIZE},
        upgrade::FORMAT_OPERATIONS,
    },
    settings::Config,
};

/// Returns the longest key and the longest value: those of the flags, or else those of a start as `redis-server`.
pub(super) fn wanted(node: &Node, config: &Config, is_new: bool) -> (Option<u64>, Option<u64>) {
    let (key, value) = of_redis_server(node, config, is_new);
    (config.max_key_size.or(key), config.max_value_size.or(value))
}

/// Programs expect the far higher limits of Redis, so new data gets the maxima. Unlike a flag, `proto-max-bulk-len` does not stop
/// the startup on older data, because earlier releases have accepted it.
fn of_redis_server(node: &Node, config: &Config, is_new: bool) -> (Option<u64>, Option<u64>) {
    let Some(mode) = &config.redis_server else { return (None, None) };
    if let Err(error) = node.config().require_format(FORMAT_OPERATIONS, "longer values") {
        if mode.bulk_len > Some(VALUE_SIZE.default) {
            tracing::warn!("proto-max-bulk-len has no effect at this startup: {error}");
        }
        return (None, None);
    }
    (is_new.then_some(KEY_SIZE.max), mode.bulk_len.or(is_new.then_some(VALUE_SIZE.max)))
}
