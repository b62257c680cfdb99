//! Verifies a sealed segment while the log is in use.
//!
//! The checks are those of a start: every frame verifies and continues the chain, up to the end that the next
//! segment names. A start maps the whole file. Here it is read piece by piece into one buffer, so that other work is
//! not disturbed.
//!
//! Not here: the reaction to damage (`engine::maintenance::scrub`).

use crate::{
    error::{Error, ErrorKind, Result},
    format::{Defect, segment::SEGMENT_HEADER_LEN},
    vfs::read_exact_at,
    wal::read::{Bad, Chain, LogFiles, Scan, Segment, frame_len},
};

/// Bytes that are read at once, unless a frame is longer.
const PIECE_LEN: usize = 256 << 10;

/// Reads the sealed segment `first_lsn`, which the segment `next` follows. Calls `pace` after each piece with its
/// length. If segments are missing between the two, nothing is read.
///
/// # Errors
/// `Corrupt` with file, offset and LSNs; `Unsupported` if a newer version wrote the segment; `Io`, also if one of the
/// two is missing; what `pace` returns.
pub(crate) fn verify_sealed(
    log: LogFiles<'_>,
    first_lsn: u64,
    next: u64,
    pace: &mut dyn FnMut(u64) -> Result<()>,
) -> Result<()> {
    let Segment { path, file, len, header, .. } =
        log.open(first_lsn).map_err(|e| e.with_lsns(first_lsn, next))?;
    let next = log.open(next).map_err(|e| e.with_lsns(next, u64::MAX))?.header;
    if next.prev_segment != first_lsn {
        return Ok(());
    }
    let corrupt = |offset: u64, chain: Chain, what: String| {
        Err(Error::corrupt(&path, offset, what).with_lsns(chain.lsn + 1, next.prev_lsn))
    };
    let (mut offset, mut chain) = (SEGMENT_HEADER_LEN as u64, Chain::before(&header));
    if len != next.prev_end {
        let what = format!("sealed log segment has a wrong length, len={len} sealed_end={}", next.prev_end);
        return corrupt(len.min(next.prev_end), chain, what);
    }
    pace(offset)?;
    let (mut piece, mut piece_len) = (Vec::new(), PIECE_LEN);
    while offset < len {
        piece.resize((len - offset).min(piece_len as u64) as usize, 0);
        read_exact_at(&*file, offset, &mut piece)
            .map_err(|e| Error::io(format!("cannot read a log segment file={}", path.display()), e))?;
        let is_last = offset + piece.len() as u64 == len;
        let mut scan = Scan::part(&piece, header, offset, chain);
        let bad = std::iter::from_fn(|| scan.next()).find_map(Result::err);
        let cut_at = (scan.offset() - offset) as usize;
        (offset, chain, piece_len) = (scan.offset(), scan.chain(), PIECE_LEN);
        match bad {
            None => {}
            // The frame is longer than the rest of this piece.
            Some(Bad::Defect(Defect::Truncated)) if !is_last => {
                piece_len = PIECE_LEN.max(frame_len(&piece[cut_at..]));
            }
            Some(Bad::Unsupported(defect)) => {
                let what = format!("log frame of a newer version: {defect} file={}", path.display());
                return Err(Error::new(ErrorKind::Unsupported, what));
            }
            Some(bad) => return corrupt(offset, chain, format!("sealed log segment: {bad}")),
        }
        pace(piece.len() as u64)?;
    }
    if (chain.lsn, chain.crc) != (next.prev_lsn, next.prev_crc) {
        return corrupt(offset, chain, "the next log segment does not continue this one".into());
    }
    Ok(())
}
