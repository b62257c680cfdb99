//! Import mode, by the commands that the tool sends. `.ci/run switch` follows real servers.

use super::fixture::SOON;
use crate::{
    access::users::expect,
    grpc,
    support::{
        Node,
        wait::wait_up_to,
        wire::{Client, Value, ValueExt, request, words},
    },
};

fn begin(client: &mut Client) -> String {
    expect(client, "IMPORT BEGIN => OK");
    id(client)
}

fn id(client: &mut Client) -> String {
    let Value::Bulk(status) = client.say("IMPORT STATUS") else { panic!("no status") };
    serde_json::from_slice::<serde_json::Value>(&status).unwrap()["import"]["id"].as_str().unwrap().to_owned()
}

fn batch(client: &mut Client, id: &str, [from, to]: [&str; 2], commands: &str) -> String {
    let bytes = commands.split("; ").flat_map(|line| request(&words(line))).collect();
    client.run(&["IMPORTBATCH", id, "shard", from, to, &String::from_utf8(bytes).unwrap()]).to_string()
}

#[test]
fn a_batch_runs_once_and_whole_and_nothing_expires_until_the_end() {
    let mut server = Node::start(&[]);
    let id = &begin(&mut server.connect());
    let expired = "SET n 1 PXAT 5; SET gone 1 PXAT 5; HSET h f 1; HPEXPIREAT h 5 FIELDS 1 f";
    batch(&mut server.connect(), id, ["", "1"], expired);
    expect(&mut server.connect(), "EXISTS n h => 0\nSAVE => OK");
    server.restart();
    let client = &mut server.connect();
    for write in ["SET n 0", "INCR n", "LPUSH l a", "FLUSHALL", "EVAL redis.call('set','a',1) 0"] {
        expect(client, &format!("{write} => READONLY an import"));
    }
    assert_eq!(server.request("PUT", "/v1/keys/n", b"0").status, 409);
    let put = async { grpc::client(server.http).await.put(grpc::put("n", "0")).await };
    assert_eq!(
        tokio::runtime::Runtime::new().unwrap().block_on(put).unwrap_err().code(),
        tonic::Code::FailedPrecondition
    );
    assert!(server.health().contains("import mode"));
    assert!(batch(client, id, ["1", "2"], "INCR n; LPUSH n a").contains("WRONGTYPE"));
    let renewal = "INCR n; PERSIST n; HINCRBY h f 1; HPERSIST h FIELDS 1 f";
    batch(client, id, ["1", "2"], renewal);
    assert!(batch(client, id, ["1", "2"], renewal).contains("another position"));
    expect(
        client,
        &format!(
            "IMPORT COMPLETE {id} => OK\nIMPORT ABORT {id} => has ended\nIMPORT BEGIN => needs an empty target"
        ),
    );
    assert!(["2", ""].iter().all(|from| batch(client, id, [from, "3"], renewal).contains("has ended")));
    expect(client, "INCR n => 3\nHGET h f => 2");
    wait_up_to(SOON, "expiry", || (client.say("DBSIZE").int() == 2).then_some(()).ok_or("it has other keys"));
}

#[test]
fn a_full_target_refuses_a_batch_instead_of_evicting() {
    let server = Node::start(&["--max-items", "3", "--eviction", "allkeys-lru"]);
    let client = &mut server.connect();
    let id = &begin(client);
    batch(client, id, ["", "1"], "MSET a 1 b 1");
    assert!(batch(client, id, ["1", "2"], "SET c 1").contains("OOM"));
    expect(client, "EXISTS a b => 2");
}

#[test]
fn only_the_noted_attempt_completes_an_import() {
    let server = Node::start(&[]);
    let client = &mut server.connect();
    let id = &begin(client);
    expect(
        client,
        &format!(
            "IMPORT STOP => an import is running
            IMPORT COMPLETE {id} one => another cut-over
            IMPORT NOTE {id} cut-over two => OK
            IMPORT NOTE {id} cut-over three one => another run
            IMPORT COMPLETE {id} one => another cut-over
            SET a 1 => READONLY
            IMPORT COMPLETE {id} two => OK
            IMPORT COMPLETE {id} two => OK
            SET a 1 => OK"
        ),
    );
}

#[test]
fn a_stop_outlasts_a_restart_takes_no_batch_and_is_reversible() {
    let mut server = Node::start(&[]);
    expect(&mut server.connect(), "SET kept 1 => OK\nIMPORT REDELIVER => not stopped\nIMPORT STOP => OK");
    server.restart();
    let client = &mut server.connect();
    let id = &id(client);
    assert!(batch(client, id, ["", "1"], "FLUSHALL").contains("has ended"));
    assert!(server.health().contains("go-back --abort"));
    expect(
        client,
        &format!(
            "SET kept 2 => READONLY
            IMPORT BEGIN => writes are stopped
            IMPORT ABORT {id} => writes are stopped
            IMPORT COMPLETE {id} => writes are stopped
            IMPORT NOTE {id} stopped x => has ended
            IMPORT STOP => OK
            IMPORT RESUME => OK
            IMPORT RESUME => OK
            INCR kept => 2"
        ),
    );
}
