//! The limits of keys and values in a start as `redis-server`.

use super::{refused, site, start, write_dump};
use crate::support::{Node, size::sized};

/// The longest key in KiB, and the longest value in MiB.
fn limits(node: &Node) -> (u64, u64) {
    let config = node.json("/v1/config");
    (config["max_key_bytes"].as_u64().unwrap() >> 10, config["max_value_bytes"].as_u64().unwrap() >> 20)
}

#[test]
fn new_data_gets_both_maxima_before_a_dump_is_loaded_or_replaced() {
    let (site, key, len) = (site(&[]), "k".repeat(16 << 10), sized(17 << 20, 64 << 20));
    for len in [len - 1, len] {
        write_dump(&site, [(&key, "v".repeat(len), None)]);
        let node = start(&site, "");
        assert_eq!((limits(&node), node.say(&format!("STRLEN {key}"))), ((16, 64), format!(":{len}")));
    }
}

#[test]
fn existing_data_keeps_its_limits_until_proto_max_bulk_len_raises_them() {
    let site = site(&[]);
    // Only a start as `redis-server` gives new data the maxima.
    site.start("emberkeep", &[]).stop();
    assert_eq!(limits(&start(&site, "")), (4, 16));
    for (size, megabytes) in [("32mb", 32), ("1mb", 32), ("512mb", 64)] {
        assert_eq!(limits(&start(&site, &format!("--proto-max-bulk-len {size}"))), (4, megabytes));
    }
    refused(&site, "--proto-max-bulk-len much").is(2, &["it takes a size"]);
}
