//! `/livez`, `/readyz` and the command `health`. Their replies while data is loaded are tested in `resp::loading`.

use hyper::Method;
use serde_json::Value;

use super::run;
use crate::support::{place::Place, ports::free_address, process::Process};

#[test]
fn a_server_that_serves_is_alive_and_ready() {
    let place = Place::new();
    let mut server = Process::serve(&place.data_dir(), &[]);
    for target in ["/livez", "/readyz"] {
        let reply = server.request(Method::GET, target, b"");
        assert_eq!((reply.status, &*reply.body), (200, &b"ok\n"[..]), "{target}");
    }
    let verbose = server.request(Method::GET, "/readyz?verbose", b"");
    let text = String::from_utf8(verbose.body).unwrap();
    assert!(verbose.status == 200 && text.starts_with("[+]log ok\n[+]disk ok\n"), "{text}");

    let port = server.address().unwrap().port().to_string();
    let environment = [("EMBERKEEP_PORT", &*port), ("EMBERKEEP_BIND", "127.0.0.1")];
    for arguments in [&["health"][..], &["health", "--ready"]] {
        let (code, out, err) = run(arguments, &environment);
        assert!(code == 0 && out.starts_with("[+]log "), "{code} {out}{err}");
    }
    let (code, out, _) = run(&["health", "--json", "--url", &format!("localhost:{port}")], &[]);
    let json: Value = serde_json::from_str(&out).unwrap();
    assert_eq!((code, &json["healthy"], &json["checks"]["log"]["ok"]), (0, &true.into(), &true.into()));
}

#[test]
fn without_a_server_the_exit_code_is_three() {
    let free = free_address();
    let (code, out, err) = run(&["health", "--url", &free.to_string()], &[]);
    assert!(code == 3 && out.is_empty() && err.contains("no answer from"), "{code} {out}{err}");
}
