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
fn existing_data_keeps_its_limits_until_proto_max_bulk_len_raises_them_at_format_4() {
    let site = site(&[]);
    let old = start(&site, "--emberkeep-format-version 3 --proto-max-bulk-len 512mb");
    old.says("proto-max-bulk-len has no effect at this startup");
    site.run(&format!("cluster upgrade --to 4 --url {}", old.url())).is(0, &[]);
    drop(old);
    assert_eq!(limits(&start(&site, "")), (4, 16));
    for (size, megabytes) in [("32mb", 32), ("1mb", 32), ("512mb", 64)] {
        assert_eq!(limits(&start(&site, &format!("--proto-max-bulk-len {size}"))), (4, megabytes));
    }
    refused(&site, "--proto-max-bulk-len much").is(2, &["it takes a size"]);
}
