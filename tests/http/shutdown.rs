//! A clean stop.

use std::time::Duration;

use super::fixture::{Client, Server};
use crate::support::wait::eventually;

/// A request that the server has begun to handle, and that lacks three bytes.
fn half_sent_put(server: &Server) -> Client {
    let mut client = server.connect();
    client.send(
        "PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n",
    );
    client.reply("PUT").is(100);
    client.send("ab");
    client
}

#[test]
fn a_running_request_is_finished_and_the_next_start_finds_it() {
    let mut server = Server::start();
    let mut idle = server.connect();
    idle.request("GET", "/health", &[], b"").is(200);
    let mut running = half_sent_put(&server);
    server.ask_to_stop();
    assert!(idle.is_closed());
    eventually(|| std::net::TcpStream::connect(server.address).is_err());
    running.send("cde");
    let put = running.reply("PUT");
    put.is(201);
    assert!(running.is_closed());
    let again = Server::over(server.stop(), |_| ());
    let get = again.get("/v1/keys/k");
    assert_eq!((&*get.body, get.etag()), (&b"abcde"[..], put.etag()));
}

#[test]
fn a_request_that_never_ends_is_cut_at_the_drain_deadline() {
    let mut server = Server::with(|settings| settings.http.drain_deadline = Duration::from_millis(300));
    let mut stuck = half_sent_put(&server);
    server.ask_to_stop();
    assert!(stuck.is_closed());
    let again = Server::over(server.stop(), |_| ());
    again.get("/v1/keys/k").is(404);
}

#[test]
fn what_was_acknowledged_is_there_after_a_restart() {
    let server = Server::start();
    for n in 0..50 {
        server.put(&format!("/v1/keys/{n}"), format!("value {n}").as_bytes()).is(201);
    }
    server.request("DELETE", "/v1/keys/7", &[], b"").is(204);
    let again = Server::over(server.stop(), |_| ());
    for n in 0..50 {
        let get = again.get(&format!("/v1/keys/{n}"));
        if n == 7 {
            get.is(404);
        } else {
            assert_eq!(get.is(200).text(), format!("value {n}"));
        }
    }
}
