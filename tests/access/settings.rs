//! Settings from the environment and a file, changed while the server runs; and pages of other origins.

use std::fs;

use serde_json::Value;

use super::ask;
use crate::support::{Node, Run, Site, wait::eventually};

#[test]
#[expect(clippy::disallowed_methods, reason = "a file of the operator")]
fn settings_come_from_everywhere_and_change_with_a_signal_all_or_none() {
    let site = Site::new();
    let file = site.path("emberkeep.toml");
    fs::write(&file, "max-memory = \"64MiB\"\neviction = \"lru\"\nfsync = \"never\"\n").unwrap();
    let path = file.to_str().unwrap();
    let environment = [("EMBERKEEP_CONFIG", path), ("EMBERKEEP_FSYNC", "interval")];
    let mut server = site.node("data", &["--eviction", "lfu"]).with_variables(&environment);
    server.serve();
    let config = || server.json("/v1/config");
    let before = config();
    assert_eq!(
        (&before["eviction"], &before["fsync"], &before["max_bytes"]),
        (&"lfu".into(), &"interval".into(), &(64 << 20).into())
    );

    let reload = |text: &str, expected: &str| {
        fs::write(&file, text).unwrap();
        let known = server.output().matches(expected).count();
        server.signal("HUP");
        eventually(|| server.output().matches(expected).count() > known);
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

    let patch = |body: &str| server.request("PATCH", "/v1/config", body.as_bytes()).status;
    assert_eq!(patch(r#"{"max_memory":"8MiB","log_level":"loud"}"#), 400);
    assert_eq!(config()["max_bytes"], 32 << 20);
    assert_eq!(patch(r#"{"max_memory":"8MiB","log_level":"debug"}"#), 200);
    assert_eq!(config()["max_bytes"], 8 << 20);
    let mut redis = server.connect();
    assert_eq!(ask(&mut redis, "CONFIG SET maxmemory 4mb maxmemory-policy nonsense").get(..3), Some("ERR"));
    assert_eq!(ask(&mut redis, "CONFIG SET maxmemory 4mb maxmemory-policy allkeys-lru"), "+OK");
    assert_eq!((&config()["max_bytes"], &config()["eviction"]), (&(4 << 20).into(), &"lru".into()));
    let before_it = ask(&mut redis, "CONFIG GET slowlog-max-len fsync-interval");
    let refused = ask(&mut redis, "CONFIG SET slowlog-max-len 7 fsync-interval 30ms maxmemory 1");
    assert!(refused.starts_with("ERR"), "{refused}");
    assert_eq!(ask(&mut redis, "CONFIG GET slowlog-max-len fsync-interval"), before_it);
    assert_eq!(ask(&mut redis, "CONFIG SET fsync-interval 30ms rate-limit 0 log-level info"), "+OK");
    assert_eq!((&config()["fsync_interval_ms"], &config()["rate_limit"]), (&30.into(), &Value::Null));
}

#[test]
fn a_variable_loses_a_carriage_return_but_no_byte_order_mark() {
    let site = Site::new();
    Run::of(site.tool("config check").env("EMBERKEEP_FSYNC", "never\r")).is(0, &[]);
    Run::of(site.tool("config check").env("EMBERKEEP_FSYNC", "\u{feff}never")).is(2, &["EMBERKEEP_FSYNC"]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a file of the operator")]
fn the_settings_that_hold_can_be_shown_with_their_origin_and_checked() {
    let site = Site::new();
    let file = site.path("emberkeep.toml");
    fs::write(&file, "max-memory = \"64MiB\"\n").unwrap();
    let path = file.to_str().unwrap();
    let environment = [("EMBERKEEP_CONFIG", path), ("CACHE_PORT", "1")];
    let shown = Run::of(site.tool("config show --origin --port 9000").envs(environment)).is(0, &[]).text();
    assert!(shown.contains("port = 9000  # command line"), "{shown}");
    assert!(shown.contains(&format!("max-memory = \"64MiB\"  # {path}:1")), "{shown}");
    assert!(shown.contains("fsync = \"always\"  # default"), "{shown}");
    fs::write(&file, "\nmax-memry = 1\n").unwrap();
    let wrong = site.run("config check --config emberkeep.toml");
    let why = &wrong.is(2, &[]).err;
    assert!(why.contains("line 2") && why.contains("did you mean max-memory?"), "{why}");
    // What `config default` prints is a valid file.
    fs::write(&file, site.run("config default").is(0, &[]).text()).unwrap();
    site.run("config check --config emberkeep.toml").is(0, &[]);
}

#[test]
fn pages_of_allowed_origins_may_read_and_write_and_others_may_not() {
    let server = Node::start(&["--cors-origin", "https://app.example"]);
    let page = |origin: &str, method: &str, more: &[(&str, &str)]| {
        let headers = [&[("origin", origin), ("sec-fetch-site", "cross-site")], more].concat();
        server.ask(method, "/v1/keys/a", &headers, b"").unwrap()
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
