//! A script has the rights of its caller, and nothing else of other callers.

use super::{add, with_key};
use crate::{
    resp::scripts::eval,
    support::{security::ADMIN_KEY, wire::ValueExt},
};

#[test]
fn a_script_and_a_function_reach_only_what_their_caller_may() {
    let server = with_key();
    let shop = add(&server, "--name shop --role write --prefix shop: --databases 0");
    let board = add(&server, "--name board --role read");
    let [mut admin, mut shop, mut board] =
        [ADMIN_KEY, &shop, &board].map(|key| server.connect_with(Some(key)).unwrap());
    assert_eq!(eval(&mut shop, "return redis.call('incr', 'shop:' .. 1)"), ":1");
    for call in [
        "'get', 'secret'",
        "'keys', '*'",
        "'select', 1",
        "'flushdb'",
        "'publish', 'news', 1",
        "'sort', 'shop:l', 'get', '*'",
    ] {
        assert!(eval(&mut shop, &format!("return redis.call({call})")).starts_with("-NOPERM"), "{call}");
        assert_eq!(eval(&mut shop, &format!("return redis.acl_check_cmd({call})")), "nil", "{call}");
    }
    assert_eq!(board.run(&["EVAL_RO", "return redis.call('get', 'shop:1')", "0"]).text(), "1");
    assert!(board.run(&["EVAL_RO", "return redis.call('del', 'shop:1')", "0"]).text().starts_with("NOPERM"));
    assert!(
        admin
            .run(&["EVAL_RO", "return redis.call('publish', 'news', 1)", "0"])
            .to_string()
            .contains("read-only scripts")
    );

    let swap = "#!lua name=l\nlocal kept redis.register_function('swap', function(_, args) local old = kept kept = args[1] return old end)";
    assert!(shop.run(&["FUNCTION", "LOAD", swap]).text().starts_with("NOPERM"));
    assert_eq!(admin.run(&["FUNCTION", "LOAD", swap]).text(), "l");
    assert_eq!(
        ["secret", "again"].map(|word| admin.run(&["FCALL", "swap", "0", word]).to_string()),
        ["nil", "\"secret\""]
    );
    assert_eq!(shop.say("FCALL swap 0 mine").to_string(), "nil");

    assert_eq!(admin.say("ACL USERS").to_string(), "[\"operator\", \"shop\", \"board\", \"default\"]");
    assert_eq!(
        shop.say("ACL LIST").to_string(),
        "[\"user shop on sanitize-payload ~shop:* resetchannels &shop:* db=0 +@all -@admin\"]"
    );
    assert!(shop.say("CLIENT PAUSE 1").text().starts_with("NOPERM"));
    assert_eq!(admin.say("CLIENT KILL USER shop").int(), 1);
}
