//! The sets of a restored cluster form a new cluster, which shares no name and no address with the original.
//!
//! `restore` cannot change the configuration without loading the data. So it leaves the file `RESTORED` with the new placement, in
//! JSON, and the first startup applies it. The sets then find each other by `--join`.

use std::{
    io::{self, Write as _},
    path::Path,
};

use emberkeep_storage::internal::vfs::{OpenMode, Vfs, read_exact_at};

use crate::{
    error::{Code, Error, Result},
    export::NewFile,
    node::topology::Topology,
    placement::{FIRST, Map, Placement},
};

const NAME: &str = "RESTORED";
const FILE_LEN_MAX: u64 = 4 << 20;

/// The map of a backup under a new name, without addresses and moves.
pub(crate) fn new_cluster(old: &Map) -> Map {
    let mut map = Map {
        cluster: emberkeep_client::internal::peer::nonce(),
        epoch: old.epoch + 1,
        moves: [].into(),
        ..old.clone()
    };
    map.sets.values_mut().for_each(|set| set.nodes.clear());
    map
}

/// # Errors
/// `Io`.
pub(crate) fn save(vfs: &dyn Vfs, dir: &Path, own: u16, map: &Map) -> Result<()> {
    // The others learn the API keys from a map that is newer than theirs.
    let map = Map { epoch: map.epoch + u64::from(own == FIRST), ..map.clone() };
    let save = || {
        let mut file = NewFile::create(vfs, dir, NAME, "RESTORED.tmp")?;
        serde_json::to_writer(&mut file, &Placement { own, map, frozen: [].into() })?;
        file.write_all(b"\n")?;
        file.publish()
    };
    save().map(drop).map_err(|e| failed(dir, &e))
}

/// # Errors
/// `Io`, also if the file is malformed.
pub(crate) fn load(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Placement>> {
    let read = || {
        let file = vfs.open(&dir.join(NAME), OpenMode::Read)?;
        let mut bytes = vec![0; file.len()?.min(FILE_LEN_MAX) as usize];
        read_exact_at(&*file, 0, &mut bytes)?;
        let placement: Placement = serde_json::from_slice(&bytes)?;
        let is_sound = placement.map.is_sound() && placement.map.sets.contains_key(&placement.own);
        if is_sound { Ok(placement) } else { Err(io::Error::other("its map contradicts itself")) }
    };
    match read() {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        read => read.map(Some).map_err(|e| failed(dir, &e)),
    }
}

/// # Errors
/// `Io`.
pub(crate) fn remove(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
    vfs.remove_file(&dir.join(NAME)).and_then(|()| vfs.sync_dir(dir)).map_err(|e| failed(dir, &e))
}

fn failed(dir: &Path, error: &io::Error) -> Error {
    Error::new(Code::Io, format!("cannot use file={}: {error}", dir.join(NAME).display()))
}

impl Topology {
    /// Stores the placement in the new cluster, and closes the engine.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn become_restored(&self, placement: Placement) -> Result<()> {
        let ((), _synced_by_close) = self.config.change_document(|document| {
            (document.placement, document.is_fenced, document.takes_over) = (Some(placement), false, false);
            // The backups of the sets may disagree on these, and the new cluster has no old nodes.
            document.authority = Default::default();
            Ok(())
        })?;
        self.storage.engine.close().map_err(Error::from_engine)
    }
}
