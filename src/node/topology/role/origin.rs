//! Whether a data directory is an original or a copy. A copy holds the addresses of live nodes, and must not use them.
//!
//! The file `ORIGIN` (JSON, see [`Stamp`]) records its own creation time and inode. Both survive a rename and a volume that is
//! mounted elsewhere, but not a copy of the file. A directory without `ORIGIN` was restored or written by an older release:
//! its MANIFEST and its file times say which.
//!
//! Not here: what a server does with a copy (`cli::serve::copies`).

use std::{
    fs::{self, Metadata},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt, lchown},
    path::Path,
    sync::Arc,
    time::SystemTime,
};

use emberkeep_storage::{
    ErrorKind,
    internal::{
        ORIGIN_FILE,
        offline::{
            Directory,
            inspect::{Fact, Inspection, Soundness},
        },
        vfs::{OpenMode, Vfs, read_exact_at},
    },
};
use serde::{Deserialize, Serialize};

use super::Decision;
use crate::{
    error::{Code, Error, Result},
    export::NewFile,
};

/// Why a member of a lost site is detached when it returns. The text is stored, so it must not change.
pub(crate) const SUPERSEDED: &str = "its replica set was recovered without it in another zone";
/// Why a node is detached, and read-only, when it has heard of a successor. The text is stored, so it must not change.
pub(crate) const REPLACED: &str = "other nodes have replaced its set";
/// Begins the reason why a node is detached, and read-only, after a forced command. The text is stored, so it must not change.
pub(crate) const REFUSED: &str = "it may not replace its set";

/// Whether a node is detached because its set was replaced. Release 0.3.0 has stored longer reasons.
pub(crate) fn is_replaced(why: &str) -> bool {
    why.starts_with(REPLACED)
}

const TEMPORARY: &str = "ORIGIN.tmp";
const VERSION: u16 = 1;
/// Maximum length of the file. A longer one is invalid.
const FILE_LEN_MAX: u64 = 4 << 10;

/// What a data directory is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The directory is new, or a server has used these very files.
    Original,
    /// `cluster attach` or `cluster recover` has run, and no startup has acted on that yet.
    Forced,
    /// A copy that takes the place of its original: an operator has attached it, or starts it on the same socket. In a cluster
    /// the mark stays until the map is trusted.
    Attached,
    /// The directory's files were copied. In a cluster, a copy that continues as its original keeps this mark while it distrusts its map.
    Copied,
    /// The directory stays away from other nodes until an operator attaches it, for this reason.
    Detached(String),
}

/// The content of `ORIGIN`.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Stamp {
    version: u16,
    /// The file that this stamp was written to. `None`: the directory is known to be a copy.
    file: Option<FileId>,
    /// The machine and the address on which the last server listened.
    socket: Option<String>,
    /// Why the directory is detached.
    detached: Option<String>,
    /// See [`Origin::Attached`].
    #[serde(default)]
    attached: bool,
    /// See [`Origin::Forced`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    forced: bool,
}

/// Identifies a file. The device is left out: its number changes when a volume moves.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct FileId {
    inode: u64,
    created: Option<SystemTime>,
}

impl Origin {
    /// The mark of `restore`.
    pub(crate) fn restored() -> Origin {
        Origin::Detached("its directory was restored from a backup".to_owned())
    }

    /// The mark of a follower that lacks keys of its primary. The text is stored, so it must not change.
    pub(crate) fn repaired() -> Origin {
        Origin::Detached("a repair has given up some of its keys".to_owned())
    }

    /// The mark of `cluster detach`, which no flag overrides. The text is stored, so it must not change.
    pub(crate) fn by_operator() -> Origin {
        Origin::Detached("`cluster detach` was run on its directory".to_owned())
    }

    /// Examines a directory before it is opened. `socket` is where this server listens: a copy on the socket of its original has
    /// replaced it, as after a move to a larger disk.
    ///
    /// # Errors
    /// `Io`; `Unsupported` if `ROLE` cannot be read.
    pub(crate) fn find(vfs: &Arc<dyn Vfs>, dir: &Path, socket: Option<&str>) -> Result<Origin> {
        Ok(match Stamp::load(&**vfs, dir)? {
            Some(Stamp { detached: Some(why), .. }) => Origin::Detached(why),
            Some(stamp) if stamp.forced && stamp.is_in_its_file(dir) => Origin::Forced,
            Some(stamp) if stamp.attached && stamp.is_in_its_file(dir) => Origin::Attached,
            Some(stamp) if stamp.is_in_its_file(dir) => Origin::Original,
            Some(stamp) if socket.is_some() && stamp.socket.as_deref() == socket => Origin::Attached,
            Some(_) => Origin::Copied,
            None => {
                let origin = Origin::infer(vfs, dir)?;
                // Opening the directory destroys the evidence.
                if origin != Origin::Original {
                    origin.save(&**vfs, dir, None)?;
                }
                origin
            }
        })
    }

    /// Infers the origin of a directory without `ORIGIN`.
    fn infer(vfs: &Arc<dyn Vfs>, dir: &Path) -> Result<Origin> {
        // The engine reports a directory that is damaged or in use.
        let directory = match Directory::open(vfs.clone(), dir) {
            Ok(directory) if !directory.in_use() => directory,
            // A read that fails once must not attach a copy.
            Err(error) if error.kind() == ErrorKind::Io && dir.is_dir() => {
                return Err(Error::from_engine(error));
            }
            _ => return Ok(Origin::Original),
        };
        Ok(if directory.manifest().is_copy && !Decision::load(&**vfs, dir)?.has_followed() {
            Origin::restored()
        } else if has_copied_times(&**vfs, dir) {
            Origin::Copied
        } else {
            Origin::Original
        })
    }

    /// Marks a copy as an original. Keeps a mark that a command has written meanwhile.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn settle(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
        let outdated =
            Stamp::load(vfs, dir)?.filter(|stamp| !stamp.forced && (stamp.attached || stamp.file.is_none()));
        outdated.map_or(Ok(()), |stamp| Origin::Original.save(vfs, dir, stamp.socket.as_deref()))
    }

    /// Replaces `ORIGIN` atomically, unless it says this already. On `Ok` it survives a power failure.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn save(&self, vfs: &dyn Vfs, dir: &Path, socket: Option<&str>) -> Result<()> {
        let detached = if let Origin::Detached(why) = self { Some(why.clone()) } else { None };
        let (attached, forced) = (matches!(self, Origin::Attached | Origin::Forced), *self == Origin::Forced);
        let is_current = |old: Stamp| {
            old.is_in_its_file(dir)
                && old.detached == detached
                && (old.attached, old.forced) == (attached, forced)
                && old.socket.as_deref() == socket
        };
        if Stamp::load(vfs, dir)?.is_some_and(is_current) {
            return Ok(());
        }
        let save = || {
            let mut new = NewFile::create(vfs, dir, ORIGIN_FILE, TEMPORARY)?;
            // Under sudo the file would be root's, and the server could not read it.
            let owner = fs::metadata(dir)?;
            if rustix::process::geteuid().is_root() && fs::metadata(dir.join(TEMPORARY))?.uid() != owner.uid()
            {
                // Root without CAP_CHOWN, as in some containers, is the server itself.
                lchown(dir.join(TEMPORARY), Some(owner.uid()), Some(owner.gid())).ok();
            }
            let file = (*self != Origin::Copied).then_some(FileId::of(&dir.join(TEMPORARY))?);
            let stamp = Stamp {
                version: VERSION,
                file,
                socket: socket.map(str::to_owned),
                detached,
                attached,
                forced,
            };
            serde_json::to_writer(&mut new, &stamp)?;
            new.write_all(b"\n")?;
            new.publish()
        };
        save().map(drop).map_err(|e| failed("write", dir, &e))
    }
}

/// Describes a file for `inspect`. `None` if it is not called `ORIGIN`.
///
/// # Errors
/// `Io`.
pub(crate) fn inspect(vfs: &dyn Vfs, file: &Path) -> Result<Option<Inspection>> {
    let Some(dir) = file.parent().filter(|_| file.ends_with(ORIGIN_FILE)) else { return Ok(None) };
    let Some(stamp) = Stamp::load(vfs, dir)? else { return Ok(None) };
    let state = match &stamp.detached {
        Some(why) => format!("detached, because {why}"),
        None if stamp.is_in_its_file(dir) => "original".to_owned(),
        None => "copied".to_owned(),
    };
    let soundness = match stamp.version {
        VERSION => Soundness::Whole,
        _ => Soundness::Damaged("it is malformed, or of a newer version".to_owned()),
    };
    Ok(Some(Inspection { what: ORIGIN_FILE, facts: vec![("directory", Fact::Text(state))], soundness }))
}

impl Stamp {
    /// Content that cannot be parsed proves nothing, so it counts as the stamp of a copy.
    fn load(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Stamp>> {
        let read = || {
            let file = vfs.open(&dir.join(ORIGIN_FILE), OpenMode::Read)?;
            let mut bytes = vec![0; file.len()?.min(FILE_LEN_MAX) as usize];
            read_exact_at(&*file, 0, &mut bytes).map(|()| bytes)
        };
        match read() {
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            Err(e) => Err(failed("read", dir, &e)),
            Ok(bytes) => {
                let stamp = serde_json::from_slice::<Stamp>(&bytes).ok();
                Ok(Some(stamp.filter(|stamp| stamp.version == VERSION).unwrap_or_default()))
            }
        }
    }

    fn is_in_its_file(&self, dir: &Path) -> bool {
        let (Some(then), Ok(now)) = (self.file, FileId::of(&dir.join(ORIGIN_FILE))) else { return false };
        // Fresh volumes assign the same inodes, and some network file systems change them at each mount.
        match then.created.zip(now.created) {
            Some((then, now)) => then == now,
            None => then.inode == now.inode,
        }
    }
}

impl FileId {
    fn of(path: &Path) -> io::Result<FileId> {
        fs::metadata(path).map(|file| FileId { inode: file.ino(), created: created(&file) })
    }
}

/// Some file systems report zero instead of no time.
fn created(file: &Metadata) -> Option<SystemTime> {
    file.created().ok().filter(|at| *at > SystemTime::UNIX_EPOCH)
}

/// Whether the files were last modified before they were created, as `cp -a`, `rsync -a` and `tar` leave them.
fn has_copied_times(vfs: &dyn Vfs, dir: &Path) -> bool {
    let mut orders = Vec::new();
    for dir in [dir.to_owned(), dir.join("wal"), dir.join("set")] {
        let files = vfs.list(&dir).unwrap_or_default().into_iter().filter(|entry| !entry.is_dir);
        let files = files.filter_map(|entry| fs::metadata(dir.join(entry.name)).ok());
        orders.extend(files.filter_map(|file| Some(file.modified().ok()?.cmp(&created(&file)?))));
    }
    orders.iter().any(|order| order.is_lt()) && orders.iter().all(|order| order.is_le())
}

fn failed(verb: &str, dir: &Path, error: &io::Error) -> Error {
    Error::new(Code::Io, format!("cannot {verb} file={}: {error}", dir.join(ORIGIN_FILE).display()))
}
