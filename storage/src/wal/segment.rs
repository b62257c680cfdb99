//! The files of the log: prepared ahead, put into use, sealed.
//!
//! A *spare* is a file of a segment's length whose blocks were written with zeros and synced: overwriting
//! such blocks costs about half of what growing a file does, and cannot fail for lack of space. It
//! becomes the *active* segment, and gets its first frame, when its header and its name are durable. A
//! *sealed* segment has its exact length and never changes again.

use std::{
    io::{self, IoSlice},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use crate::{
    error::{Error, Result},
    format::{
        file_name::{self, WAL_DIR},
        segment::SegmentHeader,
    },
    lsn::LogPosition,
    sync::thread,
    vfs::{DIRECT_ALIGN, File, OpenMode, Vfs, write_all_at},
};

/// Zeros are written in slices of this size, with pauses, and synced on the way, so that a sync of
/// the log never queues behind a whole segment.
const SLICE_LEN: usize = 1 << 20;
const SYNC_EVERY: u64 = 4 << 20;
/// Pause between two slices: some 200 MiB/s …
const PAUSE: Duration = Duration::from_millis(4);
/// … or, in haste, as much as the disk takes.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Called after each slice; true shortens the pause before the next one. `None`: no pauses, and no syncs
/// before the end.
pub(crate) type Haste<'a> = Option<&'a dyn Fn() -> bool>;

/// A prepared file.
#[derive(Debug)]
pub(crate) struct Spare {
    pub path: PathBuf,
    pub file: Arc<dyn File>,
    pub capacity: u64,
}

/// Creates a file of `capacity` bytes of zeros, synced. If that fails the file is removed again
/// and nothing was harmed.
///
/// With `is_written` the zeros are written, which makes later syncs of small groups fast. Without, the blocks are
/// reserved only: then each sync also has to record which of them have been written.
pub(crate) fn create_spare(
    vfs: &dyn Vfs,
    path: PathBuf,
    capacity: u64,
    is_written: bool,
    in_haste: Haste<'_>,
) -> Result<Spare> {
    let file = vfs
        .open(&path, OpenMode::CreateNew)
        .map_err(|e| Error::io(format!("cannot create a log segment file={}", path.display()), e))?;
    match fill_with_zeros(&*file, capacity, is_written, in_haste) {
        Ok(()) => {
            vfs.reserve_room_for_name(&path);
            Ok(Spare { path, file, capacity })
        }
        Err(e) => {
            if let Err(e) = vfs.remove_file(&path) {
                tracing::warn!(file = %path.display(), error = %e, "an unfinished log segment stays behind");
            }
            Err(Error::io(format!("cannot prepare a log segment file={}", path.display()), e))
        }
    }
}

fn fill_with_zeros(file: &dyn File, capacity: u64, is_written: bool, in_haste: Haste<'_>) -> io::Result<()> {
    // Blocks that are not reserved could be missing later, when a failed write stops the log.
    let is_reserved = file.allocate(capacity)?;
    if is_written || !is_reserved {
        write_zeros(file, 0..capacity, in_haste)?;
    }
    file.sync_data()
}

/// Writes zeros, with a pause after each slice; the last ones are not synced.
pub(crate) fn write_zeros(file: &dyn File, range: Range<u64>, in_haste: Haste<'_>) -> io::Result<()> {
    let zeros = vec![0; SLICE_LEN.min((range.end - range.start) as usize) + DIRECT_ALIGN];
    let zeros = &zeros[zeros.as_ptr().align_offset(DIRECT_ALIGN)..][..zeros.len() - DIRECT_ALIGN];
    let mut offset = range.start;
    while offset < range.end {
        let len = zeros.len().min((range.end - offset) as usize);
        write_past_cache(file, offset, &zeros[..len])?;
        offset += len as u64;
        if let Some(in_haste) = in_haste.filter(|_| offset < range.end) {
            if in_haste() {
                thread::sleep(PAUSE_MIN);
                continue;
            }
            if (offset - range.start).is_multiple_of(SYNC_EVERY) {
                file.sync_data()?;
            }
            thread::sleep(PAUSE);
        }
    }
    Ok(())
}

/// Writes all of `buf` past the page cache: these pages are overwritten and never read.
fn write_past_cache(file: &dyn File, mut offset: u64, mut buf: &[u8]) -> io::Result<()> {
    while !buf.is_empty() {
        // A partial block is written through the cache.
        let whole = buf.len() - buf.len() % DIRECT_ALIGN;
        match file.write_past_cache(offset, &buf[..if whole > 0 { whole } else { buf.len() }]) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => {
                buf = &buf[n..];
                offset += n as u64;
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Renames a prepared file. Its directory may need another block for the name. On a full disk that block comes from the room
/// that [`Vfs::reserve_room_for_name`] has left behind the end of the file.
pub(crate) fn rename_spare(vfs: &dyn Vfs, from: &Path, to: &Path) -> io::Result<()> {
    match vfs.rename(from, to) {
        Err(e) if matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
            let file = vfs.open(from, OpenMode::ReadWrite)?;
            file.set_len(file.len()?)?;
            // On ext4, released blocks are free only after a commit of the journal, which this sync forces.
            vfs.sync_dir(from.parent().expect("a spare is in a directory"))?;
            vfs.rename(from, to)
        }
        outcome => outcome,
    }
}

/// Turns a used file into a spare. It is overwritten in place, so that its space is never released.
/// If the power fails before the rename, it is still a used file.
pub(crate) fn renew(vfs: &dyn Vfs, used: &Path, capacity: u64, in_haste: Haste<'_>) -> Result<Spare> {
    let path = file_name::renewed(used);
    let renew = || {
        let file = vfs.open(used, OpenMode::ReadWrite)?;
        fill_with_zeros(&*file, capacity, true, in_haste)?;
        rename_spare(vfs, used, &path)?;
        Ok(file)
    };
    let file =
        renew().map_err(|e| Error::io(format!("cannot reuse a log segment file={}", used.display()), e))?;
    vfs.reserve_room_for_name(&path);
    Ok(Spare { path, file, capacity })
}

/// Puts a spare into use. When this returns, header and name are durable; if the power fails
/// before, recovery finds either no such segment or one without frames.
pub(crate) fn activate(
    vfs: &dyn Vfs,
    data_dir: &Path,
    spare: Spare,
    header: &SegmentHeader,
) -> Result<Arc<dyn File>> {
    let path = file_name::segment_path(data_dir, header.first_lsn);
    let activate = || {
        write_all_at(&*spare.file, 0, &mut [IoSlice::new(&header.encode())])?;
        spare.file.sync_data()?;
        rename_spare(vfs, &spare.path, &path)?;
        vfs.sync_dir(&data_dir.join(WAL_DIR))
    };
    activate()
        .map_err(|e| Error::io(format!("cannot put a log segment into use file={}", path.display()), e))?;
    Ok(spare.file)
}

/// Cuts a segment to its exact length and syncs it. If the power fails before, zeros follow the
/// last frame, which recovery takes for the end as long as no later segment exists.
///
/// The frames are synced before the cut: the new length may reach the disk at any time, and recovery
/// refuses a file that is shorter than it was prepared and does not end with a whole frame.
pub(crate) fn seal(file: &dyn File, end: LogPosition) -> Result<()> {
    let sealed = file.sync_data().and_then(|()| file.set_len(end.offset)).and_then(|()| file.sync_data());
    sealed.map_err(|e| {
        let name = file_name::segment(end.segment);
        Error::io(format!("cannot seal a log segment file={name} offset={}", end.offset), e)
    })
}
