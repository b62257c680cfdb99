//! The server and its tools over a directory of the first release, and on a fresh volume.

use std::{
    fs,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use hyper::Method;

use super::{contents, flip_a_bit};
use crate::support::place::Place;

impl Place {
    fn early(fixture: &str) -> Place {
        let place = Place::new();
        let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("storage/tests/golden/early-v1").join(fixture);
        for line in fs::read_to_string(from.join("LENGTHS")).unwrap().lines() {
            let (name, len) = line.split_once(' ').unwrap();
            let (mut bytes, to) = (fs::read(from.join(name)).unwrap(), place.data_dir().join(name));
            bytes.resize(len.parse().unwrap(), 0);
            fs::create_dir_all(to.parent().unwrap()).unwrap();
            fs::write(to, bytes).unwrap();
        }
        place
    }

    /// Creates a `lost+found` that this user cannot read.
    fn mount(&self) -> PathBuf {
        fs::create_dir_all(self.data_dir()).unwrap();
        let dir = self.data_dir().join("lost+found");
        fs::DirBuilder::new().mode(0o000).create(&dir).unwrap();
        dir
    }
}

#[test]
fn the_tools_name_the_early_format_and_the_server_migrates_it() {
    let place = Place::early("killed");
    let before = contents(&place.data_dir());
    for tool in [&["wal", "verify"][..], &["wal", "ls"], &["wal", "dump"], &["wal", "repair", "--yes"]] {
        place.tool(tool).is(5, &["early version 1", "start the server"]);
    }
    assert!(contents(&place.data_dir()) == before);

    let lost_and_found = place.mount();
    let mut server = place.serve();
    let reply = server.request(Method::GET, "/v1/keys/one/typed", b"");
    assert_eq!((&reply.body[..], reply.header("etag")), (&b"hello"[..], Some("\"54\"")));
    assert_eq!(reply.header("content-type"), Some("text/plain"));
    server.signal("TERM");
    assert_eq!(server.wait().code(), Some(0));
    assert!(server.output().contains("migrated from early version 1"), "{}", server.output());
    place.tool(&["wal", "verify"]).is(0, &[]);
    fs::remove_dir(lost_and_found).unwrap();
}

#[test]
fn damage_in_an_early_directory_points_to_the_tools_that_can_repair_it() {
    let place = Place::early("clean");
    let (segment, at) = place.find("two/kept");
    flip_a_bit(&segment, at);
    let said = place.tool(&["--port", "0", "--resp-port", "0"]);
    said.is(6, &["early version 1 is damaged", "`wal repair` of the release that wrote it", "offset="]);
    assert!(!said.err.contains("wal verify"), "{}", said.err);
}

#[test]
fn the_server_starts_on_a_fresh_volume() {
    let place = Place::new();
    let lost_and_found = place.mount();
    assert_eq!(place.serve().request(Method::PUT, "/v1/keys/a", b"1").status, 201);
    fs::remove_dir(lost_and_found).unwrap();
}
