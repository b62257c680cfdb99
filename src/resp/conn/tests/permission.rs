//! The parts of the permission check that need a session: the rate limit, the reply and `ACL LOG`.

use super::*;
use crate::resp::{
    acl::{
        permission::{Context, Request, check_in},
        rules::{Permissions, Selector},
    },
    command::table::find,
    wire::reply::Reply,
};

impl Direct {
    fn reply(&mut self, line: &str) -> String {
        String::from_utf8_lossy(&self.ask(line.split(' ')).replies).into_owned()
    }
}

#[tokio::test]
async fn the_rate_limit_applies_to_a_client_with_all_permissions_but_not_to_its_handshake() {
    let mut direct = Direct::open().await;
    direct.run(["GET", "a"]);
    direct.shared.node.access().set_rate_limit(Some(1));
    assert!((0..100).any(|_| direct.reply("GET a").contains("requests per second")));
    direct.run(["HELLO"]);
}

#[tokio::test]
async fn a_refusal_has_the_code_of_its_context_and_is_logged() {
    let Direct { shared, session, .. } = &mut Direct::open().await;
    let selectors = vec![Selector::stored("+@all -del ~a db=0")];
    session.permissions = Permissions { name: "ann".into(), selectors, ..Permissions::default() }.into();
    for (context, line, text, logged) in [
        (Context::TopLevel, "GET b", "NOPERM No permissions to access a key", ["key", "toplevel", "b"]),
        (Context::TopLevel, "SELECT 1", "NOPERM No", ["database", "toplevel", "1"]),
        (Context::TopLevel, "FLUSHALL", "NOPERM No", ["database", "toplevel", "flushall"]),
        (Context::TopLevel, "SORT a BY *", "ERR BY option", ["command", "toplevel", "sort"]),
        (Context::Multi, "PUBLISH c x", "NOPERM No", ["channel", "multi", "c"]),
        (Context::Script, "DEL a", "ERR ACL failure in script: User ann", ["command", "lua", "del"]),
    ] {
        let mut words = OwnedArgs::default();
        line.split(' ').for_each(|word| words.push(word.as_bytes()));
        let request = Request { database: 0, command: find(&words.args()[0]).unwrap(), args: words.args() };
        let checked = check_in(context, shared, session, request);
        assert!(matches!(&checked, Err(Fail::Text(found)) if found.starts_with(text)), "{line}: {checked:?}");
        let mut log = Vec::new();
        shared.acl_log.write(1, shared.node.storage().now(), &mut Reply::new(&mut log, session.proto));
        let log = String::from_utf8(log).unwrap();
        let field = |name| log.lines().skip_while(|line| *line != name).nth(2).unwrap();
        assert_eq!(["reason", "context", "object"].map(field), logged);
    }
}
