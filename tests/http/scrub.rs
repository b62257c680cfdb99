//! Damage on the disk is repaired by the running server, which reports it.

#![expect(clippy::disallowed_methods, reason = "this test damages a real file from outside")]

use std::{fs, sync::Arc, time::Duration};

use emberkeep_storage::{Components, internal::sim::clock::SimClock};

use super::fixture::Server;
use crate::support::{damage::flip, wait::wait_for};

#[test]
fn a_damaged_snapshot_is_repaired_while_the_server_runs_and_health_warns() {
    let clock = SimClock::new();
    let given = clock.clone();
    let components = move || Components { clock: Arc::new(given), ..Components::os().unwrap() };
    let server = Server::on(tempfile::tempdir().unwrap(), components, |_| ());
    for n in 0..100 {
        server.put(&format!("/v1/keys/{n}"), format!("value-{n}").as_bytes()).is(201);
    }
    server.post("/v1/snapshots?wait=true", "");
    let snapshot = fs::read_dir(server.dir.path().join("data/snap")).unwrap().next().unwrap().unwrap().path();
    let file = snapshot.join("000.snap");
    flip(&file, file.metadata().unwrap().len() / 2);
    assert_eq!(server.get("/health").json()["status"], "ok");

    let scrub = || server.get("/v1/stats").json()["scrub"].clone();
    // The first round begins after an hour.
    clock.advance(Duration::from_secs(3600));
    wait_for("the repair", || {
        clock.advance(Duration::from_secs(60));
        let found = scrub();
        if found["repaired"] == 1 { Ok(()) } else { Err(found) }
    });
    assert!(!snapshot.exists(), "another snapshot has replaced it");
    assert!(scrub()["last_damage"].as_str().unwrap().contains("000.snap"), "{}", scrub());
    let health = server.get("/health").is(200).json();
    assert_eq!(health["status"], "warn", "{health}");
    assert!(health["checks"]["scrub"]["output"].as_str().unwrap().contains("repaired"), "{health}");

    let server = Server::over(server.stop(), |_| ());
    for n in 0..100 {
        assert_eq!(server.get(&format!("/v1/keys/{n}")).body, format!("value-{n}").as_bytes());
    }
}
