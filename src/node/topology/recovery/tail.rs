//! The frames that a member has in its ledger, and not in its log yet.
//!
//! A follower learns of a commit after the client does, so they may be acknowledged. A recovery keeps them all: an extra write does
//! less harm than the loss of an acknowledged one.

use bytes::Bytes;
use emberkeep_storage::{
    Engine, Lsn, UnixMillis,
    internal::format::{
        checksum::Salt,
        frame,
        payload::{self, Payload},
    },
};

use crate::error::{Code, Error, Result};

#[derive(Debug, Default)]
pub(crate) struct Tail {
    pub frames: Vec<u8>,
    /// The last frame, and its time.
    pub last: Option<(Lsn, UnixMillis)>,
    /// The last configuration among the frames.
    pub config: Option<Vec<u8>>,
}

impl Tail {
    /// Collects the frames of these groups that continue the log of the engine. This may wait for the disk.
    ///
    /// # Errors
    /// `CorruptRecord`, and the errors of a read.
    pub(crate) async fn of(engine: &Engine, groups: Vec<Bytes>) -> Result<Tail> {
        let salt = Salt(engine.data_set().map_err(Error::from_engine)?.salt);
        let end = engine.position().await.map_err(Error::from_engine)?;
        let damaged = |defect| Error::new(Code::CorruptRecord, format!("its ledger is damaged: {defect}"));
        let (mut tail, mut chain) = (Tail::default(), end.crc);
        for group in &groups {
            let mut rest = &group[..];
            while !rest.is_empty() {
                let frame = frame::decode(rest, salt).map_err(damaged)?;
                let bytes;
                (bytes, rest) = rest.split_at(frame.disk_len());
                // After a copy, the ledger may still have entries of a deposed primary.
                if frame.header.lsn <= end.lsn.0 || frame.header.prev != chain {
                    continue;
                }
                if let Payload::Config(config) = payload::decode(&frame).map_err(damaged)? {
                    tail.config = Some(config.to_vec());
                }
                tail.frames.extend_from_slice(bytes);
                (tail.last, chain) = (Some((Lsn(frame.header.lsn), frame.header.ts)), frame.header_crc);
            }
        }
        Ok(tail)
    }
}
