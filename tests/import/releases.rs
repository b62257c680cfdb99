//! The records of Redis 8.10 and 8.12 and of Valkey 9.2, and the listpacks that most releases read.

use std::fs;

use super::{
    Place,
    fake::{Item, bytes},
};
use crate::support::{Node, Run, wire::ValueExt};

/// Listpacks: the template 5 with the values `ada` and 36, and the names `age` and `name`.
const VALUES: &[u8] = b"\x10\x10\0\0\0\x03\0\x05\x01\x24\x01\x83ada\x04\xff";
const NAMES: &[u8] = b"\x12\x12\0\0\0\x02\0\x83age\x04\x84name\x05\xff";
const TEMPLATE: &[u8] = b"\xf2\x05\x02\x03age\x04name";
const EARLIEST: &[u8] = &4_102_444_800_000u64.to_le_bytes();

/// Imports a file with these items, and without a checksum.
fn import(node: &Node, header: &str, items: &[&[u8]], flags: &str) -> Run {
    fs::write(node.site.path("new.rdb"), [header.as_bytes(), &items.concat(), b"\xff", &[0; 8]].concat())
        .unwrap();
    node.run(format!("import new.rdb {flags}").trim_end())
}

#[track_caller]
fn assert_is_ada(node: &Node, key: &str) {
    assert_eq!(node.say(&format!("HMGET {key} age name")), r#"["36", "ada"]"#);
    assert_eq!(node.say(&format!("HLEN {key}")), ":2");
}

#[test]
fn compact_hashes_of_a_file_are_ordinary_hashes() {
    let node = Node::start(&["--memory-only"]);
    let items = [TEMPLATE, b"\x1e\x06packed", VALUES, b"\x20\x05plain\x05\xc0\x24\x03ada"];
    import(&node, "REDIS0015", &items, "").is(0, &["copied         2 keys"]);
    ["packed", "plain"].into_iter().for_each(|key| assert_is_ada(&node, key));
    for (items, words) in [
        (&[&b"\x1e\x01k"[..], VALUES][..], "unknown template, id=5"),
        (&[b"\xf2\x05\x01\x01a\x1e\x01k", VALUES], "numbers of fields"),
        (&[b"\xf2\x05\x03\x01a\x01b\x01c\x1e\x01k", VALUES], "numbers of fields"),
        (&[TEMPLATE, TEMPLATE], "the same id"),
        (&[b"\xf2\x05\0"], "has no fields"),
    ] {
        import(&node, "REDIS0015", items, "").is(6, &[words]);
    }
}

#[test]
fn restore_takes_the_payloads_of_redis_8_12() {
    let node = Node::start(&["--memory-only"]);
    let (plain_names, plain_values) = (&b"\x01\x02\x03age\x04name"[..], &b"\x0236\x03ada"[..]);
    for value in [
        [b"\x1d\0", NAMES, VALUES],
        [b"\x1d", plain_names, VALUES],
        [b"\x1f\0", NAMES, plain_values],
        [b"\x1f", plain_names, plain_values],
    ] {
        let payload = [&value.concat()[..], &[17, 0], &[0; 8]].concat();
        let reply = node.connect().run(&[&b"RESTORE"[..], b"k", b"0", &payload, b"REPLACE"]);
        assert_eq!(reply.to_string(), "+OK");
        assert_is_ada(&node, "k");
    }
}

#[test]
fn a_feature_that_is_lost_is_named_with_its_key() {
    let node = Node::start(&["--memory-only"]);
    let timed = "set with TTLs of members";
    for (header, items, allowed, words) in [
        ("REDIS0017", &[&b"\x21\x01k\x09\x03abc"[..]][..], "types", "bitmap"),
        ("REDIS0017", &[b"\x22\x01k", EARLIEST, b"\x0c\x0c\0\0\0\x02\0\x81a\x02\0\x01\xff"], "types", timed),
        ("REDIS0017", &[b"\x23\x01k", EARLIEST, b"\x02\x01\x01a\0\x01b"], "types", timed),
        ("VALKEY081", &[b"\x17\x01k\x01\x02/a\x01\x01f\x01v"], "types", "pathhash"),
        ("REDIS0017", &[b"\xf1\0\x01k\x01v"], "protections", "BLESS"),
    ] {
        let items = [items, &[&b"\0\x04next\x01v"[..]]].concat();
        import(&node, header, &items, "")
            .is(1, &[words, &format!(": db0 \"k\"; to accept that, add --allow {allowed}")]);
        import(&node, header, &items, &format!("--allow {allowed}")).is(0, &[]);
        assert_eq!(node.connect().say("DEL k next").int(), 1 + i64::from(allowed == "protections"));
    }
    import(&node, "REDIS0099", &[b"\x63\x05later"], "").is(5, &["key=\"later\" type=99"]);
    import(&node, "VCS\x01\x01\0\x01", &[], "").is(5, &["rdbcompression"]);
}

#[test]
fn a_copy_from_a_server_drops_no_ttl_of_a_member_and_no_protection_silently() {
    let (place, node) = (Place::new(), Node::start(&["--memory-only"]));
    place.source.put(
        0,
        "online",
        Item { kind: "set", expires: Some(4_102_444_800_000), ..Item::text("ada") },
    );
    place.source.put(0, "lasting", Item { kind: "set", ..Item::text("ada") });
    place.source.put(0, "lock", Item::text("v"));
    place.source.lock().protected = Some(b"lock".into());
    place.import_into(&node).is(
        1,
        &[
            "copied         2 keys",
            "\"online\" (set with TTLs of members)",
            "db0 \"lock\"; to accept that, add --allow protections",
        ],
    );
    assert_eq!(node.connect().say("EXISTS online").int(), 0);
}

/// Most releases abort on a shorter length.
#[test]
fn a_length_that_just_fills_its_bytes_gets_one_more() {
    let node = Node::start(&["--memory-only"]);
    for (len, end) in [
        (16_377, &b"v\x7f\xfe"[..]),
        (16_378, b"v\0\xff\xff"),
        (16_379, b"v\x01\x80\x80"),
        (2_097_146, b"v\0\xff\xff\xff"),
    ] {
        let mut client = node.connect();
        client.run(&["XADD", "s", "1-1", "f", &"v".repeat(len)]);
        node.run("export all.rdb").is(0, &[]);
        for dump in [bytes(client.say("DUMP s")), fs::read(node.site.path("all.rdb")).unwrap()] {
            assert!(dump.windows(end.len()).any(|bytes| bytes == end), "{len}");
        }
        client.say("DEL s");
    }
}
