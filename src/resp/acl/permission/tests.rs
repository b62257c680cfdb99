//! Tables of allowed and denied requests, for API keys and for users.

use super::*;
use crate::{
    node::users::User,
    resp::{command::table::find, wire::request::OwnedArgs},
};

fn key(right: Right, prefix: &str, databases: &[u16]) -> Permissions {
    let grant = Grant { name: "shop".into(), right, prefix: prefix.into(), databases: databases.into() };
    Permissions::of_key(grant.into())
}

/// A user whose selectors are separated by semicolons.
fn user(rules: &str) -> Permissions {
    let selectors = rules.split("; ").map(str::to_owned).collect();
    Permissions::of_user("ann", &User { selectors, ..User::default() })
}

/// The text of `ACL DRYRUN` if the request is denied.
fn refusal(permissions: &Permissions, line: &str, database: u16) -> Option<String> {
    let mut words = OwnedArgs::default();
    line.split(' ').for_each(|word| words.push(word.as_bytes()));
    let request = Request { database, command: find(&words.args()[0]).expect(line), args: words.args() };
    request.decide(permissions).err().map(|denial| request.explain(permissions, denial, true))
}

/// Checks requests in database 0, which are separated by semicolons.
#[track_caller]
fn assert_decides(permissions: &Permissions, allowed: &str, denied: &str) {
    for (lines, is_allowed) in [(allowed, true), (denied, false)] {
        for line in lines.split_terminator("; ") {
            let refusal = refusal(permissions, line, 0);
            assert_eq!(refusal.is_none(), is_allowed, "{line}: {refusal:?} {permissions:?}");
        }
    }
}

/// Whether a client with a key for `app:` in databases 0 and 3 may run this.
fn may(line: &str, database: u16) -> bool {
    may_with("app:", line, database)
}

fn may_with(prefix: &str, line: &str, database: u16) -> bool {
    refusal(&key(Right::Writer, prefix, &[0, 3]), line, database).is_none()
}

#[test]
fn a_limited_key_reaches_only_its_part_of_the_data() {
    for line in [
        "GET app:1",
        "MGET app:1 app:2",
        "MSET app:1 x app:2 y",
        "EVAL script 1 app:1 other",
        "EVAL script 0",
        "MSETEX 1 app:1 v EX 5",
        "SCAN 0 MATCH app:*",
        "KEYS app:1*",
        "SELECT 3",
        "PING",
        "MULTI",
        "RENAME app:1 app:2",
        "COPY app:1 app:2 REPLACE",
        "OBJECT ENCODING app:1",
        "MEMORY USAGE app:1",
        "SUBSCRIBE app:news",
        "SUBSCRIBE +switch-master",
        "SENTINEL MASTERS",
        "PUBLISH app:news hi",
    ] {
        assert!(may(line, 0), "{line}");
    }
    for line in [
        "GET other",
        "MGET app:1 other",
        "MSET app:1 x other y",
        "EVAL script 1 other",
        "MSETEX 2 app:1 v other v",
        "SCAN 0",
        "SCAN 0 MATCH *",
        "SCAN 0 MATCH app:* MATCH *",
        "KEYS ap*",
        "SELECT 1",
        "RENAME app:1 other",
        "MOVE app:1 1",
        "COPY app:1 app:1 DB 1",
        "COPY app:1 app:1 REPLACE DB 1",
        "SWAPDB 0 1",
        "FLUSHALL",
        "FLUSHDB",
        "RANDOMKEY",
        "OBJECT ENCODING other",
        "MEMORY USAGE other",
        "SUBSCRIBE other",
        "PSUBSCRIBE ?*",
        "PUBLISH other hi",
        "PUBSUB CHANNELS",
    ] {
        assert!(!may(line, 0), "{line}");
    }
    assert!(!may("GET app:1", 1) && !may("SCAN 0 MATCH app:*", 1) && may("PING", 1));
}

#[test]
fn a_key_hears_the_keyspace_channels_of_its_own_keys() {
    assert!(may("PSUBSCRIBE __keyspace@0__:app:*", 0));
    for line in
        ["PSUBSCRIBE __keyspace@0__:*", "PSUBSCRIBE __keyspace@1__:app:*", "PSUBSCRIBE __keyspace@*__:app:*"]
    {
        assert!(!may(line, 0), "{line}");
    }
}

/// Notifications name the keys of all databases.
#[test]
fn a_key_for_some_databases_hears_nothing_of_the_others() {
    for line in ["SUBSCRIBE news", "PSUBSCRIBE news*", "PUBLISH news hi", "SUBSCRIBE _"] {
        assert!(may_with("", line, 0), "{line}");
    }
    for line in [
        "SUBSCRIBE __keyevent@1__:set",
        "PSUBSCRIBE ?*",
        "PSUBSCRIBE news _[_]key*",
        "PUBLISH __keyspace@1__:a x",
    ] {
        assert!(!may_with("", line, 0), "{line}");
    }
}

#[test]
fn the_role_of_a_key_limits_its_commands() {
    assert_decides(&key(Right::Reader, "", &[]), "GET a; RANDOMKEY", "SET a v; SCRIPT FLUSH; ACL SETUSER a");
    assert_decides(&key(Right::Writer, "", &[]), "SET a v; SCRIPT FLUSH", "ACL SETUSER a; CONFIG SET a b");
    assert_decides(&key(Right::Writer, "app:", &[]), "SET app:1 v", "SCRIPT FLUSH");
    assert_decides(&key(Right::Admin, "", &[]), "ACL SETUSER a; FLUSHALL; IMPORT BEGIN", "");
    assert_decides(&key(Right::Admin, "app:", &[]), "GET app:1", "GET a; FLUSHALL; IMPORT BEGIN");
}

#[test]
fn a_key_with_only_a_prefix_crosses_databases_but_lists_no_other_keys() {
    assert_decides(
        &key(Right::Writer, "app:", &[]),
        "MOVE app:1 1; COPY app:1 app:2 DB 1; CLUSTER SLOTS; SCAN 0 COUNT 5 MATCH app:*",
        "CLUSTER GETKEYSINSLOT 1 1; CLUSTER COUNTKEYSINSLOT 1; DBSIZE; MEMORY STATS; SORT app:1 GET *",
    );
}

#[test]
fn a_key_with_only_databases_lists_their_keys_but_does_not_cross_them() {
    assert_decides(
        &key(Right::Writer, "", &[0, 3]),
        "CLUSTER GETKEYSINSLOT 1 1; CLUSTER COUNTKEYSINSLOT 1; RANDOMKEY; SCAN 0; COPY a b",
        "MOVE a 3; COPY a b DB 3; SWAPDB 0 3",
    );
}

#[test]
fn a_limited_key_hears_the_filtered_channels_but_cannot_publish_there() {
    assert_decides(
        &key(Right::Writer, "app:", &[0]),
        "SUBSCRIBE __redis__:invalidate; PSUBSCRIBE *",
        "PUBLISH __redis__:invalidate x; PUBLISH +switch-master x; PUBLISH __keyspace@0__:app:1 x; SUBSCRIBE *",
    );
}

#[test]
fn a_client_without_permissions_can_only_log_in() {
    assert_decides(&Permissions::default(), "AUTH secret; HELLO 3", "GET a; INFO");
}

#[test]
fn the_last_matching_rule_decides_on_a_command() {
    for (rules, allowed, denied) in [
        ("+get", "GET a", "GETDEL a; SET a v"),
        ("+getdel", "GETDEL a", "GET a"),
        ("+@read -get", "STRLEN a", "GET a; SET a v"),
        ("-get +@read", "GET a", "SET a v"),
        ("+@all -@write +set", "GET a; SET a v", "DEL a"),
        ("+get -@all", "", "GET a"),
        ("-get +@all -del", "GET a", "DEL a; IMPORT BEGIN"),
        ("+config|get", "CONFIG GET a; config get a", "CONFIG SET a b"),
        ("+config -config|set", "CONFIG GET a", "CONFIG SET a b"),
        ("+select|1", "SELECT 1", "SELECT 10"),
        ("+@all rule-of-a-later-release", "", "GET a"),
    ] {
        assert_decides(&user(&format!("~* {rules}")), allowed, denied);
    }
}

#[test]
fn a_command_needs_read_or_write_permission_for_each_key_as_it_uses_it() {
    let user = user("+@all %R~r* %W~w* ~both");
    for (allowed, denied) in [
        ("GET r; MGET r both", "GET w; MGET r w"),
        ("EXISTS r w", "EXISTS other"),
        ("SET w v; SET w GET; DEL w; LPUSH w v", "SET r v; DEL w r; LPUSH r v"),
        ("SET both v GET", "SET w v GET; SET w v IFEQ old; SET r v GET"),
        ("INCR both; LPOP both", "INCR r; INCR w; LPOP r; LPOP w"),
        ("BITFIELD r GET u8 0", "BITFIELD r SET u8 0 1; BITFIELD r INCRBY u8 0 1; BITFIELD w SET u8 0 1"),
        ("DELEX w; DELEX both IFEQ v", "DELEX r; DELEX w IFEQ v"),
        ("COPY r w; SUNIONSTORE w r r2", "COPY w w2; COPY r r2; SUNIONSTORE w r w2"),
        ("OBJECT ENCODING r", "OBJECT ENCODING other"),
    ] {
        assert_decides(&user, allowed, denied);
    }
}

#[test]
fn a_sort_pattern_needs_read_access_to_all_keys() {
    let patterns = "SORT a BY a*; SORT a GET # GET a*; SORT_RO a GET a*";
    assert_decides(&user("+@all ~a* %W~*"), "SORT a; SORT a BY nosort GET #; RPUSH a GET *", patterns);
    assert_decides(&user("+@all ~a* %R~*"), patterns, "");
}

#[test]
fn a_channel_must_match_a_rule_and_a_pattern_must_equal_one() {
    assert_decides(
        &user("+@all &news*"),
        "PUBLISH news1 x; SPUBLISH news1 x; SUBSCRIBE news1 news2; SSUBSCRIBE news1; PSUBSCRIBE news*; UNSUBSCRIBE a",
        "PUBLISH a news; SPUBLISH a x; SUBSCRIBE news1 a; SSUBSCRIBE a; PSUBSCRIBE news1*; PSUBSCRIBE *",
    );
    assert_decides(&user("+@all &*"), "PSUBSCRIBE a*; PUBLISH a x", "");
}

#[test]
fn a_user_reaches_no_data_of_another_database() {
    assert_decides(
        &user("+@all ~* &* db=0,3"),
        "GET a; SELECT 3; SWAPDB 0 3; MOVE a 3; COPY a b DB 3; COPY DB 1; FLUSHDB",
        "SELECT 1; SWAPDB 0 1; SWAPDB 1 0; MOVE a 1; COPY a b DB 1; COPY a b DB 3 DB 1; FLUSHALL; SYNC",
    );
    assert_decides(&user("+@all ~a"), "SELECT 1; FLUSHALL; SYNC", "");
}

#[test]
fn a_user_in_a_forbidden_database_runs_only_commands_without_data() {
    assert_decides(
        &user("+@all ~* &* db=3"),
        "PING; SELECT 3; PUBLISH a x; CLUSTER SLOTS; CONFIG GET a; MEMORY STATS; BGSAVE",
        "GET a; SET a v; MOVE a 3; COPY a b DB 3; DBSIZE; WATCH a; EVAL script 0; OBJECT ENCODING a; \
         MEMORY USAGE a; XINFO STREAM a; XGROUP DESTROY a g; CLUSTER GETKEYSINSLOT 1 1; CLUSTER COUNTKEYSINSLOT 1",
    );
}

#[test]
fn one_selector_must_permit_the_whole_request() {
    assert_decides(&user("+mget ~a; +mget +set ~b"), "MGET a; MGET b; SET b v", "MGET a b; SET a v");
}

#[test]
fn a_refusal_names_what_is_missing() {
    let (user, key) = (user("+@all -config ~a db=0; +ping db=0"), key(Right::Reader, "app:", &[0]));
    for (permissions, line, text) in [
        (&user, "CONFIG GET a", "User ann has no permissions to run the 'config|get' command"),
        (&user, "GET b", "User ann has no permissions to access the 'b' key"),
        (&user, "PUBLISH b x", "User ann has no permissions to access the 'b' channel"),
        (&user, "SELECT 1", "User ann has no permissions to access database 1"),
        (&user, "SORT a BY *", "BY option of SORT denied"),
        (&key, "SET app:1 v", "this needs the role write"),
        (&key, "GET b", "only for names that begin with app:"),
        (&key, "SELECT 1", "database"),
        (&key, "RANDOMKEY", "'randomkey' could reach data that the key of shop does not allow"),
    ] {
        let refusal = refusal(permissions, line, 0).expect(line);
        assert!(refusal.contains(text), "{line}: {refusal}");
    }
}
