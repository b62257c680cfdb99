//! HTTP/2: the same API, and the same limits for clients that are slow or up to something.

use std::time::Duration;

use axum::body::Bytes;
use h2::{
    Reason, SendStream,
    client::{self, ResponseFuture, SendRequest},
};
use hyper::{HeaderMap, Request, StatusCode};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinHandle,
    time::timeout,
};

use super::fixture::{Server, VALUE_MAX};

/// No reply takes longer, unless the server hangs.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A connection.
struct Client {
    requests: SendRequest<Bytes>,
    connection: JoinHandle<Result<(), h2::Error>>,
}

struct Reply {
    status: u16,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Client {
    async fn connect(server: &Server) -> Client {
        let stream = TcpStream::connect(server.address).await.unwrap();
        let (requests, connection) = client::handshake(stream).await.unwrap();
        Client { requests, connection: tokio::spawn(connection) }
    }

    /// Begins a request; its body may follow.
    async fn begin(&self, method: &str, target: &str, has_body: bool) -> (ResponseFuture, SendStream<Bytes>) {
        let request = Request::builder().method(method).uri(format!("http://localhost{target}"));
        let mut requests = self.requests.clone().ready().await.unwrap();
        requests.send_request(request.body(()).unwrap(), !has_body).unwrap()
    }

    async fn request(&self, method: &str, target: &str, body: &[u8]) -> Reply {
        let (response, mut rest) = self.begin(method, target, true).await;
        rest.send_data(Bytes::copy_from_slice(body), true).unwrap();
        reply(response).await.unwrap()
    }

    /// Waits until the server has ended the connection.
    async fn has_ended(self) {
        timeout(SILENCE_MAX, self.connection).await.expect("the server ends it").unwrap().ok();
        // Not before: a client ends a connection that it has no use for.
        drop(self.requests);
    }
}

async fn reply(response: ResponseFuture) -> Result<Reply, h2::Error> {
    let (parts, mut stream) = timeout(SILENCE_MAX, response).await.expect("there is a reply")?.into_parts();
    let mut body = Vec::new();
    while let Some(piece) = stream.data().await {
        let piece = piece?;
        stream.flow_control().release_capacity(piece.len())?;
        body.extend_from_slice(&piece);
    }
    Ok(Reply { status: parts.status.as_u16(), headers: parts.headers, body })
}

#[tokio::test]
async fn the_api_is_the_same() {
    let server = Server::start();
    let client = Client::connect(&server).await;
    let value = vec![b'x'; VALUE_MAX];
    assert_eq!(client.request("PUT", "/v1/keys/k?ttl=1h", &value).await.status, 201);
    let got = client.request("GET", "/v1/keys/k", b"").await;
    assert_eq!((got.status, got.body), (200, value));
    assert_eq!(got.headers["content-length"], VALUE_MAX.to_string());
    assert!(got.headers.contains_key("request-id"));
    // A HEAD has no body, also where a GET answers it.
    for target in ["/v1/keys/k", "/health"] {
        let head = client.request("HEAD", target, b"").await;
        assert!(head.status == 200 && head.body.is_empty() && head.headers.contains_key("content-length"));
    }
    let missing = client.request("GET", "/v1/keys/none", b"").await;
    assert_eq!(missing.status, 404);
    assert!(String::from_utf8(missing.body).unwrap().contains("key-not-found"));
    let too_long = client.request("PUT", "/v1/keys/k", &vec![0; VALUE_MAX + 1]).await;
    assert_eq!((too_long.status, client.request("GET", "/health", b"").await.status), (413, 200));
}

#[tokio::test]
async fn web_pages_are_kept_away() {
    let server = Server::start();
    let client = Client::connect(&server).await;
    let status = async |host: &str, origin: &str| {
        let request = Request::put(format!("http://{host}/v1/keys/k")).header("origin", origin);
        let mut requests = client.requests.clone().ready().await.unwrap();
        let (response, _) = requests.send_request(request.body(()).unwrap(), true).unwrap();
        reply(response).await.unwrap().status
    };
    assert_eq!(status("evil.example", "http://evil.example").await, 403);
    assert_eq!(status("localhost:80", "http://evil.example").await, 403);
    assert_eq!(status("localhost:80", "http://localhost:80").await, 201);
}

#[tokio::test]
async fn an_idle_connection_is_ended_and_a_slow_body_is_refused() {
    let server = Server::with(|settings| {
        settings.http.header_deadline = Duration::from_millis(300);
        settings.http.body_deadline = Duration::from_millis(900);
    });
    let silent = Client::connect(&server).await;
    let slow = Client::connect(&server).await;
    let (response, mut body) = slow.begin("PUT", "/v1/keys/k", true).await;
    body.send_data(Bytes::from_static(b"half"), false).unwrap();
    silent.has_ended().await;
    // The connection outlives its idle time as long as there is a request.
    assert_eq!(reply(response).await.unwrap().status, 408);
    drop(body);
    slow.has_ended().await;
    server.get("/v1/keys/k").is(404);
}

#[tokio::test]
async fn a_client_that_takes_nothing_is_disconnected() {
    let server = Server::with(|settings| {
        settings.http.stall_deadline = Duration::from_millis(300);
        settings.http.connections_max = 2;
    });
    server.put("/v1/keys/k", &vec![1; VALUE_MAX]).is(201);
    let stuck = Client::connect(&server).await;
    // The replies fill the window of the client, which never opens it again.
    let (first, second) =
        (stuck.begin("GET", "/v1/keys/k", false).await, stuck.begin("GET", "/v1/keys/k", false).await);
    let (first, second) = (first.0.await.unwrap(), second.0.await.unwrap());
    assert_eq!([first.status(), second.status()], [StatusCode::OK; 2]);
    let refused = reply(stuck.begin("GET", "/health", false).await.0).await.err().unwrap();
    assert_eq!(refused.reason(), Some(Reason::REFUSED_STREAM), "there is no room for a third request");
    stuck.has_ended().await;
    drop((first, second));
    let next = Client::connect(&server).await;
    assert_eq!(next.request("GET", "/health", b"").await.status, 200);
}

#[tokio::test]
async fn thousands_of_requests_that_are_given_up_at_once_hurt_nobody() {
    let server = Server::start();
    for _ in 0..20 {
        let flood = Client::connect(&server).await;
        for _ in 0..1000 {
            let Ok(mut requests) = flood.requests.clone().ready().await else { break };
            let request = Request::put("http://localhost/v1/keys/k").body(()).unwrap();
            let Ok((_, mut body)) = requests.send_request(request, false) else { break };
            body.send_reset(Reason::CANCEL);
        }
    }
    server.get("/v1/keys/k").is(404);
    let client = Client::connect(&server).await;
    assert_eq!(client.request("GET", "/health", b"").await.status, 200);
}

#[tokio::test]
async fn what_is_not_http2_behind_its_first_line_ends_the_connection() {
    let server = Server::start();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    for noise in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 100], b"\0\0\x04\x08\0\0\0\0\0\0\0\0\0"] {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream.write_all(&[preface, noise].concat()).await.unwrap();
        timeout(SILENCE_MAX, stream.read_to_end(&mut Vec::new())).await.expect("it is ended").ok();
    }
    // A packet that ends in the middle of the first line.
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream.write_all(b"PR").await.unwrap();
    stream.shutdown().await.unwrap();
    timeout(SILENCE_MAX, stream.read_to_end(&mut Vec::new())).await.expect("it is ended").ok();
    server.get("/health").is(200);
}

#[tokio::test]
async fn a_running_request_is_finished_when_the_server_stops() {
    let mut server = Server::start();
    let client = Client::connect(&server).await;
    let (response, mut body) = client.begin("PUT", "/v1/keys/k", true).await;
    body.send_data(Bytes::from_static(b"ab"), false).unwrap();
    assert_eq!(client.request("GET", "/health", b"").await.status, 200);
    server.ask_to_stop();
    tokio::time::sleep(Duration::from_millis(100)).await;
    body.send_data(Bytes::from_static(b"cde"), true).unwrap();
    assert_eq!(reply(response).await.unwrap().status, 201);
    client.has_ended().await;
    let again = Server::over(server.stop(), |_| ());
    assert_eq!(again.get("/v1/keys/k").body, b"abcde");
}

#[tokio::test]
async fn grpc_names_its_encoding_and_keeps_the_deadline_of_a_call() {
    let server = Server::start();
    let client = Client::connect(&server).await;
    let call = async |method: &str, timeout: &str, frame: &'static [u8]| {
        let request = Request::post(format!("http://localhost/emberkeep.v1.Cache/{method}"));
        let request = request.header("content-type", "application/grpc").header("grpc-timeout", timeout);
        let mut requests = client.requests.clone().ready().await.unwrap();
        let (response, mut body) = requests.send_request(request.body(()).unwrap(), false).unwrap();
        body.send_data(Bytes::from_static(frame), true).unwrap();
        let (parts, mut stream) = response.await.unwrap().into_parts();
        while stream.data().await.is_some_and(|piece| piece.is_ok()) {}
        stream.trailers().await.ok().flatten().unwrap_or(parts.headers)
    };
    let put = b"\0\0\0\0\x03\x0a\x01a";
    assert_eq!(call("Put", "1M", b"\x01\0\0\0\0").await["grpc-accept-encoding"], "identity");
    assert_eq!(call("Put", "soon", put).await["grpc-status"], "3");
    assert_eq!(call("Put", "0n", put).await["grpc-status"], "4");
    server.get("/v1/keys/a").is(404);
    assert_eq!(call("Put", "1M", put).await["grpc-status"], "0");
    assert_eq!(call("Watch", "200m", b"\0\0\0\0\0").await["grpc-status"], "4");
}
