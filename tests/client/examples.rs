//! The examples of the client, as programs.

use std::{path::PathBuf, time::Instant};

use crate::support::{
    Node, Run,
    process::{binary, isolated},
};

fn example(name: &str) -> PathBuf {
    let path = binary().with_file_name("examples").join(name);
    assert!(path.exists(), "{} is missing: `cargo test --workspace` builds it", path.display());
    path
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a TTL counts down in real time")]
fn each_example_works_against_a_server() {
    let server = Node::start(&[]);
    for (name, says) in [
        ("first_steps", "2 of 3 keys are there"),
        ("session_store", "3 lines, TTL s left\nlogged out: true"),
        ("lock", "worker 2 gets None\nthe next token is higher: true\nworker 2 still has it: true"),
        ("read_through", "asking the database for lamp\nfirst:  14 EUR\nsecond: 14 EUR\nasking the database"),
        (
            "encrypted",
            "with the key: has a cold\nwithout the new one: the value is encrypted with a key that",
        ),
    ] {
        // Twice: the first run leaves keys behind.
        for _ in 0..2 {
            let begun = Instant::now();
            let run = Run::of(isolated(&example(name)).env("EMBERKEEP_URL", server.url()));
            let mut ttls = 1799 - begun.elapsed().as_secs()..=1799;
            let is_right = ttls.any(|ttl| run.out.contains(&says.replace("TTL", &ttl.to_string())));
            assert!(run.code == Some(0) && is_right, "{name}: {run:?}");
        }
    }
}
