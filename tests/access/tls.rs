//! Encryption of both ports, with certificates that are made here.

use std::{fs, path::Path};

use emberkeep_client::internal::resp::Value;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use crate::support::{Endpoint, Node, Run, Security, Site, wait::eventually};

/// Writes a self-signed certificate for `localhost`, and its key.
#[expect(clippy::disallowed_methods, reason = "files of the operator")]
fn make_certificate(dir: &Path, is_expired: bool) -> (String, String) {
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    if is_expired {
        (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2020, 2, 1));
    }
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let (cert_path, key_path) = (dir.join("cert.pem"), dir.join("key.pem"));
    fs::write(&key_path, key.serialize_pem()).unwrap();
    fs::write(&cert_path, certificate.pem()).unwrap();
    (cert_path.to_str().unwrap().to_owned(), key_path.to_str().unwrap().to_owned())
}

/// Whether tools that trust this certificate reach the server: over HTTP, and over the Redis protocol.
fn reaches(server: &Node, trusted: &str) -> [bool; 2] {
    let health = format!("health --url https://localhost:{}", server.http.port());
    let rediss = format!("rediss://localhost:{}", server.resp.port());
    [health, format!("bench --requests 100 --connections 2 --pipeline 4 --url {rediss}")]
        .map(|line| Run::of(server.site.tool(&line).env("SSL_CERT_FILE", trusted)).code == Some(0))
}

#[test]
fn both_ports_are_encrypted_and_a_new_certificate_needs_no_restart() {
    let site = Site::new();
    let (cert, key) = make_certificate(site.dir(), true);
    let server = site.start("data", &["--tls-cert", &cert, "--tls-key", &key]);
    assert_eq!(reaches(&server, &cert), [false; 2], "the certificate has expired");

    // A request from the same machine, as in a container's health check, ignores the certificate.
    let port = server.http.port().to_string();
    Run::of(site.tool("health --ready").env("EMBERKEEP_PORT", port)).is(0, &[]);

    // A client without encryption gets a message that says so.
    let plain = server.request("GET", "/health", b"");
    assert_eq!(plain.status, 400);
    assert!(String::from_utf8(plain.body).unwrap().contains("https://"));
    let Value::Error(why) = server.connect().say("PING") else { panic!() };
    assert!(why.contains("rediss://"), "{why}");

    // The server looks at its files during a handshake.
    let encrypted = Endpoint { security: Security::TlsAndKeys, ..server.at };
    let serves_until = |logged: &str| {
        eventually(|| {
            assert!(encrypted.is_ready());
            assert_eq!(encrypted.connect_with(None).unwrap().say("PING").to_string(), "+PONG");
            server.output().contains(logged)
        });
    };
    make_certificate(site.dir(), false);
    serves_until("the new TLS certificate is in use");
    assert_eq!(reaches(&server, &cert), [true; 2]);
    // A certificate that cannot be read changes nothing.
    #[expect(clippy::disallowed_methods, reason = "a file of the operator")]
    fs::write(&key, "no key").unwrap();
    assert_eq!(reaches(&server, &cert), [true; 2]);
    serves_until("the old TLS certificate stays in use");
    assert_eq!(reaches(&server, &cert), [true; 2]);
}

#[test]
fn a_client_without_a_certificate_is_refused_where_one_is_asked_for() {
    let site = Site::new();
    let (cert, key) = make_certificate(site.dir(), false);
    let flags = ["--tls-cert", &cert, "--tls-key", &key, "--tls-client-ca", &cert];
    let server = site.start("data", &flags);
    assert_eq!(reaches(&server, &cert), [false; 2]);
}

#[test]
fn a_node_trusts_a_new_authority_without_a_restart() {
    let site = Site::new();
    let (cert, key) = make_certificate(site.dir(), false);
    let mut primary = site.start("primary", &["--tls-cert", &cert, "--tls-key", &key]);
    let flags = ["--replica-of", &format!("https://localhost:{}", primary.http.port())];
    let mut replica = site.node("replica", &flags).with_variables(&[("SSL_CERT_FILE", &cert)]);
    replica.serve();
    let follows = || replica.info("master_link_status") == "up";
    eventually(follows);
    primary.kill();
    eventually(|| !follows());
    make_certificate(site.dir(), false);
    primary.serve();
    eventually(follows);
}
