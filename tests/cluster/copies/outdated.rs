//! A node serves with a map that the cluster has changed since, and that it could not learn from its own set.
//!
//! Regression: it acknowledged writes for slots that another set owned, and those writes were lost.

use super::*;

#[test]
fn a_forgotten_set_takes_no_write_while_the_first_set_is_down() {
    for size in [1, 3] {
        let mut live = Cluster::of(&[1, size, 1], &[]);
        let (key, third) = (live.key_of_set(2), size + 1);
        live[1..third].iter_mut().for_each(Node::kill);
        eventually(|| live[0].run("cluster forget 2 --accept-data-loss").code == Some(0));
        eventually(|| map(&live[third])["sets"][2].is_null());
        live[0].kill();

        live[1..third].iter_mut().for_each(Node::spawn);
        live[1..third].iter_mut().for_each(|node| node.wait_serving());
        eventually(|| {
            let write = live[1].request("PUT", &key_target(&key), b"lost");
            assert_eq!(write.status, 503);
            write.text().contains(UNCONFIRMED)
        });
        live[0].serve();
        eventually(|| map(&live[1])["sets"][2].is_null());
    }
}

/// Regression: it checked its map only when a request arrived.
#[test]
fn a_forgotten_set_refuses_a_write_that_began_before_it_learnt_that() {
    let mut live = Cluster::of(&[1, 1, 1], &[]);
    let target = key_target(&live.key_of_set(2));
    live[1].kill();
    eventually(|| live[0].run("cluster forget 2 --accept-data-loss").code == Some(0));
    eventually(|| map(&live[2])["sets"][2].is_null());
    live[0].kill();
    live[2].kill();

    live[1].serve();
    let mut slow = connect(live[1].http).unwrap();
    let head = "Host: localhost\r\nExpect: 100-continue\r\nContent-Length: 4";
    slow.send(format!("PUT {target} HTTP/1.1\r\n{head}\r\n\r\n").as_bytes()).unwrap();
    assert_eq!(slow.reply(false).unwrap().status, 100);
    live[2].serve();
    eventually(|| live[1].health().contains(UNCONFIRMED));
    slow.send(b"lost").unwrap();
    let reply = slow.reply(false).unwrap();
    assert!(reply.status == 503 && reply.text().contains(UNCONFIRMED), "{}", reply.status);
}
