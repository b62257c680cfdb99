//! `emberkeep import` and `export` as a user runs them, between two scripted servers: what is copied, what is reported, and how
//! a run continues after a server or the import itself has stopped.

#![expect(clippy::disallowed_methods, reason = "these tests look at real files from outside")]

mod clocks;
mod collections;
mod fake;
pub mod files;
mod moment;
mod omissions;
mod releases;

use std::{
    fs,
    io::{Read, Write},
    net::TcpListener,
    process::Command,
    thread,
};

use self::fake::{Fake, Item, TIME};
use crate::support::{Node, Run, Site, ports::free_address, size::sized};

/// Two servers, and a directory where the import runs.
struct Place {
    site: Site,
    source: Fake,
    target: Fake,
}

impl Place {
    fn new() -> Place {
        let place =
            Place { site: Site::new(), source: Fake::start("source-1"), target: Fake::start("target-1") };
        place.target.lock().server_name = Some("emberkeep");
        place
    }

    /// A source with 1,200 keys, which is three pages.
    fn filled() -> Place {
        let place = Place::new();
        for n in 0..1200 {
            place.source.put(0, format!("key:{n}"), Item::text(format!("value {n}")));
        }
        place
    }

    fn import(&self, flags: &[&str]) -> Run {
        Run::of(self.command(&self.source.url()).args(flags))
    }

    /// An import from this source into the target.
    fn command(&self, source: &str) -> Command {
        let mut command = self.site.command(["import", source, "--to", &self.target.url()]);
        command.env_remove("REDISCLI_AUTH");
        command
    }

    /// Imports into the real server.
    fn import_into(&self, server: &Node) -> Run {
        self.site.run(&format!("import {} --to {}", self.source.url(), server.resp))
    }

    /// Empties the target, and forgets all commands.
    fn reset(&self) {
        self.source.lock().seen.clear();
        self.target.lock().seen.clear();
        self.target.lock().dbs.clear();
    }

    fn state(&self) -> std::path::PathBuf {
        self.site.path("emberkeep-import.state")
    }

    /// Asserts that the target contains exactly what the source does.
    #[track_caller]
    fn assert_copied(&self) {
        let (source, target) = (self.source.lock(), self.target.lock());
        assert!(source.dbs == target.dbs, "source and target differ");
    }
}

#[test]
fn strings_are_copied_into_the_databases_they_were_in() {
    let place = Place::filled();
    place.source.put(5, b"\xff\0\r\n".as_slice(), Item::text(b"\0\xff\r\n".as_slice()));
    place.source.put(5, "empty", Item::text(""));
    place
        .import(&[])
        .is(0, &["copied         1202 keys", "already there  0", "expired        0", "refused        0"]);
    place.assert_copied();
    assert_eq!(fs::read_dir(place.site.dir()).unwrap().count(), 0, "nothing is left behind");
}

#[test]
fn lifetimes_are_kept_by_the_clock_of_the_target() {
    let place = Place::new();
    place.source.put(0, "a", Item { left: 500_000, ..Item::text("1") });
    // Less than a millisecond is left.
    place.source.put(0, "b", Item { left: 0, ..Item::text("2") });
    place.source.put(0, "c", Item::text("3"));
    place.import(&[]).is(0, &["copied         2 keys", "expired        1"]);
    let target = place.target.lock();
    let expires = target.dbs[&0][b"a".as_slice()].expires.expect("it has a lifetime");
    let end = TIME * 1000 + 500_000;
    // It takes time to connect, less than a minute.
    assert!((end..end + 60_000).contains(&expires), "{expires}");
    assert_eq!(target.dbs[&0].get(b"b".as_slice()), None);
    assert_eq!(target.dbs[&0][b"c".as_slice()].expires, None);
}

#[test]
fn a_type_that_is_not_copied_is_counted_and_named_and_must_be_allowed() {
    let place = Place::new();
    place.source.put(0, "jobs", Item { kind: "array", ..Item::text("") });
    place.source.put(0, "user", Item { kind: "ReJSON-RL", ..Item::text("") });
    place.source.put(0, "text", Item::text("x"));
    place
        .import(&[])
        .is(1, &["copied         1 keys", "1 of type array", "1 of type ReJSON-RL", "db0 \"jobs\" (array)"]);
    place.import(&["--allow=differences"]).is(1, &["--allow types"]);
    place.import(&["--allow=differences,types"]).is(0, &["1 of type array"]);
}

#[test]
fn what_is_there_stays_unless_it_is_to_be_overwritten() {
    let place = Place::filled();
    place.target.put(0, "key:7", Item::text("newer"));
    place.import(&[]).is(1, &["copied         1199 keys", "already there  1", "db0 \"key:7\""]);
    assert_eq!(place.target.lock().dbs[&0][b"key:7".as_slice()].value, b"newer");
    place.import(&["--overwrite"]).is(0, &["copied         1200 keys", "already there  0"]);
    place.assert_copied();
}

#[test]
fn a_database_and_a_pattern_can_be_chosen() {
    let place = Place::filled();
    place.source.put(3, "key:a", Item::text("1"));
    place.source.put(3, "other", Item::text("2"));
    place.import(&["--db=3", "--match=key:*"]).is(0, &["copied         1 keys"]);
    assert_eq!(place.target.lock().dbs.keys().collect::<Vec<_>>(), [&3]);
}

/// Wherever the connection to one of the two is lost for good, the next run of the same command completes the import.
/// The full size cuts after every command.
#[test]
fn after_sampled_cuts_the_same_command_goes_on() {
    in_lanes(cut_and_continue);
}

/// Runs `cuts(lane, lanes)` in several threads at the full size, because an import mostly waits.
fn in_lanes(cuts: fn(usize, usize)) {
    let lanes = sized(1, 8);
    thread::scope(|scope| {
        for lane in 0..lanes {
            scope.spawn(move || cuts(lane, lanes));
        }
    });
}

fn cut_and_continue(lane: usize, lanes: usize) {
    let place = Place::filled();
    place.import(&[]).is(0, &[]);
    for (cut, commands) in [&place.source, &place.target].map(|fake| (fake, fake.lock().seen.len())) {
        // Before the source has reported its databases, there is no progress to keep.
        for cut_after in (4 + lane..commands).step_by(sized(commands / 5, lanes)) {
            place.reset();
            (cut.lock().cut_after, cut.lock().stays_down) = (Some(cut_after), true);
            place.import(&["--retries=0"]).is(5, &[]);
            let was_kept = place.state().exists();
            let before = place.source.seen("SCAN").len();
            cut.lock().is_down = false;
            let said = place.import(&[]);
            said.is(0, if was_kept { &["continuing in database 0 after"] } else { &[] });
            let begins_at = place.source.seen("SCAN")[before].clone();
            assert_eq!(begins_at.starts_with("SCAN 0 "), !was_kept, "cut_after={cut_after}: {begins_at}");
            place.assert_copied();
            assert!(!place.state().exists());
        }
    }
}

#[test]
fn a_connection_that_is_lost_is_made_again() {
    for is_source in [true, false] {
        let place = Place::filled();
        let cut = if is_source { &place.source } else { &place.target };
        cut.lock().cut_after = Some(700);
        let who = if is_source { "source 127.0.0.1" } else { "target 127.0.0.1" };
        place.import(&[]).is(0, &[who, "trying again in 100 ms"]);
        place.assert_copied();
    }
}

#[test]
fn who_does_not_come_back_is_given_up() {
    let place = Place::filled();
    (place.source.lock().cut_after, place.source.lock().stays_down) = (Some(3000), true);
    place.import(&["--retries=2"]).is(5, &["given up after 2 tries", "emberkeep-import.state", "in 200 ms"]);
}

#[test]
fn a_source_that_was_restarted_is_copied_from_the_start() {
    let place = Place::filled();
    (place.target.lock().cut_after, place.target.lock().stays_down) = (Some(900), true);
    place.import(&["--retries=0"]).is(5, &[]);
    place.target.lock().is_down = false;
    place.source.lock().run_id = "source-2".into();
    place.import(&[]).is(0, &["restarted", "starting over"]);
    assert!(place.source.seen("SCAN").iter().filter(|line| line.starts_with("SCAN 0 ")).count() == 2);
    place.assert_copied();
}

#[test]
fn a_key_that_the_target_refuses_is_named_and_makes_the_exit_code_1() {
    let place = Place::filled();
    place.target.lock().refuses = Some((b"key:3".into(), "ERR value is too large".into()));
    place
        .import(&[])
        .is(1, &["copied         1199 keys", "refused        1", "\"key:3\": ERR value is too large"]);
}

/// Regression: a target ends a connection with an argument that is too long, so every retry failed at the same key.
#[test]
fn a_key_or_value_over_the_limit_of_the_target_is_refused_and_the_rest_is_copied() {
    let (place, server) = (Place::filled(), Node::start(&[]));
    let too_long = 20 << 20;
    place.source.put(0, "big", Item::text(vec![b'v'; too_long]));
    place.source.put(0, vec![b'k'; too_long], Item::text("v"));
    place.import_into(&server).is(
        1,
        &[
            "copied         1200 keys",
            "refused        2",
            "\"big\": value exceeds proto-max-bulk-len, len=20971520 max=16777216",
            "kkk…\": key exceeds proto-max-bulk-len, len=20971520 max=16777216",
        ],
    );
}

/// Regression: for a target that was too small, success was reported although keys were evicted.
#[test]
fn keys_that_the_target_evicts_meanwhile_are_reported_and_make_the_exit_code_1() {
    let (place, server) = (Place::new(), Node::start(&["--max-memory=4MiB", "--compress=none"]));
    for n in 0..1200 {
        place.source.put(0, format!("key:{n}"), Item::text(vec![b'v'; 8 << 10]));
    }
    let said = place.import_into(&server);
    let evicted = server.info("evicted_keys");
    assert_ne!(evicted, "0", "the target is full");
    said.is(1, &["copied         1200 keys", &format!("evicted        {evicted} "), "--max-memory"]);
    assert!(!place.state().exists(), "the next import copies the evicted keys again");
}

#[test]
fn a_target_that_takes_nothing_ends_it_with_the_state_kept() {
    let place = Place::filled();
    place.target.lock().refuses = Some((b"key:999".into(), "OOM no room".into()));
    place.import(&[]).is(5, &["target 127.0.0.1", "OOM no room"]);
    assert!(place.state().exists());
    place.target.lock().refuses = None;
    place.import(&[]).is(0, &[]);
    place.assert_copied();
}

#[test]
fn the_state_of_another_import_is_refused() {
    let place = Place::filled();
    (place.target.lock().cut_after, place.target.lock().stays_down) = (Some(900), true);
    place.import(&["--retries=0"]).is(5, &[]);
    place.import(&["--db=0"]).is(2, &["state of another import", "--state"]);
    fs::write(place.state(), "{").unwrap();
    place.import(&[]).is(2, &["remove it to start over"]);
}

#[test]
fn a_login_is_asked_for_and_given() {
    let place = Place::new();
    place.source.put(0, "k", Item::text("v"));
    place.source.lock().password = Some("p@ss".into());
    place.import(&[]).is(5, &["NOAUTH", "redis://user:password@"]);
    let with = |login: &str| place.source.url().replace("redis://", &format!("redis://{login}@"));
    Run::of(&mut place.command(&with(":wrong"))).is(5, &["WRONGPASS"]);
    Run::of(&mut place.command(&with(":p%40ss"))).is(0, &["copied         1 keys"]);
    assert_eq!(place.source.seen("AUTH").last().unwrap(), "AUTH p@ss");
}

/// The operating system shows the arguments of a process to every user.
#[test]
fn a_password_can_come_from_the_environment() {
    let place = Place::new();
    place.source.lock().password = Some("p@ss".into());
    let plain = place.source.url();
    let run = |source: &str| Run::of(place.command(source).env("REDISCLI_AUTH", "p@ss"));
    run(&plain).is(0, &[]);
    assert_eq!(place.source.seen("AUTH").last().unwrap(), "AUTH p@ss");
    run(&plain.replace("//", "//ada:@")).is(0, &[]);
    assert_eq!(place.source.seen("AUTH").last().unwrap(), "AUTH ada p@ss");
    assert!(place.target.seen("AUTH").is_empty(), "it is the password of the source");
}

#[test]
fn no_error_quotes_a_password() {
    let (site, one, two) = (Site::new(), free_address(), free_address());
    for arguments in [
        format!("redis://:secret@127.0.0.1:0 --to {two}"),
        format!("redis://:secret@{one} redis://:secret@{two} --to {two}"),
        format!("redis://{one} --to=redis://a:secret@127.0.0.1:x"),
        format!("--from redis://:secret@{one} --to {two}"),
        format!("redis://:sec/ret@127.0.0.1:x --to {two}"),
        format!("redis://secret:@{one}/x --to {two}"),
        format!(":secret@127.0.0.1:x --to {two}"),
    ] {
        let said = site.run(&format!("import {arguments}")).is(2, &[]).text();
        assert!(!said.contains("secret") && !said.contains("ret@"), "{said}");
    }
}

#[test]
fn a_source_is_not_copied_into_itself() {
    let place = Place::filled();
    place.target.lock().run_id = "source-1".into();
    place.import(&[]).is(5, &["the same server"]);
}

/// Regression: an old Redis on the default port was overwritten instead.
#[test]
fn a_target_that_is_not_emberkeep_is_refused_before_anything_is_written() {
    let place = Place::filled();
    let (source, target) = (place.source.url(), place.target.url());
    let (from, to) = (&source["redis://".len()..], &target["redis://".len()..]);
    for (name, shown) in [(None, "Redis"), (Some("valkey"), "valkey")] {
        place.target.lock().server_name = name;
        let is = format!("target {to} is {shown}, not emberkeep");
        place.source.lock().server_name = None;
        place.import(&[]).is(5, &[&is, &format!("emberkeep import {source} --to HOST:PORT")]);
        // The addresses were swapped.
        place.source.lock().server_name = Some("emberkeep");
        place.import(&[]).is(5, &[&is, &format!("emberkeep import {target} --to {from}")]);
    }
    assert!(place.target.seen("SET").is_empty());
}

#[test]
fn a_database_that_the_target_does_not_have_is_told() {
    let place = Place::new();
    place.source.put(15, "k", Item::text("v"));
    place.import(&["--db=16"]).is(5, &["DB index is out of range"]);
}

#[test]
fn what_is_no_redis_is_told_at_once() {
    let listener = TcpListener::bind(free_address()).unwrap();
    let web = format!("redis://{}", listener.local_addr().unwrap());
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        assert_ne!(stream.read(&mut [0; 1024]).unwrap(), 0);
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
    });
    let place = Place::new();
    Run::of(&mut place.command(&web)).is(5, &["no reply", "HTTP/1.1 400"]);
    server.join().unwrap();
    // The port stays reserved, so no server listens there.
    Run::of(&mut place.command(&web)).is(5, &["cannot connect to the source", "refused"]);
}

#[test]
fn wrong_flags_end_with_2() {
    let (site, from, to) = (Site::new(), free_address(), free_address());
    for (arguments, right) in [
        (format!("--to={to}"), "SOURCE"),
        (format!("redis://{from} --to={to} --rate=0"), "1.."),
        (format!("redis://{from} --to={to}/1"), "--to must not name a database"),
        (format!("redis://{from}/1 --to={to} --db=2"), "give one"),
    ] {
        site.run(&format!("import {arguments}")).is(2, &[right]);
    }
}

#[test]
fn the_report_comes_as_data_too() {
    let place = Place::filled();
    let json = place.import(&["--json"]).is(0, &[]).json();
    assert_eq!((json["copied"].as_u64(), json["whole"].as_bool()), (Some(1200), Some(true)));
}

#[test]
fn an_import_starts_over_if_the_target_was_emptied_meanwhile() {
    let place = Place::filled();
    (place.target.lock().cut_after, place.target.lock().stays_down) = (Some(900), true);
    place.import(&["--retries", "0"]).is(5, &["continues from"]);
    assert!(!std::mem::take(&mut place.target.lock().dbs).is_empty());
    place.target.lock().is_down = false;
    place.import(&[]).is(0, &["starting over", "copied         1200 keys"]);
    assert_eq!(place.target.lock().dbs[&0].len(), 1200);
}
