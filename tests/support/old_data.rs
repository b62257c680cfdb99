//! Data as an earlier release leaves it.

use std::path::Path;

use emberkeep_storage::{
    Components, Engine, Settings, Write,
    internal::{Archive, Position},
};

use super::book::noise;

/// The keys of [`write_backup`] and their values, about 1 MB in all.
pub fn entries() -> impl Iterator<Item = (String, Vec<u8>)> {
    (0..100).map(|number| (format!("key{number}"), noise(number, 10_000)))
}

/// Writes a backup directory of format version 1, which has no stored settings. An archive gets only the version that its frames need.
pub fn write_backup(dir: &Path) {
    let source = tempfile::tempdir().unwrap();
    let engine = Engine::open(Settings::new(source.path()), Components::os().unwrap()).unwrap();
    entries().for_each(|(key, value)| drop(engine.put(key.as_str(), Write::new(&value)).unwrap()));
    engine.sync().wait().unwrap();
    let archive = Archive::open(dir, Components::os().unwrap(), Some(engine.data_set().unwrap())).unwrap();
    let (mut log, mut frames) = (engine.read_log(Position::default()).unwrap(), Vec::new());
    log.read(&mut frames, 1 << 20).unwrap();
    while !frames.is_empty() {
        archive.follow(&frames).unwrap();
        log.read(&mut frames, 1 << 20).unwrap();
    }
    archive.close().unwrap();
    engine.close().unwrap();
}
