//! `/livez`, `/readyz` and the command `health`. Their replies while data is loaded are tested in `resp::loading`.

use crate::support::{Node, Run};

#[test]
fn a_server_that_serves_is_alive_and_ready() {
    let server = Node::start(&[]);
    for target in ["/livez", "/readyz"] {
        let reply = server.request("GET", target, b"");
        assert_eq!((reply.status, &*reply.body), (200, &b"ok\n"[..]), "{target}");
    }
    let verbose = server.request("GET", "/readyz?verbose", b"");
    let text = String::from_utf8(verbose.body).unwrap();
    assert!(verbose.status == 200 && text.starts_with("[+]log ok\n[+]disk ok\n"), "{text}");

    let port = server.http.port().to_string();
    let environment = [("EMBERKEEP_PORT", &*port), ("EMBERKEEP_BIND", "127.0.0.1")];
    for line in ["health", "health --ready"] {
        let run = Run::of(server.site.tool(line).envs(environment));
        assert!(run.is(0, &[]).out.starts_with("[+]log "), "{run:?}");
    }
    let json = server.site.run(&format!("health --json --url localhost:{port}")).is(0, &[]).json();
    assert_eq!([&json["healthy"], &json["checks"]["log"]["ok"]], [true, true]);
}

#[test]
fn without_a_server_the_exit_code_is_three() {
    let run = Node::new(&[]).run("health");
    assert!(run.is(3, &[]).out.is_empty() && run.err.contains("no answer from"), "{run:?}");
}
