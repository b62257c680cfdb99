//! Settings from the environment and a file, changed while the server runs; and pages of other origins.

use std::{fs, process::Command, thread, time::Duration};

use serde_json::Value;

use super::{Server, run, said};
use crate::support::wait::Deadline;

#[test]
#[expect(clippy::disallowed_methods, reason = "a file of the operator")]
fn settings_come_from_everywhere_and_change_with_a_signal_all_or_none() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("emberkeep.toml");
    fs::write(&file, "max-memory = \"64MiB\"\neviction = \"lru\"\nfsync = \"never\"\n").unwrap();
    let path = file.to_str().unwrap();
    let environment = [("EMBERKEEP_CONFIG", path), ("EMBERKEEP_FSYNC", "interval")];
    let server = Server::start(&dir.path().join("data"), &["--eviction", "lfu"], &environment);
    let config =
        || -> Value { serde_json::from_slice(&server.request("GET", "/v1/config", None, b"").body).unwrap() };
    let before = config();
    assert_eq!(
        (&before["eviction"], &before["fsync"], &before["max_bytes"]),
        (&"lfu".into(), &"interval".into(), &(64 << 20).into())
    );

    let reload = |text: &str, expected: &str| {
        fs::write(&file, text).unwrap();
        let known = server.process.output().matches(expected).count();
        let id = server.process.id().to_string();
        assert!(Command::new("kill").args(["-HUP", &id]).status().unwrap().success());
        let deadline = Deadline::start();
        while server.process.output().matches(expected).count() == known {
            deadline.check();
            thread::sleep(Duration::from_millis(10));
        }
    };
    reload(
        "max-memory = \"32MiB\"\nrate-limit = 100000\nfsync-interval = \"20ms\"\n",
        "the settings were read again",
    );
    let now = config();
    assert_eq!((&now["max_bytes"], &now["rate_limit"]), (&(32 << 20).into(), &100_000.into()));
    assert_eq!(now["fsync_interval_ms"], 20);
    reload("max-memory = \"16MiB\"\nrate-limit = \"lots\"\n", "no setting was changed");
    assert_eq!(config()["max_bytes"], 32 << 20);

    let patch = |body: &str| server.request("PATCH", "/v1/config", None, body.as_bytes()).status;
    assert_eq!(patch(r#"{"max_memory":"8MiB","log_level":"loud"}"#), 400);
    assert_eq!(config()["max_bytes"], 32 << 20);
    assert_eq!(patch(r#"{"max_memory":"8MiB","log_level":"debug"}"#), 200);
    assert_eq!(config()["max_bytes"], 8 << 20);
    let mut redis = server.redis();
    assert_eq!(
        super::ask(&mut redis, "CONFIG SET maxmemory 4mb maxmemory-policy nonsense").get(..3),
        Some("ERR")
    );
    assert_eq!(super::ask(&mut redis, "CONFIG SET maxmemory 4mb maxmemory-policy allkeys-lru"), "+OK");
    assert_eq!((&config()["max_bytes"], &config()["eviction"]), (&(4 << 20).into(), &"lru".into()));
    let before_it = super::ask(&mut redis, "CONFIG GET slowlog-max-len fsync-interval");
    let refused = super::ask(&mut redis, "CONFIG SET slowlog-max-len 7 fsync-interval 30ms maxmemory 1");
    assert!(refused.starts_with("ERR"), "{refused}");
    assert_eq!(super::ask(&mut redis, "CONFIG GET slowlog-max-len fsync-interval"), before_it);
    assert_eq!(super::ask(&mut redis, "CONFIG SET fsync-interval 30ms rate-limit 0 log-level info"), "+OK");
    assert_eq!(
        (&config()["fsync_interval_ms"], &config()["rate_limit"]),
        (&30.into(), &serde_json::Value::Null)
    );
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a file of the operator")]
fn the_settings_that_hold_can_be_shown_with_their_origin_and_checked() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("emberkeep.toml");
    fs::write(&file, "max-memory = \"64MiB\"\n").unwrap();
    let path = file.to_str().unwrap();
    let shown = said(&run(
        &["config", "show", "--origin", "--port", "9000"],
        &[("EMBERKEEP_CONFIG", path), ("CACHE_PORT", "1")],
    ));
    assert!(shown.contains("port = 9000  # command line"), "{shown}");
    assert!(shown.contains(&format!("max-memory = \"64MiB\"  # {path}:1")), "{shown}");
    assert!(shown.contains("fsync = \"always\"  # default"), "{shown}");
    fs::write(&file, "\nmax-memry = 1\n").unwrap();
    let wrong = run(&["config", "check", "--config", path], &[]);
    let why = String::from_utf8_lossy(&wrong.stderr).into_owned();
    assert_eq!(wrong.status.code(), Some(2), "{why}");
    assert!(why.contains("line 2") && why.contains("did you mean max-memory?"), "{why}");
    // What `config default` prints is a valid file.
    fs::write(&file, said(&run(&["config", "default"], &[]))).unwrap();
    said(&run(&["config", "check", "--config", path], &[]));
}

#[test]
fn pages_of_allowed_origins_may_read_and_write_and_others_may_not() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("data"), &["--cors-origin", "https://app.example"], &[]);
    let page = |origin: &str, method: &str, more: &[(&str, &str)]| {
        let headers = [&[("origin", origin), ("sec-fetch-site", "cross-site")], more].concat();
        server.request_with(method, "/v1/keys/a", &headers, b"")
    };
    let asks =
        [("access-control-request-method", "PUT"), ("access-control-request-headers", "authorization")];
    let preflight = page("https://app.example", "OPTIONS", &asks);
    assert_eq!(preflight.status, 204);
    assert!(preflight.header("access-control-allow-methods").unwrap().contains("PUT"));
    assert_eq!(preflight.header("access-control-allow-headers"), Some("authorization"));
    let written = page("https://app.example", "PUT", &[]);
    assert_eq!(
        (written.status, written.header("access-control-allow-origin")),
        (201, Some("https://app.example"))
    );
    assert!(written.header("access-control-expose-headers").unwrap().contains("etag"));
    let foreign = page("https://evil.example", "PUT", &[]);
    assert_eq!((foreign.status, foreign.header("access-control-allow-origin")), (403, None));
    assert_eq!(page("https://evil.example", "OPTIONS", &asks).header("access-control-allow-origin"), None);
}
