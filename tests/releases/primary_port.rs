//! `--primary-port` on an upgraded node, while the primary has a release without tunnels.

use crate::support::{
    Endpoint, Security, Site,
    ports::free_address,
    process::{binary, release},
    wait::{eventually, wait_for},
};

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY"]
fn clients_and_health_name_the_old_primary_until_it_is_upgraded() {
    for security in [Security::Plain, Security::TlsAndKeys] {
        let (site, resp) = (Site::with(security), free_address());
        let mut primary = site.node("primary", &[]);
        primary.site.binary = release();
        primary.serve();
        let replica = site
            .start("replica", &["--replica-of", &primary.url(), "--primary-port", &resp.port().to_string()]);
        let port = Endpoint { resp, ..replica.at };
        wait_for("the error", || {
            let reply = port.connect_with(None).unwrap().say("PING").to_string();
            reply.contains("upgrade all nodes first").then_some(()).ok_or(reply)
        });
        assert!(replica.health().contains("too old"));
        primary.site.binary = binary().to_owned();
        primary.restart();
        eventually(|| {
            port.try_connect()
                .and_then(|mut client| client.command(&["SET", "k", "v"]))
                .is_ok_and(|reply| !reply.is_error())
        });
        assert!(!replica.health().contains("too old"));
    }
}
