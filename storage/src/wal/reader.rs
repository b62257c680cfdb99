//! Following the log while it is written: for replicas, backups and feeds.
//!
//! A [`LogReader`] reads frames from the files of the log, also from the segment that is being written. It takes no
//! lock that a writer needs, and no memory but the buffer of its caller. It returns only durable frames, so a reader
//! never has to take anything back.
//!
//! If a reader falls too far behind (`wal::hold`), its part of the log is pruned and it gets `Pruned`. So does one that
//! begins again after it has met damage, once the engine has repaired that.

use std::{
    fmt,
    future::poll_fn,
    mem,
    ops::Range,
    str::FromStr,
    sync::Arc,
    task::{Poll, Waker},
};

use crate::{
    error::{Error, ErrorKind, Result},
    format::{
        Defect,
        frame::{self, Frame, HEADER_LEN},
        manifest::Run,
        payload::{self, Payload},
        segment::SEGMENT_HEADER_LEN,
    },
    lsn::Lsn,
    settings::Level,
    vfs::read_up_to,
    wal::{
        Wal,
        hold::Hold,
        read::{Bad, Chain, Scan, Segment, frame_len},
        run::RUNS_MAX,
    },
};

/// Bytes per read while searching for the position where a reader begins.
const FIND_LEN: usize = 256 << 10;

/// The most bytes of one read.
const READ_LEN_MAX: usize = 64 << 20;

/// A place in the history of a data set: behind this frame. Equal positions mean equal history up to there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The last frame before it; zero for the beginning.
    pub lsn: Lsn,
    /// The checksum of that frame's header, which covers all frames before it.
    pub crc: u32,
    /// The run that has written it. Distinguishes two histories even where the log is pruned.
    pub run: [u8; 16],
}

/// As text: `LSN,CHECKSUM,RUN`, the last two in hexadecimal.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{:08x},{:032x}", self.lsn, self.crc, u128::from_be_bytes(self.run))
    }
}

impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Position> {
        let parse = || {
            let mut parts = text.split(',');
            let lsn = parts.next()?.parse().ok()?;
            let crc = u32::from_str_radix(parts.next()?, 16).ok()?;
            let run = u128::from_str_radix(parts.next()?, 16).ok()?.to_be_bytes();
            parts.next().is_none().then_some(Position { lsn: Lsn(lsn), crc, run })
        };
        parse().ok_or_else(|| Error::invalid(format!("a position is LSN,CHECKSUM,RUN, got={text:?}")))
    }
}

/// Reads the durable frames of a log in order.
#[derive(Debug)]
pub struct LogReader {
    wal: Arc<Wal>,
    hold: Hold,
    segment: Segment,
    /// Where the next frame is expected in the segment.
    offset: u64,
    chain: Chain,
    run: [u8; 16],
    /// The waker registered for the next frame, and its LSN.
    registered: Option<(Lsn, Waker)>,
}

impl LogReader {
    /// Begins behind `after`.
    ///
    /// # Errors
    /// `Pruned` if the log does not reach back that far. `Conflict` if `after` is not in its history. `Invalid` if
    /// there is no log, `Corrupt` or `Io`.
    pub(crate) fn open(wal: &Arc<Wal>, after: Position) -> Result<LogReader> {
        let reader = LogReader::open_in_run(wal, after.lsn, after.run)?;
        if reader.chain.crc == after.crc { Ok(reader) } else { Err(conflict(after.lsn)) }
    }

    /// Begins behind the frame with this LSN, whichever primary has written it.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub(crate) fn open_behind(wal: &Arc<Wal>, lsn: Lsn) -> Result<LogReader> {
        let runs = wal.runs_up_to(wal.reached(Level::Disk));
        let run = runs.iter().find(|run| (run.first..=run.last).contains(&lsn.0));
        LogReader::open_in_run(wal, lsn, run.map_or([0; 16], |run| run.id))
    }

    fn open_in_run(wal: &Arc<Wal>, lsn: Lsn, run: [u8; 16]) -> Result<LogReader> {
        if wal.discards() {
            return Err(Error::invalid("this engine keeps no log"));
        }
        // Hold the log before searching it, or it could be pruned meanwhile.
        let hold = wal.holds.all();
        wal.check_position(lsn, run)?;
        // Right behind a copied snapshot there is no active segment; those before it may still be there.
        let active = wal.active_segment();
        if active == 0 && lsn == wal.appended() {
            let what = "the log has no frame behind this position yet: try again";
            return Err(Error::new(ErrorKind::Loading, what));
        }
        let newest = if active > 0 { active } else { u64::MAX };
        let segments = wal.config.files().behind(lsn, newest).inspect_err(|e| wal.damage.note(e, None));
        let segments = segments.map_err(|e| if e.is_not_found() { pruned(lsn) } else { e })?;
        let segment = segments.into_iter().next().filter(|s| s.header.prev_lsn <= lsn.0);
        let segment = segment.ok_or_else(|| pruned(lsn))?;
        hold.advance(segment.header.first_lsn);
        let chain = Chain::before(&segment.header);
        let offset = SEGMENT_HEADER_LEN as u64;
        let mut reader = LogReader { wal: wal.clone(), hold, segment, offset, chain, run, registered: None };
        let mut passed = vec![0];
        while reader.chain.lsn < lsn.0 && !passed.is_empty() {
            reader.read_to(lsn, &mut passed, FIND_LEN)?;
        }
        if reader.chain.lsn == lsn.0 { Ok(reader) } else { Err(conflict(lsn)) }
    }

    /// Behind the last frame that was read.
    pub fn position(&self) -> Position {
        Position { lsn: Lsn(self.chain.lsn), crc: self.chain.crc, run: self.run }
    }

    /// Approximate bytes of the log behind the last frame that was read: they include Marks.
    ///
    /// # Errors
    /// `Io`.
    pub fn bytes_behind(&self) -> Result<u64> {
        let (segment, end) = (self.segment.header.first_lsn, self.wal.written_to());
        let bytes_in = |(first, len): &(u64, u64)| {
            let to = if *first == end.segment { end.offset } else { *len };
            to.saturating_sub(if *first == segment { self.offset } else { SEGMENT_HEADER_LEN as u64 })
        };
        let segments = self.wal.config.files().list()?;
        Ok(segments.iter().filter(|(first, _)| (segment..=end.segment).contains(first)).map(bytes_in).sum())
    }

    /// Replaces the content of `buffer` with the next frames, whole and as they are in the log, one behind the other:
    /// about `bytes_max` bytes, or one longer frame. Empty if no further frame is durable. Omits Marks, which mean
    /// nothing on another disk.
    ///
    /// # Errors
    /// `Pruned` if this part of the log no longer exists: begin again with a snapshot. `Corrupt` or `Io`.
    pub fn read(&mut self, buffer: &mut Vec<u8>, bytes_max: usize) -> Result<()> {
        self.read_to(self.wal.reached(Level::Disk), buffer, bytes_max)
    }

    /// The frames that [`read`](Self::read) has put into a buffer, checked once more.
    ///
    /// # Panics
    /// If the buffer holds anything else.
    pub fn frames<'b>(
        &self,
        mut buffer: &'b [u8],
    ) -> impl Iterator<Item = (Frame<'b>, Payload<'b>)> + use<'b> {
        let salt = self.segment.header.salt;
        std::iter::from_fn(move || {
            if buffer.is_empty() {
                return None;
            }
            let frame = frame::decode(buffer, salt).expect("whole frames of this log");
            let payload = payload::decode(&frame).expect("verified when it was read");
            buffer = &buffer[frame.disk_len()..];
            Some((frame, payload))
        })
    }

    /// Resolves when there is a frame to read. Does not request a commit.
    ///
    /// # Errors
    /// `Halted` or `Closed`: no frame will follow.
    pub async fn ready(&mut self) -> Result<()> {
        let next = Lsn(self.chain.lsn).next();
        poll_fn(|cx| {
            while self.wal.reached(Level::Disk) < next {
                self.wal.check_running()?;
                // One waker for each frame, even if a caller with a time limit polls repeatedly.
                let registered = self.registered.as_ref();
                if registered.is_some_and(|(lsn, waker)| *lsn == next && waker.will_wake(cx.waker())) {
                    return Poll::Pending;
                }
                if self.wal.register(Level::Disk, next, cx.waker()) {
                    self.registered = Some((next, cx.waker().clone()));
                    // If the log ended after the check above, it has not woken this task.
                    self.wal.check_running()?;
                    return Poll::Pending;
                }
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Reads frames up to `last`, which is durable. Damage starts a repair.
    fn read_to(&mut self, last: Lsn, buffer: &mut Vec<u8>, bytes_max: usize) -> Result<()> {
        self.fill(last, buffer, bytes_max)
            .inspect_err(|e| self.wal.damage.note(e, Some(self.segment.header.first_lsn)))
    }

    fn fill(&mut self, last: Lsn, buffer: &mut Vec<u8>, bytes_max: usize) -> Result<()> {
        let mut len = bytes_max.clamp(HEADER_LEN, READ_LEN_MAX);
        let mut may_be_replaced = self.chain.lsn == self.segment.header.prev_lsn;
        while self.chain.lsn < last.0 {
            let file = &self.segment.file;
            read_up_to(&**file, self.offset, len, buffer).map_err(|e| {
                Error::io(format!("cannot read the log file={}", self.segment.path.display()), e)
            })?;
            let begin = self.offset;
            let (frames, stopped) = self.scan(last, buffer);
            if !frames.is_empty() {
                keep(buffer, &frames);
                return Ok(());
            }
            match stopped {
                Stopped::AtLast => break,
                // Only Marks so far, and the file continues.
                Stopped::AtEnd | Stopped::Cut(_) if buffer.len() == len && self.offset > begin => {}
                Stopped::Cut(frame_len) if buffer.len() == len => len = frame_len,
                _ if mem::take(&mut may_be_replaced) => self.reopen_segment()?,
                // More is durable, so it is in the next segment.
                _ => self.next_segment(last, stopped)?,
            }
        }
        buffer.clear();
        Ok(())
    }

    /// Passes the frames up to `last` that are whole in `bytes`, and returns where they are.
    fn scan(&mut self, last: Lsn, bytes: &[u8]) -> (Vec<Range<usize>>, Stopped) {
        let begin = self.offset;
        let mut scan = Scan::part(bytes, self.segment.header, begin, self.chain);
        let mut frames: Vec<Range<usize>> = Vec::new();
        let stopped = loop {
            let before = scan;
            if before.chain().lsn == last.0 {
                break Stopped::AtLast;
            }
            let at = (before.offset() - begin) as usize;
            match scan.next() {
                None => break Stopped::AtEnd,
                Some(Err(Bad::Defect(Defect::Truncated))) => break Stopped::Cut(frame_len(&bytes[at..])),
                Some(Err(bad)) => break Stopped::Bad(bad),
                // Behind a gap in the numbers.
                Some(Ok((frame, _))) if frame.header.lsn > last.0 => {
                    scan = before;
                    break Stopped::AtLast;
                }
                Some(Ok((frame, payload))) if frame.header.kind.is_replicated() => {
                    if let Payload::RunStart(start) = payload {
                        self.run = start.run_id;
                    }
                    let end = at + frame.disk_len();
                    match frames.last_mut() {
                        Some(before) if before.end == at => before.end = end,
                        _ => frames.push(at..end),
                    }
                }
                Some(Ok(_)) => {}
            }
        };
        (self.offset, self.chain) = (scan.offset(), scan.chain());
        (frames, stopped)
    }

    /// Begins the segment again, by its name: one that a power cut has left without frames can be replaced.
    fn reopen_segment(&mut self) -> Result<()> {
        match self.wal.config.files().open(self.segment.header.first_lsn) {
            Ok(segment) => (self.segment, self.offset) = (segment, SEGMENT_HEADER_LEN as u64),
            // It was pruned, and the next one may still continue it.
            Err(e) if e.is_not_found() => {}
            Err(e) => return Err(e),
        }
        Ok(())
    }

    /// Continues in the next segment, which must continue exactly here.
    fn next_segment(&mut self, last: Lsn, stopped: Stopped) -> Result<()> {
        let reason =
            if let Stopped::Bad(bad) = stopped { bad.to_string() } else { "it ends here".to_owned() };
        let (files, current) = (self.wal.config.files(), &self.segment);
        let corrupt = |what: String| {
            let error = Error::corrupt(&current.path, self.offset, what);
            Err(error.with_lsns(self.chain.lsn + 1, last.0))
        };
        let next = files.list()?.into_iter().find(|(first, _)| *first > current.header.first_lsn);
        let Some((first, _)) = next else {
            if self.wal.active_segment() != current.header.first_lsn {
                // The log continues behind a snapshot that was copied from another node.
                return Err(pruned(Lsn(self.chain.lsn)));
            }
            return corrupt(format!("the log ends before its last durable frame: {reason}"));
        };
        let gone = || pruned(Lsn(self.chain.lsn));
        let next = files.open(first).map_err(|e| if e.is_not_found() { gone() } else { e })?;
        if next.header.prev_segment != current.header.first_lsn {
            return Err(gone());
        }
        let here = (self.offset, self.chain.lsn, self.chain.crc);
        if (next.header.prev_end, next.header.prev_lsn, next.header.prev_crc) != here {
            return corrupt(format!("the next log segment does not continue this one: {reason}"));
        }
        self.hold.advance(first);
        (self.segment, self.offset) = (next, SEGMENT_HEADER_LEN as u64);
        Ok(())
    }
}

/// Why no more frames were taken.
#[derive(Clone, Copy, Debug)]
enum Stopped {
    /// The last requested frame was reached.
    AtLast,
    /// The bytes ended, between two frames.
    AtEnd,
    /// The bytes ended within a frame of this length.
    Cut(usize),
    /// The next frame is invalid, or was never written.
    Bad(Bad),
}

/// Moves these ranges to the front and cuts off the rest.
fn keep(buffer: &mut Vec<u8>, ranges: &[Range<usize>]) {
    let mut len = 0;
    for range in ranges {
        buffer.copy_within(range.clone(), len);
        len += range.len();
    }
    buffer.truncate(len);
}

fn pruned(after: Lsn) -> Error {
    let what = "the log behind this position was pruned, begin again with a snapshot";
    Error::new(ErrorKind::Pruned, format!("{what}, after_lsn={after}"))
}

fn conflict(after: Lsn) -> Error {
    let what = "this position is not in the history of this log: another primary has written it";
    Error::new(ErrorKind::Conflict, format!("{what}, after_lsn={after}"))
}

impl Wal {
    /// Behind the last frame that was appended.
    pub(crate) fn last_position(&self) -> Position {
        self.position_behind(self.chain())
    }

    /// The position behind the last frame that is written. In the log of a member that is committed.
    pub(crate) fn written_position(&self) -> Position {
        self.position_behind(self.staging.written())
    }

    fn position_behind(&self, (lsn, crc): (Lsn, u32)) -> Position {
        Position { lsn, crc, run: self.runs_up_to(lsn).last().map_or([0; 16], |run| run.id) }
    }

    /// The last frame that can have changed anything, and its run: see
    /// [`Engine::last_change`](crate::Engine::last_change).
    pub(crate) fn last_change(&self) -> (Lsn, [u8; 16]) {
        let runs = self.runs_up_to(self.appended());
        let run = runs.iter().rev().find(|run| run.last > run.first).or(runs.first());
        run.map_or((Lsn::ZERO, [0; 16]), |run| (Lsn(run.last), run.id))
    }

    /// Whether a frame is in the history of this log, judged by the list of runs.
    pub(crate) fn has_frame(&self, lsn: Lsn) -> bool {
        let runs = self.runs_up_to(self.appended());
        is_before(&runs, lsn) || runs.iter().any(|run| (run.first..=run.last).contains(&lsn.0))
    }

    /// Checks by the list of runs that a position is in the history of this log.
    fn check_position(&self, lsn: Lsn, run: [u8; 16]) -> Result<()> {
        let runs = self.runs_up_to(self.reached(Level::Disk));
        let is_known = runs.iter().any(|r| r.id == run && (r.first..=r.last).contains(&lsn.0));
        match is_known || lsn == Lsn::ZERO {
            true => Ok(()),
            false if is_before(&runs, lsn) => Err(pruned(lsn)),
            false => Err(conflict(lsn)),
        }
    }
}

/// The list of runs is limited, so an older frame may belong to an unlisted run.
fn is_before(runs: &[Run], lsn: Lsn) -> bool {
    runs.len() == RUNS_MAX && lsn.0 < runs[0].first
}
