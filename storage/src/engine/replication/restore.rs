//! Restores the state of an archive at an earlier moment, exact to the frame.
//!
//! The newest snapshot before that moment is copied into a new directory, and then the frames up to it, with the code by
//! which a replica copies its primary. So every byte is checked on the way. A start in the new directory begins a new
//! term: the old primary may still be writing.
//!
//! If the power fails, the new directory holds a part of the data, and a start may accept that. So the caller renames it to
//! its final name only when the restore has ended.

use std::path::Path;

use crate::{
    clock::UnixMillis,
    engine::{
        core::Components,
        replication::archive::{Archive, Span},
    },
    error::{Error, ErrorKind, Result},
    format::{checksum::Salt, frame},
    lsn::Lsn,
    wal::reader::{LogReader, Position},
};

/// Bytes that are copied at once.
const PIECE_LEN: usize = 1 << 20;

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointInTime {
    /// After the last frame of the archive.
    Last,
    /// After this frame.
    Frame(Lsn),
    /// After the last frame that was written up to this time.
    Time(UnixMillis),
}

impl PointInTime {
    fn includes(self, lsn: Lsn, at: UnixMillis) -> bool {
        match self {
            PointInTime::Last => true,
            PointInTime::Frame(last) => lsn <= last,
            PointInTime::Time(last) => at <= last,
        }
    }
}

impl Archive {
    /// Appends the next frames up to `moment`. Returns false if they contain a later one.
    ///
    /// # Errors
    /// As [`follow`](Self::follow).
    pub fn follow_until(&self, frames: &[u8], moment: PointInTime) -> Result<bool> {
        let salt = Salt(self.data_set()?.salt);
        let mut len = 0;
        while let Ok(frame) = frame::decode(&frames[len..], salt) {
            if !moment.includes(Lsn(frame.header.lsn), frame.header.ts) {
                self.follow(&frames[..len])?;
                return Ok(false);
            }
            len += frame.disk_len();
        }
        // Includes bytes that could not be decoded, so that `follow` reports them.
        self.follow(frames).map(|_| true)
    }

    /// Writes the data set as it was at `moment` into a new directory, which a normal start accepts. Returns the position
    /// behind its last frame, and the time of that frame. Calls `progress` with the number of bytes written so far.
    ///
    /// # Errors
    /// `Invalid` if the directory is not new. `Pruned` if the archive does not hold that moment. `Corrupt` if a part that
    /// is needed is damaged; `DiskFull`; `Io`.
    pub fn restore(
        &self,
        moment: PointInTime,
        to: &Path,
        components: Components,
        progress: &dyn Fn(u64),
    ) -> Result<(Position, UnixMillis)> {
        if crate::manifest::holds_data(&*components.vfs, to)? {
            return Err(Error::invalid(format!("a restore needs a new directory dir={}", to.display())));
        }
        let snapshots = self.snapshots()?;
        let usable = snapshots.iter().rev().find(|snapshot| moment.includes(snapshot.end, snapshot.end_at));
        let spans = self.spans()?;
        let holds = |span: &&Span| {
            let reaches = match moment {
                PointInTime::Last => true,
                PointInTime::Frame(lsn) => lsn <= span.last,
                PointInTime::Time(at) => at <= span.to,
            };
            reaches && moment.includes(span.first, span.from)
        };
        let Some(span) = spans.iter().rev().find(holds) else {
            return Err(Error::new(ErrorKind::Pruned, "the archive does not hold that moment"));
        };
        let target = Archive::open(to, components, Some(self.data_set()?))?;
        let mut written = 0;
        let mut from = Position::default();
        if let Some(snapshot) = usable.filter(|snapshot| snapshot.end >= span.first) {
            let (source, position) = self.snapshot_source(snapshot.begin)?;
            let mut copy = target.copy_snapshot(&source.description())?;
            let mut bytes = Vec::new();
            while let Some((file, offset, _)) = copy.missing() {
                source.read(file, offset, PIECE_LEN, &mut bytes)?;
                copy.write(&bytes)?;
                written += bytes.len() as u64;
                progress(written);
            }
            copy.finish(&|_| {})?;
            from = position;
        }
        let at = match usable.filter(|_| from.lsn == span.last) {
            // There may be no log behind it.
            Some(snapshot) => snapshot.end_at,
            None => copy_log(self.read_log(from)?, &target, moment, span.last, &mut |bytes| {
                written += bytes;
                progress(written);
            })?,
        };
        let position = target.position()?;
        target.close()?;
        Ok((position, at))
    }
}

/// Copies the frames up to `moment`, at most up to `last`. Returns the time of the last one.
fn copy_log(
    mut log: LogReader,
    target: &Archive,
    moment: PointInTime,
    last: Lsn,
    copied: &mut dyn FnMut(u64),
) -> Result<UnixMillis> {
    let mut frames = Vec::new();
    while log.position().lsn < last {
        log.read(&mut frames, PIECE_LEN)?;
        let is_over = !target.follow_until(&frames, moment)?;
        copied(frames.len() as u64);
        if is_over || frames.is_empty() {
            break;
        }
    }
    Ok(target.last_frame_at())
}
