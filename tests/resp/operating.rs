//! The commands that operators and their tools send.

use super::fixture::SOON;
use crate::{
    access::users::expect,
    support::{Node, wait::wait_up_to, wire::Value},
};

#[test]
fn tools_get_the_replies_that_they_read() {
    let server = Node::start(&["--redis-cluster"]);
    expect(
        &mut server.connect(),
        "é => unknown command 'é'
         CLIENT KILL USER nobody => No such user
         CLIENT KILL MAXAGE x => not an integer
         PUBSUB HELP => NUMSUB [<channel> ...]
         LOLWUT => Redis ver.
         MSET a 1 b 2 => OK
         CLUSTER COUNTKEYSINSLOT 15495 => 1
         CLUSTER GETKEYSINSLOT 15495 5 => a
         EVAL return(redis.call('wait',1,0)) 0 => 0
         SCRIPT LOAD return => 63143b6f8007b98c53ca2149822777b3566f9241
         SCRIPT SHOW 63143b6f8007b98c53ca2149822777b3566f9241 => return
         CONFIG SET lua-time-limit 20 commandlog-request-larger-than 100 => OK
         EVAL repeat\tuntil(false) 0 => longer than 20 ms
         SETRANGE long 2000000 x => 2000001
         GET long => x
         COMMANDLOG GET 1 large-reply => long
         COMMANDLOG LEN large-request => 0
         INFO everything => errorstat_ERR:count=4
         INFO everything => latency_percentiles_usec_mset:p50=",
    );
    assert_eq!(server.connect().say("MODULE LIST"), Value::Array(vec![]));
    let peak = server.info("used_memory");
    expect(&mut server.connect(), "FLUSHALL => OK");
    assert_eq!(server.info("used_memory_peak"), peak);
    wait_up_to(SOON, "a rate", || (server.info("instantaneous_ops_per_sec") != "0").then_some(()).ok_or(0));
}

#[test]
fn commands_that_wait_have_their_replies_in_a_transaction() {
    let server = Node::start(&[]);
    let (mut client, lines) = (
        server.connect(),
        ["SET a 1", "CONFIG GET databases", "FUNCTION LIST", "GET a", "CONFIG SET timeout x"],
    );
    let alone = lines.map(|line| client.say(line));
    client.say("MULTI");
    lines.iter().for_each(|line| drop(client.say(line)));
    assert_eq!(client.say("EXEC"), Value::Array(alone.into()));
}

#[test]
fn the_memory_limit_can_be_removed_and_set_again() {
    let server = Node::start(&["--max-memory", "none", "--eviction", "noeviction"]);
    let script = "CONFIG SET maxmemory 0 => OK\nCONFIG SET maxmemory 1mb => OK\nSETRANGE a 600000 x => 600001\nSETRANGE b 600000 x => OOM
                  CONFIG SET maxmemory 0 => OK\nSETRANGE b 600000 x => 600001";
    expect(&mut server.connect(), script);
    assert_eq!(server.info("maxmemory"), "0");
}

#[test]
fn idle_connections_are_closed_and_idle_keys_have_an_age() {
    let server = Node::start(&["--eviction", "allkeys-lru"]);
    let [mut blocked, mut idle] = [(); 2].map(|()| server.connect());
    blocked.send("BLPOP jobs 0\r\n");
    expect(&mut idle, "MSET old 1 used 1 => OK\nCONFIG SET timeout 1 => OK");
    assert!(idle.is_closed());
    wait_up_to(SOON, "ages", || {
        let mut client = server.connect();
        let ages = ["GET used", "OBJECT IDLETIME used", "OBJECT IDLETIME old"].map(|line| client.say(line));
        matches!(ages, [_, Value::Int(0), Value::Int(2..)]).then_some(()).ok_or(format!("{ages:?}"))
    });
    server.connect().say("LPUSH jobs mail");
    assert!(blocked.next().to_string().contains("mail"));
}

#[test]
fn a_monitor_sees_the_calls_of_a_script() {
    let server = Node::start(&[]);
    let mut monitor = server.connect();
    monitor.say("MONITOR");
    server.connect().run(&["EVAL", "return redis.call('get','a')", "0"]);
    for wanted in [r#""return redis.call('get','a')" "0""#, r#"[0 lua] "get" "a""#] {
        assert!(matches!(monitor.next(), Value::Simple(line) if line.ends_with(wanted)), "{wanted}");
    }
}

#[test]
fn migrate_deletes_only_what_the_target_has_and_shutdown_stops_cleanly() {
    let (mut from, to) = (Node::start(&[]), Node::start(&["--requirepass", "pw"]));
    let migrate = format!("MIGRATE 127.0.0.1 {}", to.resp.port());
    let script = format!(
        "SET a 1 EX 1000 => OK\nRPUSH l x y => 2
         {migrate} none 0 50000 => NOKEY\n{migrate} a 0 50000 => NOAUTH
         {migrate} a 3 50000 COPY AUTH pw => OK\n{migrate} a 3 50000 AUTH pw => BUSYKEY\nEXISTS a l => 2
         {migrate}  3 50000 REPLACE AUTH2 default pw KEYS a l => OK\nEXISTS a l => 0"
    );
    let mut client = from.connect();
    expect(&mut client, &script);
    expect(&mut to.connect(), "AUTH pw => OK\nSELECT 3 => OK\nPERSIST a => 1\nLLEN l => 2");
    client.send("SHUTDOWN NOSAVE\r\n");
    assert!(client.is_closed());
    from.end().is(0, &[]);
}
