//! The data that current releases of Redis and Valkey write and serve. `.ci/run foreign` installs them.

use std::{fs, process::Command};

use emberkeep_client::internal::resp::Value;

use super::{
    Deployment, Topology,
    contents::{self, compare},
    measure,
};
use crate::support::{
    Site, budget,
    client::{Connection, connect},
    ports::free_ports,
    process::Process,
    wait::{eventually, wait_for},
    wire::Client,
};

const PRODUCTS: [&str; 2] = ["redis", "valkey"];

/// A stream with pending entries.
const OF_BOTH: &str =
    "XADD s 1-1 f v | XADD s 2-1 f v | XGROUP CREATE s g 0 | XREADGROUP GROUP g c COUNT 2 STREAMS s >";
/// Types and encodings that are newer than Redis 7.2.
const OF_REDIS: &str =
    "XNACK s g FAIL IDS 1 1-1 | XADD s IDMP producer id * f v | ARSET array 5 a 7 1.5 | ARINSERT array b";

struct Foreign {
    port: u16,
    _process: Process,
}

impl Foreign {
    fn start(site: &Site, product: &str, flags: &str) -> Foreign {
        budget::reserve(3);
        let ports = free_ports(2);
        let mut command = Command::new(format!("{product}-server"));
        command.args(
            format!(
                "--bind 127.0.0.1 --port {0} --cluster-port {1} --cluster-config-file {0}.conf {flags}",
                ports[0], ports[1]
            )
            .split_whitespace(),
        );
        let server = Foreign { port: ports[0], _process: Process::start(command.current_dir(site.dir())) };
        wait_for(product, || connect(([127, 0, 0, 1], server.port).into())?.command(&["PING"]));
        server
    }

    fn connect(&self) -> Client {
        Client::connect(([127, 0, 0, 1], self.port).into())
    }

    fn run(&self, script: &str) -> String {
        let (mut connection, mut last) = (self.connect(), String::new());
        for line in script.split(['|', '\n']) {
            let reply = connection.say(line);
            assert!(!matches!(reply, Value::Error(_)), "{line}: {reply}");
            last = reply.to_string();
        }
        last
    }
}

#[test]
#[ignore = "needs Redis 8 and Valkey 9: .ci/run foreign"]
fn redis_and_valkey_dumps_are_imported_from_a_file_and_a_pipe_and_both_load_ours() {
    for product in PRODUCTS {
        let site = Site::new();
        let server = Foreign::start(&site, product, "--repl-diskless-sync-delay 0");
        let mut untimed = contents::fill(&mut server.connect(), 5);
        untimed.extend(contents::add_collections(&mut server.connect(), false));
        // Valkey pipes an old format, which lacks the new types.
        let piped = Command::new(format!("{product}-cli"))
            .args(["-p", &server.port.to_string(), "--rdb", "-"])
            .output();
        fs::write(site.path("piped.rdb"), piped.unwrap().stdout).unwrap();
        server.run("FLUSHALL");
        let mut timed = contents::fill(&mut server.connect(), 5);
        timed.extend(contents::add_collections(&mut server.connect(), true));
        server.run(OF_BOTH);
        server.run(if product == "redis" { OF_REDIS } else { "PING" });
        eventually(|| server.run("INFO persistence").contains("rdb_bgsave_in_progress:0"));
        server.run("SAVE");
        if product == "redis" {
            // An import gives the entry that `XNACK` has released to this consumer. The file lacks it.
            server.connect().command(&["XGROUP", "CREATECONSUMER", "s", "g", ""]).unwrap();
        }
        timed.insert((0, b"s".into()), (super::collections::checksum(&mut server.connect(), b"s"), -1));
        let (address, own_format) =
            (format!("redis://127.0.0.1:{}", server.port), product.replace("redis", "rdb"));
        for (source, filled, format) in
            [(&*address, &timed, ""), ("dump.rdb", &timed, &*own_format), ("piped.rdb", &untimed, "rdb")]
        {
            let node = site.start("a", &["--memory-only"]);
            let import = measure(&site, &format!("import {source} --allow types --to {}", node.redis_url()));
            import
                .run
                .is(0, if source == "piped.rdb" || product != "redis" { &[] } else { &["1 of type array"] });
            let found = contents::read([node.connect()]);
            if format.is_empty() {
                compare(source, contents::without_drift(found, filled, import.took), filled);
                continue;
            }
            compare(source, found, filled);
            site.run(&format!("export ours.rdb --format {format} --from {}", node.redis_url())).is(0, &[]);
            let loaded = Foreign::start(&site, product, "--dbfilename ours.rdb");
            eventually(|| matches!(loaded.connect().command(&["DBSIZE"]), Ok(Value::Int(_))));
            compare("our export", contents::read([loaded.connect()]), filled);
        }
    }
}

#[test]
#[ignore = "needs Redis 8 and Valkey 9: .ci/run foreign"]
fn without_dump_foreign_collections_are_read_in_pages() {
    for product in PRODUCTS {
        let site = Site::new();
        let (server, node) = (Foreign::start(&site, product, ""), site.start("a", &["--memory-only"]));
        let filled = contents::add_collections(&mut server.connect(), true);
        let rules = "~* +@read +@connection +@transaction +info +function|list -dump -memory";
        assert_eq!(
            server.connect().say(&format!("ACL SETUSER reader on >secret {rules}")).to_string(),
            "+OK"
        );
        let line =
            format!("import redis://reader:secret@127.0.0.1:{} --to {}", server.port, node.redis_url());
        let import = measure(&site, &line);
        import.run.is(0, &["10 keys"]);
        compare(
            product,
            contents::without_drift(contents::read([node.connect()]), &filled, import.took),
            &filled,
        );
    }
}

#[test]
#[ignore = "needs Redis 8 and Valkey 9: .ci/run foreign"]
fn dump_payloads_are_exchanged_with_redis_and_valkey() {
    for product in PRODUCTS {
        let site = Site::new();
        let (server, node) = (Foreign::start(&site, product, ""), site.start("a", &["--memory-only"]));
        let (mut theirs, mut ours) = (server.connect(), node.connect());
        ours.command(&["SELECT", "7"]).unwrap();
        // Redis does not read Valkey's encoding of deadlines, which `DUMP` has.
        for timed in [true, false] {
            server.run("FLUSHALL | SELECT 7 | SADD numbers 1 -70000 | SET string 12345");
            contents::add_collections(&mut theirs, timed);
            let filled = contents::read([server.connect()]);
            let copy = |from: &mut Connection, to: &mut Connection| {
                for ((_, key), (_, expires)) in &filled {
                    let Value::Bulk(payload) = from.command(&[b"DUMP", &key[..]]).unwrap() else { panic!() };
                    let end = expires.max(&0).to_string();
                    let words = [&b"RESTORE"[..], key, end.as_bytes(), &payload, b"ABSTTL", b"REPLACE"];
                    assert_eq!(to.command(&words).unwrap().to_string(), "+OK", "{}", key.escape_ascii());
                }
            };
            copy(&mut theirs, &mut ours);
            compare("their payloads", contents::read([node.connect()]), &filled);
            if product == "valkey" || !timed {
                copy(&mut ours, &mut theirs);
                compare("our payloads", contents::read([server.connect()]), &filled);
            }
        }
    }
}

#[test]
#[ignore = "needs Redis 8 and Valkey 9: .ci/run foreign"]
fn no_part_of_an_append_only_file_is_imported() {
    for product in PRODUCTS {
        let site = Site::new();
        let (server, node) =
            (Foreign::start(&site, product, "--appendonly yes --appendfsync always"), site.start("a", &[]));
        server.run("SET a old | BGREWRITEAOF");
        eventually(|| server.run("INFO persistence").contains("aof_rewrite_in_progress:0"));
        server.run("SET a new");
        let files = fs::read_dir(site.path("appendonlydir")).unwrap().map(|file| file.unwrap().path());
        for path in files.chain([site.path("appendonlydir")]) {
            site.run(&format!("import {} --to {}", path.display(), node.redis_url())).is(5, &["append-only"]);
        }
        assert!(contents::read([node.connect()]).is_empty());
    }
}

#[test]
#[ignore = "needs Redis 8 and Valkey 9: .ci/run foreign"]
fn foreign_clusters_are_imported_into_ours() {
    budget::reserve(8);
    for product in PRODUCTS {
        let site = Site::new();
        let servers = [(); 3].map(|()| Foreign::start(&site, product, "--cluster-enabled yes"));
        let addresses = servers.each_ref().map(|server| format!("127.0.0.1:{}", server.port));
        let created = Command::new(format!("{product}-cli"))
            .args(["--cluster-yes", "--cluster", "create"])
            .args(&addresses)
            .output();
        assert!(created.as_ref().unwrap().status.success(), "{created:?}");
        eventually(|| servers.iter().all(|server| server.run("CLUSTER INFO").contains("cluster_state:ok")));
        let mut filled = contents::Contents::new();
        for mut connection in servers.iter().map(Foreign::connect) {
            for key in (0..1500).map(|n| format!("key:{n}")) {
                // The others answer MOVED.
                connection.command(&["SET", &key, &key]).unwrap();
                filled.insert((0, key.clone().into_bytes()), (crc32fast::hash(key.as_bytes()), -1));
            }
        }
        let ours = Deployment::start(&site, Topology::TwoSets);
        site.run(&format!("import redis://{} --to {}", addresses[1], ours.entry().redis_url()))
            .is(0, &["1500 keys"]);
        compare(product, ours.contents(), &filled);
    }
}
