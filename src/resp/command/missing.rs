//! Commands of redis-server that are deliberately not supported, with the explanation that a client gets.

/// The explanations, each with its commands.
pub static MISSING: &[(&str, &[&str])] = &[
    (
        "hashes are not supported yet: use a JSON value under one key, or keys such as user:1:name",
        &[
            "hset",
            "hget",
            "hmset",
            "hmget",
            "hgetall",
            "hdel",
            "hexists",
            "hincrby",
            "hincrbyfloat",
            "hkeys",
            "hvals",
            "hlen",
            "hsetnx",
            "hstrlen",
            "hscan",
            "hrandfield",
            "hexpire",
            "hpexpire",
            "httl",
        ],
    ),
    (
        "lists are not supported: use a server for queues",
        &[
            "lpush",
            "rpush",
            "lpushx",
            "rpushx",
            "lpop",
            "rpop",
            "blpop",
            "brpop",
            "blmove",
            "lmove",
            "rpoplpush",
            "brpoplpush",
            "llen",
            "lrange",
            "lindex",
            "linsert",
            "lset",
            "lrem",
            "ltrim",
            "lpos",
            "lmpop",
            "blmpop",
        ],
    ),
    (
        "sets are not supported: use one key for each member, with a common prefix",
        &[
            "sadd",
            "srem",
            "smembers",
            "sismember",
            "smismember",
            "scard",
            "spop",
            "srandmember",
            "sscan",
            "sinter",
            "sinterstore",
            "sintercard",
            "sunion",
            "sunionstore",
            "sdiff",
            "sdiffstore",
            "smove",
        ],
    ),
    (
        "sorted sets are not supported",
        &[
            "zadd",
            "zrem",
            "zscore",
            "zmscore",
            "zrange",
            "zrevrange",
            "zrangebyscore",
            "zrevrangebyscore",
            "zrangebylex",
            "zrangestore",
            "zcard",
            "zcount",
            "zlexcount",
            "zincrby",
            "zrank",
            "zrevrank",
            "zpopmin",
            "zpopmax",
            "bzpopmin",
            "bzpopmax",
            "zscan",
            "zunion",
            "zunionstore",
            "zinter",
            "zinterstore",
            "zdiff",
            "zdiffstore",
            "zremrangebyscore",
            "zremrangebyrank",
            "zremrangebylex",
            "zrandmember",
            "zmpop",
            "bzmpop",
        ],
    ),
    (
        "streams are not supported: use a server for event streams",
        &[
            "xadd",
            "xread",
            "xrange",
            "xrevrange",
            "xlen",
            "xdel",
            "xtrim",
            "xgroup",
            "xreadgroup",
            "xack",
            "xclaim",
            "xautoclaim",
            "xpending",
            "xinfo",
            "xsetid",
        ],
    ),
    (
        "bit fields, operations on bits, geospatial data and HyperLogLog are not supported",
        &[
            "bitop",
            "bitpos",
            "bitfield",
            "bitfield_ro",
            "geoadd",
            "geopos",
            "geodist",
            "geosearch",
            "geosearchstore",
            "georadius",
            "geohash",
            "pfadd",
            "pfcount",
            "pfmerge",
        ],
    ),
    (
        "your own scripts and functions are not supported: use transactions with WATCH, SET with NX, XX or IFEQ, or DELIFEQ",
        &["function", "fcall", "fcall_ro", "eval_ro", "evalsha_ro"],
    ),
    (
        "it has no counterpart in this server, where all values are strings and there are no modules",
        &["sort", "sort_ro", "migrate", "module", "failover", "debug", "shutdown"],
    ),
    (
        "this server does not replicate as Redis does: `emberkeep export FILE.rdb` writes a dump file",
        &["psync", "sync", "replconf"],
    ),
];

/// The name and the explanation, if the command is in the list.
pub fn why_not(name: &[u8]) -> Option<(&'static str, &'static str)> {
    let lower = name.to_ascii_lowercase();
    let of = |names: &[&'static str]| names.iter().find(|known| known.as_bytes() == lower).copied();
    MISSING.iter().find_map(|(what, names)| Some((of(names)?, *what)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::command::table::find;

    #[test]
    fn what_is_missing_on_purpose_has_a_reason_and_is_missing() {
        for (reason, names) in MISSING {
            for name in *names {
                assert!(find(name.as_bytes()).is_none(), "{name}");
                assert_eq!(why_not(name.to_uppercase().as_bytes()), Some((*name, *reason)), "{name}");
            }
        }
        assert_eq!(why_not(b"nonsense"), None);
    }
}
