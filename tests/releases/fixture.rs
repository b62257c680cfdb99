//! Unpacks what `record_data.py` wrote.
//!
//! The directories contain the addresses of their nodes, so the nodes run on their original ports. Each fixture has ports of its
//! own. They are locked and reserved before any node starts.

use std::{
    collections::BTreeMap, fs, net::TcpListener, os::unix::fs::MetadataExt, path::Path, time::UNIX_EPOCH,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use flate2::read::GzDecoder;
use serde::{Deserialize, Deserializer, de::Error};

use super::collection::Collection;
use crate::support::{
    Node, Security, Site, budget,
    ports::{self, Port},
};

pub struct Fixture {
    /// The nodes, which are dropped before the ports and the lock.
    pub nodes: Vec<Node>,
    /// Everything that the release acknowledged and did not delete.
    pub entries: Vec<Entry>,
    /// Secrets by name.
    pub api_keys: BTreeMap<String, String>,
    /// Passwords by user name. Recorded since 0.2.0, like `zones` and `cold_bytes`.
    pub passwords: BTreeMap<String, String>,
    /// The fields of the zone setting in `/cluster/status`.
    pub zones: BTreeMap<String, serde_json::Value>,
    /// The bytes in the tier when the release was killed.
    pub cold_bytes: Option<u64>,
    /// The release's replies to commands that show functions, settings, and the meaning of encoded values.
    pub replies: BTreeMap<String, serde_json::Value>,
    /// How far this machine's clock is behind the time at which the fixture was written. Usually 0.
    pub clock_behind_ms: u64,
    pub site: Site,
    _ports: Vec<[Port; 2]>,
    _lock: Option<TcpListener>,
}

#[derive(Deserialize)]
pub struct Entry {
    pub db: u16,
    #[serde(deserialize_with = "from_base64")]
    pub key: Vec<u8>,
    #[serde(deserialize_with = "from_base64")]
    pub value: Vec<u8>,
    /// If present, `value` is empty.
    pub collection: Option<Collection>,
    /// The deadline that the release stored, in milliseconds since 1970.
    pub deadline: Option<i64>,
    /// Only HTTP shows the content type and the version, and only for database 0.
    pub content_type: Option<String>,
    pub version: Option<u64>,
}

#[derive(Deserialize)]
struct Description {
    written_at: u64,
    lock_port: u16,
    nodes: Vec<NodeDescription>,
    api_keys: BTreeMap<String, String>,
    #[serde(default)]
    passwords: BTreeMap<String, String>,
    #[serde(default)]
    zones: BTreeMap<String, serde_json::Value>,
    cold_bytes: Option<u64>,
    #[serde(default)]
    replies: BTreeMap<String, serde_json::Value>,
    entries: Vec<Entry>,
}

#[derive(Deserialize)]
struct NodeDescription {
    name: String,
    ports: [u16; 2],
    flags: Vec<String>,
}

impl Fixture {
    pub fn unpack(release: &str, name: &str) -> Fixture {
        let (fixture, lock_port, nodes) = Fixture::read(release, name);
        budget::reserve(nodes.len() + 1);
        let lock = ports::lock(lock_port);
        let plan = |described: NodeDescription| {
            let (mut node, ports) =
                (fixture.site.node(described.name, &[]), described.ports.map(Port::reserve));
            (node.at.http, node.at.resp, node.flags) = (ports[0].address, ports[1].address, described.flags);
            (node, ports)
        };
        let (nodes, ports) = nodes.into_iter().map(plan).unzip();
        Fixture { nodes, _ports: ports, _lock: Some(lock), ..fixture }
    }

    /// Unpacks only the files, for nodes on other ports.
    pub fn without_nodes(release: &str, name: &str) -> Fixture {
        Fixture::read(release, name).0
    }

    fn read(release: &str, name: &str) -> (Fixture, u16, Vec<NodeDescription>) {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases").join(release).join(name);
        let read = |extension| fs::read(path.with_extension(extension)).unwrap();
        let Description {
            written_at,
            lock_port,
            nodes,
            api_keys,
            passwords,
            zones,
            cold_bytes,
            replies,
            mut entries,
        } = serde_json::from_slice(&read("json")).unwrap();
        let site = Site::with(Security::Keys);
        let dir = site.dir();
        let packed = read("tar.gz");
        let mut archive = tar::Archive::new(GzDecoder::new(&*packed));
        // An upgraded node has its original files. Files that were modified before their creation would look like a clone.
        archive.set_preserve_mtime(false);
        archive.unpack(dir).unwrap();
        nodes.iter().for_each(|node| claim_origin(&dir.join(&node.name).join("ORIGIN")));
        // Releases with collections describe their long entries here.
        if let Ok(long) = fs::read(dir.join("entries.json")) {
            entries.extend(serde_json::from_slice::<Vec<Entry>>(&long).unwrap());
        }
        let clock_behind_ms = written_at.saturating_sub(UNIX_EPOCH.elapsed().unwrap().as_millis() as u64);
        let fixture = Fixture {
            nodes: vec![],
            entries,
            api_keys,
            passwords,
            zones,
            cold_bytes,
            replies,
            clock_behind_ms,
            site,
            _ports: vec![],
            _lock: None,
        };
        (fixture, lock_port, nodes)
    }
}

/// Makes an unpacked `ORIGIN` name its own file, as it does on the node that wrote it.
fn claim_origin(path: &Path) {
    let Ok(file) = fs::metadata(path) else { return };
    let mut stamp: serde_json::Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    stamp["file"] = serde_json::json!({ "inode": file.ino(), "created": file.created().ok() });
    fs::write(path, stamp.to_string()).unwrap();
}

impl Entry {
    /// The entry's path in the HTTP API. For a collection it asks for one element only.
    pub fn target(&self) -> String {
        let query = if self.collection.is_some() { "?limit=1" } else { "" };
        format!("/v1/keys64/{}{query}", URL_SAFE_NO_PAD.encode(&self.key))
    }
}

fn from_base64<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    URL_SAFE_NO_PAD.decode(String::deserialize(from)?).map_err(D::Error::custom)
}
