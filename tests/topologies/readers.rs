//! Input as people save it, of the wrong kind, or far too long.

use std::{fs, io::Write};

use crate::support::{ReplyExt, Run, Security, Site, budget, security::PEM};

const BOM: &str = "\u{feff}";

/// A plain site with the files `cert.pem` and `key.pem`.
fn site_with_certificate() -> Site {
    let site = Site::new();
    fs::copy(&PEM[0], site.path("cert.pem")).unwrap();
    fs::copy(&PEM[1], site.path("key.pem")).unwrap();
    site
}

#[test]
fn a_byte_order_mark_and_windows_line_ends_change_nothing() {
    let site = site_with_certificate();
    fs::write(site.path("saved.key"), format!("{BOM}0123456789abcdef0123\r\n")).unwrap();
    fs::write(site.path("typed.key"), "0123456789abcdef0123").unwrap();
    let node = site.start("a", &["--peer-key-file", "saved.key"]);
    site.run(&format!("backup {} backups --peer-key-file typed.key", node.url())).is(0, &[]);
    let entry = |key: &str| format!("{BOM}{{\"key\":\"{key}\",\"value\":\"1\"}}\r\n");
    fs::write(site.path("keys-09:00.ndjson"), entry("imported")).unwrap();
    site.run(&format!("import keys-09:00.ndjson --to {}", node.redis_url())).is(0, &[]);
    fs::create_dir_all(site.path("a/exports")).unwrap();
    fs::write(site.path("a/exports/cache.json"), format!("{BOM}[{}]", &entry("loaded")[BOM.len()..]))
        .unwrap();
    node.request("POST", "/load", b"").ok().unwrap();
    node.request("POST", "/set", entry("posted").as_bytes()).ok().unwrap();
    for key in ["imported", "loaded", "posted"] {
        assert_eq!(node.get(key), Some("1".into()), "{key}");
    }
    for name in ["cert.pem", "key.pem"] {
        let text = fs::read_to_string(site.path(name)).unwrap().replace('\n', "\r\n");
        fs::write(site.path(name), format!("{BOM}{text}")).unwrap();
    }
    fs::write(site.path("e.toml"), "tls-cert = 'cert.pem'\ntls-key = 'key.pem'").unwrap();
    site.run("config check --config e.toml --tls-client-ca cert.pem --peers=").is(0, &["valid"]);
}

#[test]
fn compressed_input_is_imported_unless_it_is_cut_off() {
    let site = Site::new();
    let node = site.start("a", &[]);
    let lines = |name: &str| {
        (0..500).map(|n| format!("{{\"key\":\"{name}{n}\",\"value\":\"1\"}}\n")).collect::<String>()
    };
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(lines("gz").as_bytes()).unwrap();
    for (name, bytes) in
        [("gz", gzip.finish().unwrap()), ("zst", zstd::encode_all(lines("zst").as_bytes(), 1).unwrap())]
    {
        let line = format!("import {name} --to {}", node.redis_url());
        fs::write(site.path(name), &bytes[..bytes.len() - 1]).unwrap();
        site.run(&line).is(6, &["damaged"]);
        assert!(node.get(&format!("{name}0")).is_none());
        fs::write(site.path(name), bytes).unwrap();
        site.run(&line).is(0, &["500 keys"]);
    }
}

#[test]
fn a_file_of_another_kind_is_named() {
    let site = site_with_certificate();
    let node = site.start("a", &[]);
    let import = format!("import file --to {}", node.redis_url());
    let utf16: Vec<u8> =
        format!("{BOM}{{\"key\":\"a\"}}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let encrypted = b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    for (line, bytes, code, told) in [
        (&*import, &utf16[..], 5, "UTF-16"),
        (&import, b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", 5, "append-only"),
        (&import, b"\xfd7zXZ\0\0\x04", 5, "xz"),
        ("restore file --to copy", b"REDIS0011\xfa\x09redis-ver", 2, "dump file of Redis"),
        ("config check --config file", &utf16, 2, "UTF-16"),
        ("config check --config file", b"maxmemory 2gb\n", 2, "redis.conf"),
        ("config check --tls-cert cert.pem --tls-key file", encrypted, 2, "encrypted"),
    ] {
        fs::write(site.path("file"), bytes).unwrap();
        site.run(line).is(code, &[told]);
    }
    assert!(node.request("POST", "/set", &utf16).ok().unwrap_err().contains("UTF-16"));
}

#[test]
fn input_without_an_end_is_refused() {
    budget::reserve(4);
    let site = site_with_certificate();
    for flag in ["--config", "--admin-key-file", "--peer-key-file", "--tls-key key.pem --tls-cert"] {
        let flags = Vec::from_iter(flag.split(' ').chain(["/dev/zero"]));
        site.node("refused", &flags).refused().is(2, &["longer than 4 MiB"]);
    }
    let node = site.start("a", &[]);
    let endless = format!("{{\"key\":\"a\",\"value\":\"{}", "x".repeat(101 << 20));
    fs::create_dir_all(site.path("a/exports")).unwrap();
    fs::write(site.path("a/exports/cache.json"), format!("[{endless}")).unwrap();
    assert!(node.request("POST", "/load", b"").ok().unwrap_err().contains("a record is too large"));
    fs::write(site.path("a/exports/cache.json"), format!("[\"{}\"]", "x".repeat(1 << 20))).unwrap();
    assert!(node.request("POST", "/load", b"").ok().unwrap_err().len() < 2000);
    fs::write(site.path("file"), endless).unwrap();
    site.run(&format!("import file --to {}", node.redis_url())).is(6, &["a line is longer than 100 MiB"]);
}

#[test]
fn a_failed_handshake_names_its_remedy() {
    let site = Site::with(Security::MutualTls);
    let node = site.start("a", &[]);
    assert!(node.metric("tls_certificate_expiry_timestamp_seconds") > Some(4e9));
    let plain = node.url().replace("https", "http");
    for (url, without, told) in [
        (node.url(), "EMBERKEEP_CLIENT_CERT", "set EMBERKEEP_CLIENT_CERT"),
        (node.url(), "SSL_CERT_FILE", "SSL_CERT_FILE"),
        (plain, "NOTHING", "https://"),
    ] {
        for line in [format!("key list --url {url}"), format!("backup {url} backups")] {
            let run = Run::of(site.tool(&line).env_remove(without));
            assert!(run.ok().is_err_and(|text| text.contains(told)), "{line}: {run:?}");
        }
    }
}
