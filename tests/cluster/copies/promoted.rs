//! A read replica replaces the first set, whose address no other set can announce.

use super::{Live, has, promote, put, url};
use crate::support::wait::eventually;

#[test]
fn the_other_sets_find_the_successor_of_the_first_one_after_a_handover() {
    let Live { sets: [mut first, second], keys, site } = Live::start();
    let replica = site.start("replica", &["--replica-of", &url(&first)]);
    eventually(|| has(&replica, &keys[0], "live"));
    promote(&replica);
    eventually(|| put(&second, &keys[0], "later") < 300);
    first.kill();
    assert!(has(&second, &keys[0], "later"));
}

#[test]
fn the_successor_of_a_lost_first_set_warns_until_the_other_sets_join_it() {
    let Live { sets: [mut first, mut second], keys, site } = Live::start();
    let replica = site.start("replica", &["--replica-of", &url(&first)]);
    eventually(|| has(&replica, &keys[0], "live"));
    first.kill();
    promote(&replica);
    eventually(|| replica.health().contains("with --join"));
    second.set_flags(&["--join", &url(&replica)]).restart();
    eventually(|| has(&second, &keys[0], "live") && replica.run("status").code == Some(0));
}
