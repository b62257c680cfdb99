//! What the real binary reports about its memory, compared with what it has.

mod limits;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod mappings;
mod starts;

use crate::support::{Node, budget, size::sized, wire::Client};

/// So much that everything that does not grow with the data (threads, buffers, the runtime) is a small part.
const DATA_BYTES: usize = 200 << 20;

/// The lines of the report add up by construction. The unaccounted one would be large if a part of the entries was not charged,
/// or charged twice.
#[test]
fn of_a_filled_cache_less_than_a_twentieth_is_unaccounted_for() {
    budget::reserve(3);
    // The value is one repeated byte.
    let server = Node::start(&["--fsync", "never", "--max-memory", "1GiB", "--compress", "none"]);
    let mut client = server.client();
    let value = vec![0x5a; sized(64 << 10, 8 << 10)];
    for i in 0..DATA_BYTES / value.len() {
        let reply = client.ask("PUT", &format!("/v1/keys/key-{i}"), &[], &value).unwrap();
        assert_eq!(reply.status, 201);
    }
    let stats = server.json("/v1/stats");
    let memory = &stats["memory"];
    let resident = memory["resident_bytes"].as_i64().unwrap();
    let lines = memory["lines"].as_object().unwrap();
    assert_eq!(lines.values().map(|line| line.as_i64().unwrap()).sum::<i64>(), resident);
    let unaccounted = lines["unaccounted_bytes"].as_i64().unwrap();
    assert!(unaccounted.abs() * 20 <= resident, "{memory:#}");
    assert!(lines["entries_bytes"].as_u64().unwrap() > DATA_BYTES as u64, "{memory:#}");
    assert_eq!(stats["entries"]["items"].as_u64(), Some((DATA_BYTES / value.len()) as u64));
}

#[test]
fn the_start_up_block_tells_where_the_limit_comes_from_and_warns_of_one_out_of_reach() {
    let mut server = Node::start(&["--max-memory", "10%"]);
    let said = server.output();
    assert!(said.contains(", 10 % of ") && !said.contains("would be killed"), "{said}");
    server.set_flags(&["--max-memory", "1000TiB"]).restart();
    assert!(server.output().contains("more than this process may use"));
}

/// Regression: they took up to 512 MiB before the first client was disconnected.
#[test]
fn decompressed_replies_that_are_not_read_stay_near_max_unread() {
    budget::reserve(2);
    let server = Node::start(&["--memory-only", "--max-unread", "32MiB"]);
    server.put("k", &vec![b'x'; 16 << 20]);
    let before = server.process().memory("VmHWM").unwrap();
    let _clients = [(); 24].map(|()| {
        let mut client = Client::connect(server.http);
        client.send("GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n");
        client
    });
    server.says("exceed --max-unread");
    let grown = server.process().memory("VmHWM").unwrap().saturating_sub(before);
    assert!(grown < 100 << 20, "{grown}");
}
