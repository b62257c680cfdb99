//! A node serves with a map that the cluster has changed since, and that it could not learn from its own set.
//!
//! Regression: it acknowledged writes for slots that another set owned, and those writes were lost.

use super::*;

/// Regression: each took its own answer for that of the other, and said that all was safe.
#[test]
fn two_sets_at_each_others_addresses_report_it_until_the_second_joins_again() {
    let Live { sets: [mut first, mut second], keys, .. } = Live::with(Security::Keys);
    first.kill();
    second.kill();
    std::mem::swap(&mut first.at, &mut second.at);
    first.serve();
    second.serve();
    eventually(|| first.health().contains("a node of replica set 1 has the address"));
    eventually(|| second.health().contains("a node of replica set 2 has the address"));

    second.set_flags(&["--join", &url(&first)]).restart();
    eventually(|| has(&first, &keys[1], "live") && has(&second, &keys[0], "live"));
    eventually(|| [&first, &second].iter().all(|node| !node.health().contains("has the address")));
}

#[test]
fn a_promoted_replica_takes_no_write_for_slots_that_have_moved() {
    for set in [1, 0] {
        let mut live = Live::with(Security::Keys);
        let [original, other] = live.sets.get_disjoint_mut([set, 1 - set]).unwrap();
        let keys = (0..100).map(|n| format!("key{n}"));
        let is_own = |key: &String| original.say(&format!("SET {key} live")) == "+OK";
        let keys = Vec::from_iter(keys.filter(is_own));
        let mut replica = live.site.start("replica", &["--replica-of", &url(original)]);
        eventually(|| has(&replica, keys.last().unwrap(), "live"));
        replica.kill();
        assert_eq!(post(original, &format!("/cluster/sets/{}?weight=3", 2 - set), "").status, 200);
        eventually(|| [&*original, other].iter().all(|node| map(node)["sets"][set]["slots"] == 4096));
        let moved = keys.iter().find(|key| other.say(&format!("SET {key} moved")) == "+OK").unwrap();
        original.kill();

        replica.serve();
        live.site.run(&format!("promote --force {}", url(&replica))).is(0, &[]);
        assert!(replica.say(&format!("SET {moved} lost")).starts_with('-'));
        let expected = if put(&replica, moved, "early") < 300 { "early" } else { "moved" };
        if set == 0 {
            other.set_flags(&["--join", &url(&replica)]).restart();
        }
        eventually(|| replica.is_ready() && map(&replica)["sets"][set]["slots"] == 4096);
        eventually(|| lists(other, set, &replica));
        assert!(has(other, moved, expected));
    }
}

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

#[test]
fn a_recovered_first_set_is_fenced_when_its_old_members_answer_again() {
    let mut live = Cluster::of(&[3, 1], &[]);
    let key = live.key_of_set(1);
    live[0].kill();
    live[1..].iter().for_each(|node| node.signal("STOP"));
    let mut recovered = live.site.node(&live[0].data_dir, &[]);
    recovered.run_offline("cluster recover --accept-data-loss").is(0, &[]);
    let advertise = format!("--advertise={}", url(&recovered));
    recovered.set_flags(&[&advertise]).serve();
    eventually(|| lists(&recovered, 0, &recovered));
    live[1..].iter().for_each(|node| node.signal("CONT"));
    eventually(|| recovered.health().contains(REFUSED) && put(&recovered, &key, "lost") == 503);
}

#[test]
fn a_single_successor_of_the_first_set_drops_the_lost_members_from_the_map() {
    let mut live = Cluster::of(&[3, 1], &[]);
    let key = live.key_of_set(1);
    live[..3].iter_mut().for_each(Node::kill);
    recover_alone(&mut live[0]);
    eventually(|| map(&live[3])["sets"][0]["nodes"].as_array().unwrap().len() == 1);
    eventually(|| put(&live[3], &key, "later") < 300);

    // The map would otherwise make the lost member look like the original of a copy.
    live[1].serve();
    eventually(|| live[1].health().contains(REPLACED));
    let headline = live[1].status()["verdict"]["findings"][0].to_string();
    assert!(headline.contains(REPLACED), "{headline}");
    live[0].restart();
    eventually(|| has(&live[3], &key, "later"));
}

/// The successor may have given it slots that the original serves too.
#[test]
fn a_set_whose_old_join_leads_to_a_replaced_first_set_serves_no_key_until_the_successor_returns() {
    let mut live = Live::with(Security::Keys);
    let mut successor = replace_and_kill(&mut live, 0);
    let [original, second] = &mut live.sets;
    second.kill();
    original.serve();
    // At its old address, the original would ask it first, and step down.
    second.renumber();
    second.set_flags(&["--join", &url(original)]).serve();
    second.says(REFUSED);
    assert_eq!(put(second, &live.keys[1], "lost"), 503);
    original.kill();
    assert_eq!(put(second, &live.keys[1], "lost"), 503);
    successor.serve();
    eventually(|| put(second, &live.keys[1], "last") < 300);
}

/// Regression: it asked only at its startup, served old values, and advised to start the other old members.
#[test]
fn a_replaced_member_without_a_quorum_stops_serving_once_another_set_answers() {
    let mut live = Cluster::plan(&Site::with(Security::TlsAndKeys), &[1, 3], &[]).start();
    let key = live.key_of_set(2);
    replace_by_copy(&mut live, &key);
    live[0].kill();
    live[1].serve();
    live[1].wait_status("no quorum", |status| status["verdict"].to_string().contains("1 of 3"));
    live[0].serve();
    eventually(|| live[1].status()["verdict"]["findings"][0].to_string().contains(REPLACED));
    assert_eq!(live[1].ask("GET", &key_target(&key), &[ONE], b"").unwrap().status, 503);
}
