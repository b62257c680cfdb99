//! What a member of a replica set stores besides its data: its vote, and the entries of the consensus
//! log that are not in the engine's log yet.
//!
//! The files are append-only. Each [`Ledger::append`] writes one record and syncs once, on blocks that were
//! written before. A record replaces all entries from its first index on, so a truncation is a record
//! without entries. Durable bytes are overwritten only when a purge has made their whole segment useless:
//! it is then used again, under a new number.
//!
//! After a crash [`Ledger::open`] decides about the first place P of each segment that does not verify:
//!
//! | where P is | what else is there | decision |
//! | --- | --- | --- |
//! | in the header or the first record of a segment | | corruption (1) |
//! | in a segment before the last | the next one continues the chain at P | the segment ends at P |
//! | in a segment before the last | the next one does not | corruption |
//! | in the last segment | the state says that the ledger was durable beyond P | corruption |
//! | in the last segment | the header of a record behind P verifies | corruption (2) |
//! | in the last segment | none of these | torn, never acknowledged: the ledger ends at P |
//! | a segment is missing, or has another length or number than it says | | corruption |
//! | a record verifies, but continues neither the chain nor the indexes | | corruption |
//! | one generation of the state does not verify | the other one does | the other one counts |
//! | no generation of the state verifies | | corruption |
//!
//! (1) A segment gets its name when both are durable. (2) A record is written when all before it are durable.
//!
//! After a start the next append begins a new segment. So no record ever follows the remains of a torn
//! append, and these are not taken for damage later.
//!
//! One case is undecidable: damage to the last record looks like a torn append, until the state is saved,
//! which records where the ledger ends. Each start, purge and [`Ledger::save_state`] does that. So save the
//! state before an orderly stop.
//!
//! Not here: the bytes (`format::ledger`), the files for later segments (`spares`), and what the entries mean.

mod spares;

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};

use self::spares::Spares;
pub use crate::format::ledger::{Entry, EntryRef, LONG_WRITE_BYTES, Place};
use crate::{
    error::{Error, ErrorKind, Result},
    format::{
        Defect,
        checksum::Salt,
        file_name::{self, SET_DIR, SET_STATES},
        ledger::{
            ENTRY_LEN_MAX, LEDGER_HEADER_LEN, LedgerHeader, RECORD_ALIGN, RECORD_SLACK_BYTES, RecordHeader,
            SEGMENT_BYTES, STATE_LEN_MAX, State, decode_record, encode_borrowed_record, record_len,
            reserve_len,
        },
    },
    halt::Halt,
    lsn::LogPosition,
    manifest::{read_generation, write_generation},
    random::{Random, os_seed},
    vfs::{DirEntry, File, Mapped, OpenMode, Vfs},
    wal::{
        blocks::Blocks,
        segment::{Spare, rename_spare},
    },
};

/// The number of files that the ledger of a member allocates. The disk budget of the engine counts with as many.
const FILES_MIN: usize = 5;

/// What was on the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// What was saved last, empty if nothing was.
    pub state: Vec<u8>,
    /// Up to where entries were purged.
    pub purged: Option<Place>,
    /// All entries behind that, without gaps.
    pub entries: Vec<Entry>,
}

/// The ledger of an open data directory. The caller holds the lock of the directory.
///
/// After the first error of a write or a sync every call fails with that cause: what the disk holds is then
/// unknown until the next start. `DiskFull` is not final: nothing was written, and the call may be repeated.
#[derive(Debug)]
pub struct Ledger {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    halt: Halt,
    /// What the next save writes; `end` is where the next record begins.
    state: State,
    generation: u64,
    /// Which generation was written last.
    newest: usize,
    /// The segments that are needed, oldest first.
    segments: VecDeque<Segment>,
    /// The last segment, if it was begun since the start.
    active: Option<Arc<dyn File>>,
    /// Appends to it.
    blocks: Blocks,
    spares: Spares,
    /// The checksum of the last record.
    crc: u32,
    /// The index of the last entry, purged or not.
    last: Option<u64>,
}

#[derive(Debug)]
struct Segment {
    number: u64,
    len: u64,
    /// The index of the last entry when the segment ended. No entry in it or before it has a higher one.
    last: Option<u64>,
}

impl Ledger {
    /// Opens the ledger of a data directory, in its subdirectory `set`, or creates it. Everything that
    /// is found is durable.
    ///
    /// # Errors
    /// `Corrupt` with file and offset if acknowledged entries or the state are damaged; `Unsupported` for a
    /// newer format; `Io` or `DiskFull`.
    pub fn open(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Result<(Ledger, Found)> {
        let seed = os_seed().map_err(|e| Error::io("cannot get random bytes", e))?;
        let is_ample = spares::is_ample(&*vfs, data_dir);
        let (mut ledger, found) =
            Self::open_with(vfs, data_dir, SEGMENT_BYTES, Random::from_seed(seed).next_u64())?;
        ledger.spares.files_min = FILES_MIN;
        let segments = ledger.segments.len();
        // Each start begins a segment, so the earlier ones may be nearly empty, and yet take no more records.
        ledger.spares.fill_reserve(segments, if is_ample { segments.saturating_sub(1) } else { 0 });
        Ok((ledger, found))
    }

    /// As [`open`](Self::open), with segments of this length, and without allocating a reserve. A new ledger takes this salt, which must be
    /// secret.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_with(
        vfs: Arc<dyn Vfs>,
        data_dir: &Path,
        segment_bytes: u64,
        salt: u64,
    ) -> Result<(Ledger, Found)> {
        let dir = data_dir.join(SET_DIR);
        let failed = |e| Error::io(format!("cannot open the ledger dir={}", dir.display()), e);
        let files = create_dir(&*vfs, data_dir, &dir).and_then(|()| list(&*vfs, &dir)).map_err(failed)?;
        let (mut ledger, entries, unneeded) = Ledger::read(vfs, dir, files, segment_bytes, salt)?;
        // The state may be in the page cache only. Saving makes it durable, and records the end that was found.
        ledger.save()?;
        ledger.spares.adopt(unneeded, ledger.segments.len())?;
        let found = Found { state: ledger.state.content.clone(), purged: ledger.state.purged, entries };
        Ok((ledger, found))
    }

    /// Checks an existing ledger as [`open`](Self::open) does, but changes nothing. Returns the state that was saved last.
    ///
    /// # Errors
    /// As `open`.
    pub fn verify(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Result<Vec<u8>> {
        let dir = data_dir.join(SET_DIR);
        let files = list(&*vfs, &dir)
            .map_err(|e| Error::io(format!("cannot open the ledger dir={}", dir.display()), e))?;
        Ledger::read(vfs, dir, files, SEGMENT_BYTES, 0).map(|(ledger, ..)| ledger.state.content)
    }

    /// Returns the ledger in these files, its entries, and the files that it does not need.
    fn read(
        vfs: Arc<dyn Vfs>,
        dir: PathBuf,
        files: Vec<DirEntry>,
        segment_bytes: u64,
        salt: u64,
    ) -> Result<(Ledger, Vec<Entry>, Vec<DirEntry>)> {
        let (newest, generation, state) = load_state(&*vfs, &dir)?.unwrap_or_else(|| {
            let (salt, end) = (Salt(salt), LogPosition::default());
            (0, 0, State { salt, first_segment: 1, end, purged: None, content: Vec::new() })
        });
        let mut ledger = Ledger {
            spares: Spares::new(vfs.clone(), dir.clone(), segment_bytes),
            vfs,
            dir,
            halt: Halt::default(),
            last: state.purged.map(|purged| purged.index),
            state,
            generation,
            newest,
            segments: VecDeque::new(),
            active: None,
            blocks: Blocks::new(0),
            crc: 0,
        };
        let (mut needed, mut unneeded) = (Vec::new(), Vec::new());
        for file in files {
            match file_name::parse_segment(&file.name) {
                Some(number) if number >= ledger.state.first_segment => needed.push(number),
                None if !file_name::is_spare(&file.name) => {}
                _ => unneeded.push(file),
            }
        }
        needed.sort_unstable();
        let entries = ledger.recover(&needed)?;
        Ok((ledger, entries, unneeded))
    }

    /// Whether a data directory has a ledger, or a part of one.
    ///
    /// # Errors
    /// `Io`.
    pub fn exists(vfs: &dyn Vfs, data_dir: &Path) -> Result<bool> {
        let dir = data_dir.join(SET_DIR);
        match list(vfs, &dir) {
            Ok(files) => Ok(!files.is_empty()),
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(false),
            Err(e) => Err(Error::io(format!("cannot look for a ledger dir={}", dir.display()), e)),
        }
    }

    /// Removes the ledger of a data directory that has left its replica set, if there is one. May be repeated after a crash.
    ///
    /// # Errors
    /// `Io`.
    pub fn discard(vfs: &dyn Vfs, data_dir: &Path) -> Result<()> {
        let dir = data_dir.join(SET_DIR);
        let discard = || {
            for file in list(vfs, &dir)? {
                vfs.remove_file(&dir.join(&file.name))?;
            }
            vfs.sync_dir(&dir)
        };
        match discard() {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::io(format!("cannot remove the old ledger dir={}", dir.display()), e))
            }
            _ => Ok(()),
        }
    }

    /// Replaces the state: opaque bytes, at most 1 MiB. Durable when it returns; a power cut before leaves
    /// the old state or the new one.
    ///
    /// # Errors
    /// `Invalid` if it is too long; `Halted`.
    pub fn save_state(&mut self, state: &[u8]) -> Result<()> {
        self.halt.check()?;
        if state.len() > STATE_LEN_MAX {
            return Err(Error::invalid(format!("the state is too long len={}", state.len())));
        }
        self.state.content = state.to_vec();
        let saved = self.save();
        self.halt_unless_full(saved)
    }

    /// Appends entries. They continue behind the last one, or behind the purged ones. The first index ever
    /// is 0 or 1. All are durable when it returns; a power cut before leaves all or none.
    ///
    /// # Errors
    /// `Invalid` if an index does not continue or an entry is longer than 1 GiB; `DiskFull`; `Halted`.
    pub fn append(&mut self, entries: &[Entry]) -> Result<()> {
        self.append_borrowed(&EntryRef::all(entries))
    }

    /// As [`append`](Self::append), for a caller that would have to copy the contents.
    ///
    /// # Errors
    /// As `append`.
    pub fn append_borrowed(&mut self, entries: &[EntryRef<'_>]) -> Result<()> {
        self.halt.check()?;
        let Some(first) = entries.first().map(|entry| entry.place.index) else { return Ok(()) };
        let continues = self.last.map_or(first <= 1, |last| last.checked_add(1) == Some(first))
            && first.checked_add(entries.len() as u64).is_some()
            && entries.iter().zip(first..).all(|(entry, index)| entry.place.index == index);
        if !continues {
            return Err(Error::invalid(format!("an index is missing first={first} last={:?}", self.last)));
        }
        if let Some(entry) = entries.iter().find(|entry| entry.content_len() > ENTRY_LEN_MAX) {
            return Err(Error::invalid(format!("an entry is too long len={}", entry.content_len())));
        }
        self.write(first, entries)
    }

    /// Allocates a file for one write of this many bytes, in case other files fill the disk. The reserve lasts until it is needed,
    /// or until the next start.
    ///
    /// # Errors
    /// `DiskFull` or `Io`. The ledger still works, and keeps its earlier reserve.
    pub fn reserve(&mut self, bytes: u64) -> Result<()> {
        if bytes <= self.reserved() {
            return Ok(());
        }
        self.spares.reserve_long(reserve_len(bytes))
    }

    /// The longest write for which a file is [reserved](Self::reserve).
    pub fn reserved(&self) -> u64 {
        self.spares.long_len().saturating_sub(RECORD_SLACK_BYTES)
    }

    /// Removes all entries behind this index, or all if there is none. Durable when it returns; a power cut
    /// before leaves all or removes all of them.
    ///
    /// # Errors
    /// `DiskFull`; `Halted`.
    pub fn truncate_after(&mut self, index: Option<u64>) -> Result<()> {
        self.halt.check()?;
        let index = index.max(self.purged());
        if index >= self.last {
            return Ok(());
        }
        self.write(index.map_or(0, |index| index + 1), &[])
    }

    /// Drops the entries up to this place. It may be beyond the last entry; then the ledger is empty and
    /// continues behind it. Durable when it returns.
    ///
    /// # Errors
    /// `Halted`.
    pub fn purge(&mut self, upto: Place) -> Result<()> {
        self.halt.check()?;
        if self.purged() >= Some(upto.index) {
            return Ok(());
        }
        self.state.purged = Some(upto);
        self.last = self.last.max(self.purged());
        let pruned = self.prune();
        self.halt_unless_full(pruned)
    }

    fn purged(&self) -> Option<u64> {
        self.state.purged.map(|purged| purged.index)
    }

    /// On a copy-on-write file system even an overwrite needs space. The state is always written whole, so it may be repeated.
    fn halt_unless_full<T>(&self, outcome: Result<T>) -> Result<T> {
        match outcome {
            Err(e) if e.kind() == ErrorKind::DiskFull => Err(e),
            outcome => self.halt_on_error(outcome),
        }
    }

    fn halt_on_error<T>(&self, outcome: Result<T>) -> Result<T> {
        outcome.map_err(|cause| self.halt.raise(cause))
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(file_name::segment(number))
    }

    fn next_number(&self) -> u64 {
        self.segments.back().map_or(self.state.first_segment, |segment| segment.number + 1)
    }

    // ---- writing ----

    /// Writes one record, which replaces all entries from `first` on.
    fn write(&mut self, first: u64, entries: &[EntryRef<'_>]) -> Result<()> {
        let len = record_len(entries);
        let room =
            self.segments.back().map_or(0, |segment| segment.len.saturating_sub(self.state.end.offset));
        let needs_segment = self.active.is_none() || len > room;
        let spare = needs_segment.then(|| self.spares.take(LEDGER_HEADER_LEN as u64 + len)).transpose();
        let spare = self.halt_unless_full(spare)?;
        self.write_to(spare, first, entries)
    }

    /// Writes the record to a new segment, else to the active one.
    fn write_to(&mut self, spare: Option<Spare>, first: u64, entries: &[EntryRef<'_>]) -> Result<()> {
        let (salt, len) = (self.state.salt, record_len(entries));
        let (file, at, mut bytes, begun) = match spare {
            None => (self.active.clone().expect("it has room"), self.state.end, Vec::new(), None),
            Some(spare) => {
                let header = LedgerHeader { number: self.next_number(), len: spare.capacity };
                let at = LogPosition { segment: header.number, offset: LEDGER_HEADER_LEN as u64 };
                self.blocks = Blocks::new(spare.capacity);
                (spare.file.clone(), at, header.encode(salt), Some(spare))
            }
        };
        let offset = at.offset - bytes.len() as u64;
        let (record, crc) = encode_borrowed_record(at, salt, self.crc, first, entries);
        bytes.extend(record);
        let mut bufs = vec![IoSlice::new(&bytes)];
        bufs.extend(entries.iter().flat_map(|entry| entry.parts).map(IoSlice::new));
        let written = self.blocks.append(&*file, offset, &bufs).and_then(|()| file.sync_data());
        self.halt_on_error(written.map_err(|e| self.cannot_write(at.segment, e)))?;
        let end = LogPosition { offset: at.offset + len, ..at };
        let Some(spare) = begun else {
            self.advance(end, crc, first, entries.len());
            return Ok(());
        };
        // Only now: a file with the name of a segment always begins with a whole record.
        self.name_segment(&spare, at.segment)?;
        self.segments.push_back(Segment { number: at.segment, len: spare.capacity, last: None });
        self.active = Some(file);
        self.advance(end, crc, first, entries.len());
        // From now on a start detects that this segment is missing.
        let saved = self.save();
        self.halt_on_error(saved)?;
        self.spares.replenish(self.segments.len());
        Ok(())
    }

    /// Makes a spare the segment with this number. Without room for the name, the spare is retired and the record does not count.
    fn name_segment(&mut self, spare: &Spare, number: u64) -> Result<()> {
        let renamed = rename_spare(&*self.vfs, &spare.path, &self.path(number));
        let outcome = match renamed.map_err(|e| self.cannot_write(number, e)) {
            Err(full) if full.kind() == ErrorKind::DiskFull => {
                // `blocks` no longer belongs to the active segment.
                self.active = None;
                let retired = self.spares.retire(spare.path.clone(), spare.capacity, self.segments.len());
                return self.halt_on_error(retired).and(Err(full));
            }
            renamed => {
                renamed.and_then(|()| self.vfs.sync_dir(&self.dir).map_err(|e| self.cannot_write(number, e)))
            }
        };
        self.halt_on_error(outcome)
    }

    fn cannot_write(&self, number: u64, cause: io::Error) -> Error {
        Error::io(format!("cannot write the ledger file={}", self.path(number).display()), cause)
    }

    /// Updates the ledger after a record of the last segment: its end, its checksum, and its entries.
    fn advance(&mut self, end: LogPosition, crc: u32, first: u64, entries: usize) {
        self.state.end = end;
        self.crc = crc;
        self.last = (first + entries as u64).checked_sub(1).max(self.purged());
        self.segments.back_mut().expect("a record is in a segment").last = self.last;
    }

    /// Writes both generations of the state.
    fn save(&mut self) -> Result<()> {
        // The one that may be torn goes first, so that a whole one always exists.
        for slot in [1 - self.newest, self.newest] {
            self.generation += 1;
            let bytes = self.state.encode(self.generation);
            write_generation(&*self.vfs, &self.dir, SET_STATES[slot], &bytes).map_err(|e| {
                Error::io(format!("cannot save the state of the ledger dir={}", self.dir.display()), e)
            })?;
            self.newest = slot;
        }
        Ok(())
    }

    /// Saves the state without the segments that only hold purged entries, and then retires those.
    fn prune(&mut self) -> Result<()> {
        let purged = self.purged();
        // The last one stays, so that the next append finds room there.
        let sealed = self.segments.len().saturating_sub(1);
        let unneeded = self.segments.iter().take(sealed).take_while(|segment| segment.last <= purged).count();
        self.state.first_segment += unneeded as u64;
        self.save().inspect_err(|_| self.state.first_segment -= unneeded as u64)?;
        for segment in self.segments.drain(..unneeded).collect::<Vec<_>>() {
            self.spares.retire(self.path(segment.number), segment.len, self.segments.len())?;
        }
        self.spares.fill_reserve(self.segments.len(), 0);
        Ok(())
    }

    // ---- recovery: changes nothing on the disk ----

    /// Reads the segments with these numbers, and decides where the ledger ends.
    fn recover(&mut self, numbers: &[u64]) -> Result<Vec<Entry>> {
        let vouched = self.state.end;
        let mut entries = Vec::new();
        let mut newest = None;
        for number in numbers {
            if *number != self.next_number() {
                break;
            }
            newest = Some(self.replay(*number, &mut entries)?);
        }
        let next = self.next_number();
        if vouched.segment >= next || numbers.last().is_some_and(|last| *last >= next) {
            return Err(Error::corrupt(self.path(next), 0, "a segment of the ledger is missing"));
        }
        let Some(bytes) = newest else { return Ok(entries) };
        let end = self.state.end;
        let verifies = |offset: usize| {
            let (rest, at) = (&bytes[offset..], LogPosition { offset: offset as u64, ..end });
            // The cheap check first: most offsets were never written.
            rest.first_chunk() != Some(&[0; 8]) && RecordHeader::decode(rest, at, self.state.salt).is_ok()
        };
        // A record is only written when all before it are durable.
        if end < vouched || (end.offset as usize..bytes.len()).step_by(RECORD_ALIGN).skip(1).any(verifies) {
            return Err(self.damaged("acknowledged entries of the ledger are damaged"));
        }
        Ok(entries)
    }

    /// Applies the records of one segment up to the first place that does not verify.
    fn replay(&mut self, number: u64, entries: &mut Vec<Entry>) -> Result<Mapped> {
        let path = self.path(number);
        let salt = self.state.salt;
        // The page cache may show bytes that the disk never got: after a kill, or after a failed sync.
        let read = |file: Arc<dyn File>| file.drop_cache().and_then(|()| file.map());
        let bytes = self.vfs.open(&path, OpenMode::Read).and_then(read);
        let bytes =
            bytes.map_err(|e| Error::io(format!("cannot read the ledger file={}", path.display()), e))?;
        let header = LedgerHeader::decode(&bytes, salt).map_err(|defect| refusal(&path, 0, defect))?;
        let len = bytes.len() as u64;
        if header != (LedgerHeader { number, len }) {
            return Err(Error::corrupt(
                &path,
                0,
                format!("the file name or length differs from the header len={len}"),
            ));
        }
        let is_oldest = self.segments.is_empty();
        self.segments.push_back(Segment { number, len, last: None });
        let mut at = LogPosition { segment: number, offset: LEDGER_HEADER_LEN as u64 };
        loop {
            let is_first = at.offset == LEDGER_HEADER_LEN as u64;
            let rest = bytes.get(at.offset as usize..).unwrap_or_default();
            let (record, new) = match decode_record(rest, at, salt) {
                Ok(decoded) => decoded,
                Err(defect) if is_first => return Err(refusal(&path, at.offset, defect)),
                Err(_) => return Ok(bytes),
            };
            if record.prev != self.crc && !(is_oldest && is_first) {
                return Err(self.damaged("the next record of the ledger does not continue the one before"));
            }
            if record.first > self.last.map_or(1, |last| last.saturating_add(1)) {
                return Err(Error::corrupt(&path, at.offset, "entries of the ledger are missing"));
            }
            at.offset += record.disk_len();
            self.advance(at, record.crc, record.first, new.len());
            entries.truncate(entries.partition_point(|entry| entry.place.index < record.first));
            entries.extend(new.into_iter().filter(|entry| Some(entry.place.index) > self.purged()));
        }
    }

    /// An error about damage at the end of the records that were read so far.
    fn damaged(&self, what: &str) -> Error {
        Error::corrupt(self.path(self.state.end.segment), self.state.end.offset, what)
    }
}

/// Creates the directory if it is missing, and makes all its names durable: a killed process may have left some unsynced.
fn create_dir(vfs: &dyn Vfs, data_dir: &Path, dir: &Path) -> io::Result<()> {
    match vfs.create_dir(dir) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
        _ => {}
    }
    vfs.sync_dir(data_dir)?;
    vfs.sync_dir(dir)
}

/// The slot to be written last, the generation and the state. `None` if there is no file.
fn load_state(vfs: &dyn Vfs, dir: &Path) -> Result<Option<(usize, u64, State)>> {
    let (mut whole, mut refused) = (Vec::new(), None);
    for (slot, name) in SET_STATES.into_iter().enumerate() {
        let path = dir.join(name);
        let bytes = read_generation(vfs, &path).map_err(|e| {
            Error::io(format!("cannot read the state of the ledger file={}", path.display()), e)
        })?;
        match bytes.map(|bytes| State::decode(&bytes)) {
            Some(Ok((generation, state))) => whole.push((slot, generation, state)),
            Some(Err(defect)) => refused = Some(refusal(&path, 0, defect)),
            None => {}
        }
    }
    let is_both = whole.len() == 2;
    match whole.into_iter().max_by_key(|(_, generation, _)| *generation) {
        // Of two whole ones only the older is surely durable, so the newer one is overwritten first.
        Some((slot, generation, state)) => {
            Ok(Some((if is_both { 1 - slot } else { slot }, generation, state)))
        }
        None => refused.map_or(Ok(None), Err),
    }
}

fn refusal(path: &Path, offset: u64, defect: Defect) -> Error {
    match defect {
        Defect::Version(_) => {
            Error::new(ErrorKind::Unsupported, format!("the ledger: {defect} file={}", path.display()))
        }
        defect => Error::corrupt(path, offset, format!("the ledger is damaged: {defect}")),
    }
}

/// The files of the ledger, whose directory may be a mount point.
fn list(vfs: &dyn Vfs, dir: &Path) -> io::Result<Vec<DirEntry>> {
    let mut files = vfs.list(dir)?;
    files.retain(|file| file.name != file_name::LOST_AND_FOUND);
    Ok(files)
}

#[cfg(test)]
mod tests;
