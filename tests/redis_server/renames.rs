//! `rename-command`. `tests/e2e/switch` compares it with a real Redis.

use super::{commands, refused, site, start};

const RENAMES: &str = "rename-command FLUSHALL ''\nrename-command config s3cret\nrename-command DEBUG ''\n\
    rename-command set put\nrename-command put store\nrename-command eval_ro look\nrename-command exec run\n\
    rename-command blpop await";

#[test]
fn a_command_has_only_its_new_name_for_clients_transactions_and_scripts() {
    let node = start(&site(&[("r.conf", RENAMES)]), "--slowlog-log-slower-than 0");
    let mut client = node.connect();
    for (line, reply) in [
        ("STORE k 1", "+OK"),
        ("SET k 2", "-ERR unknown command 'SET'"),
        ("put k 2", "-ERR unknown command 'put'"),
        ("FlushAll", "-ERR unknown command 'FlushAll'"),
        ("CONFIG GET port", "-ERR unknown command 'CONFIG'"),
        ("s3cret SET timeout 77", "+OK"),
        ("MULTI", "+OK"),
        ("store k 3", "+QUEUED"),
        ("s3cret GET timeout", "+QUEUED"),
        ("run", "77"),
        ("MULTI", "+OK"),
        ("FLUSHALL", "-ERR unknown command"),
        ("EXEC", "-ERR unknown command"),
        ("run", "-EXECABORT"),
        ("EVAL return(redis.call('flushall')) 0", "Unknown command called from script"),
        ("EVAL return(redis.call('store','k',4)) 0", "+OK"),
        ("look return(redis.call('store','k',5)) 0", "not allowed from read-only scripts"),
        ("await list 0.01", "nil"),
        ("GET k", "4"),
        ("COMMAND GETKEYS store key 1", "key"),
        ("COMMAND GETKEYS set key 1", "Invalid command"),
        ("ACL SETUSER shop on nopass ~* +@all -set -flushall", "+OK"),
        ("ACL DRYRUN shop store k 1", "no permissions to run"),
        ("AUTH shop any", "+OK"),
        ("store k 6", "-NOPERM"),
    ] {
        let said = client.say(line).to_string();
        assert!(said.contains(reply), "{line}: {said}");
    }
    let shown = ["COMMAND LIST", "COMMAND", "COMMAND DOCS"].map(|line| node.say(line)).concat();
    assert!(shown.contains("flushdb") && !shown.contains("flushall"));
    let shown = shown + &node.say("SLOWLOG GET -1") + &node.say("INFO everything") + &node.output();
    assert!(!shown.contains("s3cret"));
}

#[test]
fn an_append_only_file_has_new_and_original_names() {
    let aof = commands("wipe; SET gone 1; wipe; MULTI; store a 1; EXEC; SET b 2");
    let site = site(&[
        ("r.conf", "rename-command set store\nrename-command flushall wipe"),
        ("appendonly.aof", &aof),
    ]);
    let node = start(&site, "--appendonly yes");
    assert_eq!(["a", "b", "gone"].map(|key| node.get(key)), [Some(b"1".to_vec()), Some(b"2".to_vec()), None]);
}

#[test]
fn an_invalid_rename_is_refused_without_showing_the_secret_name() {
    for (text, why) in [
        ("rename-command flushal s3cret", "no such command"),
        ("rename-command get s3cret\nrename-command get other", "no such command"),
        ("rename-command get s3cret\nrename-command set S3CRET", "another command has the new name"),
        ("rename-command get set", "another command has the new name"),
        ("rename-command s3cret", "it takes a command"),
    ] {
        assert!(!refused(&site(&[("r.conf", text)]), "").is(2, &[why]).text().contains("s3cret"));
    }
}
