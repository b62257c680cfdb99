//! `--primary-port` on an upgraded node, while the primary has a release without tunnels.

use crate::support::{
    Security, Site,
    process::{binary, release},
    wait::wait_for,
};

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY of 0.2.0 or earlier"]
fn clients_and_health_name_the_old_primary_until_it_is_upgraded() {
    for security in [Security::Plain, Security::TlsAndKeys] {
        let site = Site::with(security);
        let mut primary = site.node("primary", &[]);
        primary.site.binary = release();
        primary.serve();
        let mut replica = site.node("replica", &["--replica-of", &primary.url()]);
        let port = replica.add_primary_port();
        replica.serve();
        wait_for("the error", || {
            let reply = port.connect_with(None).unwrap().say("PING").to_string();
            reply.contains("upgrade all nodes first").then_some(()).ok_or(reply)
        });
        assert!(replica.health().contains("too old"));
        primary.site.binary = binary().to_owned();
        primary.restart();
        port.connect_until(&["SET", "k", "v"]);
        assert!(!replica.health().contains("too old"));
    }
}
