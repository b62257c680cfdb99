//! A backup in one file, for another machine.
//!
//! ```text
//! [8] magic "EMBRKBAK"   u16 version: 1, or 2 for a cluster; 3 and 4 are the same with part 8
//! then, compressed with zstd as one stream, parts: u8 type, u32 length, bytes
//!    1 data set     id [16], salt u64
//!    2 snapshot     its description
//!    3 piece        the next bytes of the snapshot's files, one after the other
//!    4 frames       of the log
//!    5 end          empty: the file is complete
//!    6 set          version 2, u16: the next parts belong to this replica set
//!    7 point        version 2, before the end: u64 time, then the map in JSON
//!    8 format       behind the data set, u16: its format version
//! ```
//!
//! Numbers are little-endian. The snapshot and each frame carry checksums of their own, which a restore checks. The
//! file gets its name when all of it is on disk.

#![expect(clippy::disallowed_methods, reason = "a file of the operator, not of the engine")]

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Write},
    path::Path,
};

use emberkeep_client::internal::input;
use emberkeep_storage::{
    Lsn, UnixMillis,
    internal::{DataSet, PointInTime, Position, SnapshotCopy, limits::VALUE_LEN_MAX},
};

use super::{
    catalog::Point,
    copy::{Destination, Job, Outcome},
    progress::Progress,
    source::Source,
    writer::{Writer, Written, no_cluster, set_dir},
};
use crate::{
    error::{Code, Error, Result},
    export::NewFile,
    placement::{FIRST, Map},
    tool::new_file,
};

const MAGIC: &[u8; 8] = b"EMBRKBAK";
const VERSION: u16 = 1;
const VERSION_OF_CLUSTER: u16 = 2;
/// Added to either if the file has the format versions. Only those of older releases lack them.
const WITH_FORMATS: u16 = 2;
/// The longest value, and the frames that were gathered with it.
const PART_LEN_MAX: usize = VALUE_LEN_MAX + (16 << 20);
/// Files of the snapshot are cut into parts of this length.
const PIECE_LEN: usize = 1 << 20;

const DATA_SET: u8 = 1;
const SNAPSHOT: u8 = 2;
const PIECE: u8 = 3;
const FRAMES: u8 = 4;
const END: u8 = 5;
const SET: u8 = 6;
const POINT: u8 = 7;
const FORMAT: u8 = 8;

impl Job {
    /// Backs up into one new file. Also returns its length.
    pub(crate) async fn to_file(&self, path: &Path, progress: &Progress<'_>) -> Result<(Outcome, u64)> {
        let source = self.find_current().await?;
        let is_cluster = self.cluster_of(&source).is_some();
        let mut file = new_file(path)?;
        let version = WITH_FORMATS + if is_cluster { VERSION_OF_CLUSTER } else { VERSION };
        file.write_all(MAGIC).and_then(|()| file.write_all(&version.to_le_bytes())).map_err(unwritten)?;
        let mut zstd = zstd::Encoder::new(file, 3).map_err(unwritten)?;
        // For the parts that have no checksum of their own.
        zstd.include_checksum(true).map_err(unwritten)?;
        let mut packer = Packer { zstd: Some(zstd), is_cluster, ends: BTreeMap::new(), len: 0 };
        let outcome = self.run(&mut packer, source, None, progress).await?;
        Ok((outcome, packer.len))
    }
}

struct Packer<'a> {
    /// `None` when the file is complete.
    zstd: Option<zstd::Encoder<'static, NewFile<'a>>>,
    is_cluster: bool,
    /// Where the log of each set ends.
    ends: BTreeMap<u16, Position>,
    /// The length of the complete file.
    len: u64,
}

fn unwritten(error: io::Error) -> Error {
    let code = if error.kind() == io::ErrorKind::StorageFull { Code::StorageFull } else { Code::Io };
    Error::new(code, format!("cannot write the backup: {error}"))
}

impl Packer<'_> {
    fn part(&mut self, kind: u8, bytes: &[u8]) -> Result<()> {
        let len = u32::try_from(bytes.len()).expect("a part is shorter than 4 GiB").to_le_bytes();
        let zstd = self.zstd.as_mut().expect("nothing follows the commit");
        zstd.write_all(&[kind, len[0], len[1], len[2], len[3]])
            .and_then(|()| zstd.write_all(bytes))
            .map_err(unwritten)
    }

    fn select(&mut self, set: u16) -> Result<()> {
        if self.is_cluster { self.part(SET, &set.to_le_bytes()) } else { Ok(()) }
    }

    async fn log(&mut self, set: u16, source: &Source, until: Lsn, progress: &Progress<'_>) -> Result<bool> {
        let Some(mut log) = source.log(self.ends[&set]).await? else { return Ok(false) };
        progress.stage(&format!("copying the log of {}", source.address()), None);
        while let Some(frames) = log.next(until, PIECE_LEN, progress).await? {
            self.part(FRAMES, frames.bytes)?;
            self.ends.insert(set, frames.end.0);
            progress.add(frames.bytes.len() as u64);
        }
        Ok(true)
    }
}

impl Destination for Packer<'_> {
    const CAN_RESUME: bool = false;

    async fn catch_up(&mut self, set: u16, source: &Source, progress: &Progress<'_>) -> Result<()> {
        let data_set = source.data_set()?;
        self.select(set)?;
        self.part(DATA_SET, &[&data_set.id[..], &data_set.salt.to_le_bytes()].concat())?;
        self.part(FORMAT, &source.more.format_version.to_le_bytes())?;
        let snapshot = source.snapshot(Lsn::ZERO, progress).await?;
        let (description, until) =
            snapshot.ok_or_else(|| Error::new(Code::Io, "the node has no snapshot"))?;
        self.part(SNAPSHOT, &description)?;
        let (from, files) = SnapshotCopy::begin_and_files(&description).map_err(Error::from_engine)?;
        let (described, _) = SnapshotCopy::describe(&description).map_err(Error::from_engine)?;
        progress.stage(&format!("copying a snapshot of {}", source.address()), Some(described.bytes));
        for file in 0..files {
            let mut parts = source.file(from.lsn, file, 0).await?;
            while let Some(bytes) = parts.next().await? {
                bytes.chunks(PIECE_LEN).try_for_each(|piece| self.part(PIECE, piece))?;
                progress.add(bytes.len() as u64);
            }
        }
        self.ends.insert(set, from);
        if self.log(set, source, until, progress).await? { Ok(()) } else { Err(source.too_late()) }
    }

    async fn follow(&mut self, set: u16, source: &Source, progress: &Progress<'_>) -> Result<bool> {
        source.check_history(self.ends[&set], &[])?;
        self.select(set)?;
        self.log(set, source, source.until, progress).await
    }

    async fn commit(
        &mut self,
        at: UnixMillis,
        point: Option<(Point, Map)>,
        _: UnixMillis,
    ) -> Result<Outcome> {
        if let Some((_, map)) = point {
            let map = serde_json::to_vec(&map).expect("names and numbers are valid JSON");
            self.part(POINT, &[&at.0.to_le_bytes(), &*map].concat())?;
        }
        self.part(END, &[])?;
        let zstd = self.zstd.take().expect("there is one commit");
        self.len = zstd.finish().and_then(NewFile::publish).map_err(unwritten)?;
        Ok(Outcome::default())
    }
}

/// Restores a file into `to`. `only`: one set of a cluster.
pub(super) fn unpack(path: &Path, to: &Path, only: Option<u16>, progress: &Progress<'_>) -> Result<Written> {
    let damaged = |why: &str| {
        Error::new(Code::CorruptRecord, format!("the backup is damaged file={}: {why}", path.display()))
    };
    let (mut parts, is_cluster) = Parts::open(path)?;
    if only.is_some() && !is_cluster {
        return Err(no_cluster());
    }
    let is_whole_cluster = is_cluster && only.is_none();
    let (mut writers, mut set, mut point) = (BTreeMap::new(), FIRST, None);
    progress.stage(&format!("restoring {}", path.display()), None);
    loop {
        let part = parts.next().map_err(|e| damaged(&e.to_string()))?;
        let bytes = &*part.bytes;
        match (part.kind, writers.get_mut(&set)) {
            (END, _) => break,
            (SET, _) if is_cluster => {
                set = bytes.try_into().map(u16::from_le_bytes).map_err(|_| damaged("a set has no number"))?
            }
            (POINT, _) if is_cluster => {
                let (at, map) = bytes.split_first_chunk().ok_or_else(|| damaged("it has no time"))?;
                let map = serde_json::from_slice(map)
                    .ok()
                    .filter(Map::is_sound)
                    .ok_or_else(|| damaged("it has no map"))?;
                point = Some((UnixMillis(u64::from_le_bytes(*at)), map));
            }
            _ if only.is_some_and(|only| only != set) => {}
            (DATA_SET, None) => {
                let of = part.data_set().ok_or_else(|| damaged("it does not begin with the data set"))?;
                writers.insert(
                    set,
                    Writer::new(
                        &if is_whole_cluster { set_dir(to, set) } else { to.to_owned() },
                        of,
                        progress,
                    )?,
                );
            }
            (FORMAT, Some(writer)) if let [low, high] = *bytes => {
                writer.format(u16::from_le_bytes([low, high]))?
            }
            (SNAPSHOT, Some(writer)) => writer.snapshot(bytes)?,
            (PIECE, Some(writer)) => writer.piece(bytes)?,
            (FRAMES, Some(writer)) => drop(writer.frames(bytes, PointInTime::Last)?),
            _ => return Err(damaged("its parts are out of order")),
        }
    }
    parts.verify().map_err(|e| damaged(&e.to_string()))?;
    let ends = writers
        .into_iter()
        .map(|(set, writer)| Ok((set, writer.finish()?)))
        .collect::<Result<BTreeMap<_, _>>>()?;
    let Some(&(position, last_at)) = ends.values().next() else {
        return Err(only.map_or_else(
            || damaged("it is empty"),
            |set| Error::invalid(format!("the backup has no set {set}")),
        ));
    };
    if !is_whole_cluster {
        return Ok((position, last_at, None));
    }
    let is_complete = |(_, map): &(_, Map)| map.sets.keys().all(|set| ends.contains_key(set));
    let (at, map) = point.filter(is_complete).ok_or_else(|| damaged("it lacks a set"))?;
    // A set may have left during the backup.
    for set in ends.keys().filter(|set| !map.sets.contains_key(set)) {
        fs::remove_dir_all(set_dir(to, *set)).map_err(unwritten)?;
    }
    Ok((position, at, Some(map)))
}

struct Part {
    kind: u8,
    bytes: Vec<u8>,
}

impl Part {
    fn data_set(&self) -> Option<DataSet> {
        let (id, salt) = self.bytes.split_first_chunk::<16>()?;
        let salt = u64::from_le_bytes(salt.try_into().ok()?);
        (self.kind == DATA_SET).then_some(DataSet { id: *id, salt })
    }
}

struct Parts(zstd::Decoder<'static, io::BufReader<File>>);

impl Parts {
    /// Also returns whether it is of a cluster.
    fn open(path: &Path) -> Result<(Parts, bool)> {
        let failed = |e: io::Error| Error::new(Code::Io, format!("cannot read file={}: {e}", path.display()));
        let mut file = File::open(path).map_err(failed)?;
        let mut head = [0; 10];
        let is_whole = file.read_exact(&mut head).is_ok();
        if !is_whole || head[..8] != *MAGIC {
            let kind = input::kind_of(&head).map_or_else(String::new, |kind| format!(": it is {kind}"));
            return Err(Error::invalid(format!("this file is not a backup{kind}, file={}", path.display())));
        }
        let is = |version: u16| {
            [version, version + WITH_FORMATS].contains(&u16::from_le_bytes([head[8], head[9]]))
        };
        let is_cluster = is(VERSION_OF_CLUSTER);
        if !is(VERSION) && !is_cluster {
            let what = format!("the backup is of a newer version file={}", path.display());
            return Err(Error::new(Code::Unsupported, what));
        }
        zstd::Decoder::new(file).map(|zstd| (Parts(zstd), is_cluster)).map_err(failed)
    }

    /// Reads to the end of the file, where the checksum is.
    fn verify(mut self) -> io::Result<()> {
        io::copy(&mut self.0, &mut io::sink()).map(drop)
    }

    fn next(&mut self) -> io::Result<Part> {
        let mut head = [0; 5];
        self.0.read_exact(&mut head)?;
        let [kind, a, b, c, d] = head;
        let len = u32::from_le_bytes([a, b, c, d]) as usize;
        if len > PART_LEN_MAX {
            return Err(io::Error::other("a part is too long"));
        }
        // Allocates memory for bytes that arrive, not for the length that the file claims.
        let mut bytes = Vec::new();
        if (&mut self.0).take(len as u64).read_to_end(&mut bytes)? < len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Part { kind, bytes })
    }
}
