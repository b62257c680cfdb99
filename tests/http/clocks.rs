//! Instants over HTTP and in exports follow the system clock, whatever time the log has recorded.

use std::sync::Arc;

use emberkeep_storage::{Clock, Components, internal::sim::clock::SimClock};

use super::fixture::Server;

const YEAR_MS: i64 = 365 * 86_400_000;

#[test]
fn after_the_clock_was_set_instants_and_exports_follow_it() {
    let clock = SimClock::new();
    let given = clock.clone();
    let components = move || Components { clock: Arc::new(given), ..Components::os().unwrap() };
    let server = Server::on(tempfile::tempdir().unwrap(), components, |_| ());
    for jump in [0, YEAR_MS, -2 * YEAR_MS] {
        clock.jump_wall(jump);
        let at = (clock.wall().0 + 60_000).to_string();
        let expires = |target: &str| {
            let reply = server.get(target);
            assert_eq!(reply.is(200).header("emberkeep-ttl-ms"), Some("60000"), "{target} {jump}");
            reply.header("emberkeep-expires-at").expect("it expires").to_owned()
        };
        for lifetime in [format!("expires_at={at}"), "ttl=60".to_owned()] {
            let put = server.put(&format!("/v1/keys/k?{lifetime}"), b"v");
            assert_eq!(put.header("emberkeep-expires-at"), Some(&*at), "{lifetime} {jump}");
            assert_eq!(expires("/v1/keys/k"), at, "{lifetime} {jump}");
        }
        server.put("/v1/keys/k?keepttl=true", b"w").is(204);
        assert_eq!(expires("/get?key=k"), at, "{jump}");

        server.get("/save").is(200);
        let text = std::fs::read_to_string(server.dir.path().join("data/exports/cache.json")).unwrap();
        assert!(text.contains(&format!("\"expires_at\":{at}")), "{text}");
        server.request("DELETE", "/v1/keys/k", &[], b"").is(204);
        server.get("/load").is(200);
        assert_eq!(expires("/v1/keys/k"), at, "{jump}");
    }
}
