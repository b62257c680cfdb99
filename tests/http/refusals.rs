//! The connection after a refused request.

use super::fixture::Server;

#[test]
fn a_connection_outlasts_the_refusal_of_a_key_or_an_encoding() {
    let server = Server::start();
    let mut client = server.connect();
    let long = format!("/v1/keys/{}", "k".repeat(4097));
    assert_eq!(client.request("PUT", &long, &[], b"v").is(413).header("connection"), None);
    let reply = client.request("PUT", "/v1/keys/k", &[("Content-Encoding", "br")], b"v");
    assert_eq!(reply.is(415).header("connection"), None);
    client.request("GET", "/v1/keys/k", &[], b"").is(404);
}
