//! Encryption of both ports, with certificates that are made here.

use std::{fs, path::Path, thread, time::Duration};

use emberkeep_client::resp::Value;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use super::{Server, ask, run};
use crate::support::{client::connect, ports::free_ports, process::Process};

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
fn reaches(server: &Server, trusted: &str) -> [bool; 2] {
    let environment = [("SSL_CERT_FILE", trusted)];
    let https = format!("https://localhost:{}", server.http.port());
    let rediss = format!("rediss://localhost:{}", server.redis.port());
    let load = ["bench", "--requests", "100", "--connections", "2", "--pipeline", "4", "--url", &rediss];
    [run(&["health", "--url", &https], &environment), run(&load, &environment)]
        .map(|done| done.status.success())
}

#[track_caller]
fn wait_for(is_so: impl Fn() -> bool) {
    for _ in 0..120 {
        if is_so() {
            return;
        }
        thread::sleep(Duration::from_millis(500));
    }
    panic!("it did not happen within a minute");
}

#[test]
fn both_ports_are_encrypted_and_a_new_certificate_needs_no_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = make_certificate(dir.path(), true);
    let server = Server::start(&dir.path().join("data"), &["--tls-cert", &cert, "--tls-key", &key], &[]);
    assert_eq!(reaches(&server, &cert), [false; 2], "the certificate has expired");

    // A request from the same machine, as in a container's health check, ignores the certificate.
    let port = server.http.port().to_string();
    assert!(run(&["health", "--ready"], &[("EMBERKEEP_PORT", &port)]).status.success());

    // A client without encryption gets a message that says so.
    let plain = connect(server.http).unwrap().request("GET", "/health", &[], b"").unwrap();
    assert_eq!(plain.status, 400);
    assert!(String::from_utf8(plain.body).unwrap().contains("https://"));
    let Value::Error(why) = server.redis().command(&["PING"]).unwrap() else { panic!() };
    assert!(why.contains("rediss://"), "{why}");

    make_certificate(dir.path(), false);
    wait_for(|| reaches(&server, &cert) == [true; 2]);
    // A certificate that cannot be read changes nothing.
    #[expect(clippy::disallowed_methods, reason = "a file of the operator")]
    fs::write(&key, "no key").unwrap();
    wait_for(|| {
        assert_eq!(reaches(&server, &cert), [true; 2]);
        server.process.output().contains("the old TLS certificate stays in use")
    });
    assert_eq!(reaches(&server, &cert), [true; 2]);
}

#[test]
fn a_client_without_a_certificate_is_refused_where_one_is_asked_for() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = make_certificate(dir.path(), false);
    let flags = ["--tls-cert", &cert, "--tls-key", &key, "--tls-client-ca", &cert];
    let server = Server::start(&dir.path().join("data"), &flags, &[]);
    assert_eq!(reaches(&server, &cert), [false; 2]);
}

#[test]
fn a_node_trusts_a_new_authority_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = make_certificate(dir.path(), false);
    let port = free_ports(1)[0].to_string();
    let start_primary = || {
        let data = dir.path().join("primary");
        let mut primary = Process::run(&[
            "--port",
            &port,
            "--resp-port",
            "0",
            "--tls-cert",
            &cert,
            "--tls-key",
            &key,
            "--data-dir",
            data.to_str().unwrap(),
        ]);
        primary.address().unwrap();
        primary
    };
    let mut primary = start_primary();
    let flags = ["--replica-of", &format!("https://localhost:{port}")];
    let replica = Server::start(&dir.path().join("replica"), &flags, &[("SSL_CERT_FILE", &cert)]);
    let follows = || ask(&mut replica.redis(), "INFO replication").contains("master_link_status:up");
    wait_for(follows);
    primary.kill();
    wait_for(|| !follows());
    make_certificate(dir.path(), false);
    let _primary = start_primary();
    wait_for(follows);
}
