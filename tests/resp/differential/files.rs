//! Dump files between this server and a real redis-server: each loads what the other has saved.

use std::fs;

use super::{compare::is_same, peer::Redis};
use crate::{
    import::files::{contents, fill},
    resp::generate::Words,
    support::{
        Node,
        wire::{Client, ValueExt, words},
    },
};

#[test]
#[ignore = "needs redis-server: .ci/run differential"]
fn redis_loads_an_export() {
    let server = Node::start(&["--memory-only"]);
    fill(&mut server.connect());
    server.site.run(&format!("export dump.rdb --from {}", server.resp)).is(0, &["exported 1211 keys"]);
    let redis = Redis::with(&["--dir", server.site.dir().to_str().unwrap()]);
    let loaded = contents(&mut Client::connect(redis.address));
    assert!(loaded == contents(&mut server.connect()), "redis-server has {} other keys", loaded.len());
}

/// Small and large values of every type: Redis stores them in different forms.
const OTHERS: &str = "
    RPUSH list:1 a b 3 | SADD set:1 1 2 3 | SADD set:2 a b | ZADD zset:1 1.5 a inf b | HSET hash:1 a 1 b 2
    XADD stream:1 1-1 a 1 | XADD stream:1 2-1 a 2 | XGROUP CREATE stream:1 g 0 | XREADGROUP GROUP g c COUNT 1 STREAMS stream:1 >
    CONFIG SET list-max-listpack-size 1 | CONFIG SET set-max-intset-entries 1 | CONFIG SET hash-max-listpack-entries 1
    CONFIG SET zset-max-listpack-entries 1 | CONFIG SET stream-node-max-entries 1
    RPUSH list:2 a b 3 | SADD set:3 1 2 3 | ZADD zset:2 1.5 a inf b | HSET hash:2 a 1 b 2
    XADD stream:2 1-1 a 1 | XADD stream:2 2-1 a 2 | SETBIT last 7 1";
const READS: &str = "
    LRANGE list:1 0 -1 | LRANGE list:2 0 -1 | SMEMBERS set:1 | SMEMBERS set:2 | SMEMBERS set:3 | HGETALL hash:1 | HGETALL hash:2
    | ZRANGE zset:1 0 -1 WITHSCORES | ZRANGE zset:2 0 -1 WITHSCORES | XRANGE stream:1 - + | XRANGE stream:2 - +
    | XPENDING stream:1 g | XINFO GROUPS stream:1";

#[test]
#[ignore = "needs redis-server: .ci/run differential"]
fn an_import_reads_what_redis_has_saved() {
    for policy in ["noeviction", "allkeys-lru", "allkeys-lfu"] {
        let server = Node::start(&["--memory-only"]);
        let redis =
            Redis::with(&["--dir", server.site.dir().to_str().unwrap(), "--maxmemory-policy", policy]);
        let mut client = Client::connect(redis.address);
        fill(&mut client);
        for line in OTHERS.lines().flat_map(|line| line.split('|')).filter(|line| !line.trim().is_empty()) {
            let reply = client.say(line);
            assert!(!reply.is_error(), "{line}: {reply}");
        }
        let library = "#!lua name=l\nredis.register_function('f', function() return 1 end)";
        assert_eq!(client.run(&["FUNCTION", "LOAD", library]).text(), "l");
        assert_eq!(client.say("SAVE").to_string(), "+OK");
        // The long values are compressed.
        assert!(fs::metadata(server.site.path("dump.rdb")).unwrap().len() < 50_000);
        server
            .site
            .run(&format!("import dump.rdb --to {}", server.resp))
            .is(0, &["copied         1223 keys"]);
        let mut ours = server.connect();
        // `fill` has left the other client there.
        ours.say("SELECT 15");
        for line in READS.split('|') {
            let args: Words = words(line).into_iter().map(String::into_bytes).collect();
            let (ours, theirs) = (ours.run(&args), client.run(&args));
            assert!(!theirs.items().is_empty() && is_same(&args, &ours, &theirs), "{policy}: {line}: {ours}");
        }
        assert!(contents(&mut server.connect()) == contents(&mut client), "{policy}");
    }
}
