//! What a web page in a browser may not do. `.ci/browser` tries the same with a real browser.

use super::fixture::{Reply, Server};

/// What Chromium 156 sends with `<img>` to `http://cachehost:8080` if the page suppresses the referrer.
const BROWSER: [(&str, &str); 2] = [
    ("User-Agent", "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/156.0.0.0"),
    ("Accept", "image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8"),
];

/// A request that is addressed to `host`.
fn request_to(server: &Server, host: &str, method: &str, target: &str) -> Reply {
    let mut client = server.connect();
    client.send(format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 1\r\n\r\nv"));
    client.reply(method)
}

#[test]
fn a_page_that_rebinds_its_name_to_this_server_can_neither_read_nor_write() {
    let server = Server::with(|settings| settings.http.allow_hosts = vec!["cache.example".to_owned()]);
    server.put("/v1/keys/k", b"v").is(201);
    for (method, target) in [
        ("GET", "/"),
        ("GET", "/get?key=k"),
        ("GET", "/v1/keys/k"),
        ("GET", "/stats"),
        ("GET", "/none"),
        ("PUT", "/v1/keys/k"),
        ("DELETE", "/v1/keys/k"),
        ("GET", "/set?key=k&value=w"),
    ] {
        let refused = request_to(&server, "evil.example:8080", method, target);
        refused.is_error(403, "host-not-allowed");
        assert!(refused.text().contains("--allow-host evil.example"), "{}", refused.text());
    }
    for host in ["localhost:8080", "127.0.0.1", "[::1]:1", "cache.example:80"] {
        assert_eq!(request_to(&server, host, "GET", "/get?key=k").is(200).text(), "v", "{host}");
    }
}

#[test]
fn a_page_of_another_site_cannot_write() {
    let server = Server::start();
    let pages: [&[(&str, &str)]; 10] = [
        &[("Sec-Fetch-Site", "cross-site")],
        &[("Sec-Fetch-Site", "same-site")],
        &[("Sec-Fetch-Site", "same-site"), ("Origin", "http://localhost")],
        &[("Origin", "null")],
        &[("Origin", "http://evil.example")],
        &[("Origin", "http://localhost:3000")],
        &[("Origin", "http://evil.example"), ("Referer", "http://localhost/")],
        &[("Referer", "http://evil.example/page?http://localhost/")],
        &[("Referer", "http://localhost:3000/")],
        &BROWSER,
    ];
    for page in pages {
        for target in ["/set?key=k&value=v", "/save", "/load"] {
            server.request("GET", target, page, b"").is_error(403, "cross-site-write");
        }
        let body = br#"{"key":"k","value":"v"}"#;
        server.request("POST", "/set", page, body).is_error(403, "cross-site-write");
        server.request("DELETE", "/delete?key=k", page, b"").is_error(403, "cross-site-write");
        server.request("GET", "/health", page, b"").is(200);
    }
    assert_eq!(server.get("/stats").json()["items"], 0);
}

#[test]
fn programs_typed_addresses_and_own_pages_can_write() {
    let server = Server::start();
    let senders: [&[(&str, &str)]; 6] = [
        &[("User-Agent", "curl/8.5.0"), ("Accept", "*/*")],
        &[("User-Agent", "Mozilla/5.0 (Windows NT; en-US) WindowsPowerShell/5.1")],
        &[BROWSER[0], BROWSER[1], ("Sec-Fetch-Site", "none")],
        &[BROWSER[0], BROWSER[1], ("Sec-Fetch-Site", "same-origin"), ("Referer", "http://localhost/")],
        &[BROWSER[0], BROWSER[1], ("Origin", "http://localhost")],
        &[BROWSER[0], BROWSER[1], ("Referer", "http://localhost/stats")],
    ];
    for sender in senders {
        server.request("GET", "/set?key=k&value=v", sender, b"").is(200);
    }
}

/// Regression: a link checker or a browser's address bar could replace all values with those of an old file.
#[test]
fn neither_head_nor_a_prefetch_writes() {
    let server = Server::start();
    server.put("/v1/keys/k", b"saved").is(201);
    server.get("/save").is(200);
    server.put("/v1/keys/k", b"current").is(204);
    let purposes = [
        ("Sec-Purpose", "prefetch"),
        ("Sec-Purpose", "prefetch;prerender"),
        ("Purpose", "prefetch"),
        ("X-Moz", "prefetch"),
        ("X-Purpose", "preview"),
    ];
    let prefetch = |target, purpose| {
        server.request("GET", target, &[BROWSER[0], BROWSER[1], ("Sec-Fetch-Site", "none"), purpose], b"")
    };
    for target in ["/set?key=k&value=v", "/save?file=new.json", "/load"] {
        assert_eq!(server.request("HEAD", target, &[], b"").is(405).header("allow"), Some("GET,POST"));
        for purpose in purposes {
            prefetch(target, purpose).is_error(403, "permission-denied");
        }
    }
    server.get("/load?file=new.json").is_error(404, "export-not-found");
    server.request("HEAD", "/get?key=k", &[], b"").is(200);
    assert_eq!(prefetch("/get?key=k", purposes[0]).is(200).text(), "current");
}
