//! A wrong system clock changes no TTL unnoticed.

use std::{fs, sync::Arc};

use emberkeep_storage::{
    Clock, Components, Settings,
    internal::{
        SystemClock,
        sim::{clock::SimClock, disk::SimDisk},
    },
};

use super::{Item, Place};
use crate::{
    resp::fixture::Local,
    support::{Node, Site, wire::ValueExt},
};

const DAY_MS: i64 = 86_400_000;

fn server_with_skew(ahead_ms: i64) -> Local {
    let clock = SimClock::at(SystemClock.wall());
    clock.jump_wall(ahead_ms);
    let components =
        Components { vfs: Arc::new(SimDisk::new()), clock: Arc::new(clock), ..Components::os().unwrap() };
    Local::on(Settings::new("/data"), components)
}

#[test]
fn an_export_of_deadlines_by_a_wrong_clock_exits_with_1() {
    let expiring = [
        ("EXPIRE s 3600", -DAY_MS, "behind"),
        ("EXPIRE h 3600", DAY_MS, "ahead"),
        ("HEXPIRE h 3600 FIELDS 1 f", -DAY_MS, "behind"),
    ];
    for (expire, ahead_ms, word) in expiring {
        let (site, server) = (Site::new(), server_with_skew(ahead_ms));
        let export = || site.run(&format!("export all.ndjson --from {}", server.address));
        let mut client = server.connect();
        client.say("SET s v");
        client.say("HSET h f v");
        export().is(0, &["exported 2 keys"]);
        client.say(expire);
        export().is(1, &["exported 2 keys", "the clock of", word]);
    }
}

#[test]
fn an_import_of_deadlines_from_a_file_by_a_wrong_clock_exits_with_1() {
    let (site, server) = (Site::new(), server_with_skew(DAY_MS));
    let source = Node::start(&[]);
    source.connect().say("SET s v EX 3600");
    site.run(&format!("export all.ndjson --from {}", source.resp)).is(0, &[]);
    site.run(&format!("import all.ndjson --to {}", server.address)).is(1, &["the clock of", "ahead"]);
    fs::write(site.path("lasting.ndjson"), "{\"key\":\"k\",\"value\":\"v\"}\n").unwrap();
    site.run(&format!("import lasting.ndjson --to {}", server.address)).is(0, &[]);
}

#[test]
fn a_field_keeps_its_ttl_between_servers_whose_clocks_differ() {
    for ahead_ms in [-DAY_MS, DAY_MS] {
        let (site, source, target) = (Site::new(), server_with_skew(ahead_ms), Node::start(&[]));
        source.connect().say("HSETEX h EX 3600 FIELDS 1 f v");
        site.run(&format!("import redis://{} --to {}", source.address, target.resp)).is(0, &[]);
        let ttl = target.connect().say("HTTL h FIELDS 1 f").items()[0].int();
        assert!((3500..=3601).contains(&ttl), "ahead_ms={ahead_ms} ttl={ttl}");
    }
}

#[test]
fn no_deadline_goes_to_a_primary_whose_clock_differs_from_that_of_the_named_node() {
    let (place, primary) = (Place::new(), Node::start(&[]));
    place.target.lock().primary = Some(primary.resp.port());
    place.source.put(0, "lasting", Item::text("v"));
    place.import(&[]).is(0, &["copied         1 key"]);
    place.source.put(0, "session", Item { left: 3_600_000, ..Item::text("v") });
    place.import(&[]).is(5, &["the clock of", "behind"]);
    assert_eq!(primary.connect().say("EXISTS session").int(), 0);
}

#[test]
fn a_jump_of_the_clock_of_the_target_is_reported_also_by_a_resumed_import() {
    let place = Place::new();
    place.target.lock().has_clock_jump = true;
    place.source.put(0, "session", Item { left: 60_000, ..Item::text("v") });
    place.import(&["--retries", "0"]).is(5, &["has jumped"]);
    place.import(&[]).is(1, &["has jumped", "--overwrite"]);
    place.import(&["--overwrite"]).is(0, &[]);
}

#[test]
fn a_jump_is_reported_if_the_connection_ends_before_the_clock_is_read_again() {
    for (left, code, words) in [(60_000, 1, "has jumped"), (-1, 0, "copied")] {
        let import = |cut_after| {
            let place = Place::new();
            place.target.lock().has_clock_jump = true;
            place.target.lock().cut_after = cut_after;
            place.source.put(0, "session", Item { left, ..Item::text("v") });
            place.import(&[]).is(code, &[words]);
            place.target.lock().seen.iter().position(|command| command.starts_with("SET")).unwrap()
        };
        import(Some(import(None) + 1));
    }
}

#[test]
fn a_server_that_refuses_time_is_asked_with_info() {
    let place = Place::new();
    place.target.lock().refuses_time = true;
    place.target.put(0, "session", Item { left: 60_000, ..Item::text("v") });
    place.site.run(&format!("export all.ndjson --from {}", place.target.url())).is(1, &["ahead"]);
}
