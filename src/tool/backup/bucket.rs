//! A backup in S3 or a compatible store. Objects never change, except for the catalog.
//!
//! ```text
//! BACKUP                                 the catalog
//! set-N/BEGIN-CHECKSUM/description       of a snapshot
//! set-N/BEGIN-CHECKSUM/file-F-OFFSET     a piece of one of its files
//! set-N/BEGIN-CHECKSUM/log-AFTER-LAST    frames, from the begin of that snapshot on
//! ```
//!
//! All but the catalog are compressed with zstd, with its checksum. An interrupted backup finds its pieces by their names.

use std::{collections::BTreeSet, path::Path, time::Duration};

use emberkeep_storage::{
    Clock, Lsn, UnixMillis,
    internal::{DataSet, PointInTime, Position, SnapshotCopy, Span, SystemClock},
};
use tokio::runtime::Runtime;

use super::{
    catalog::{self, Catalog, Chunk, Generation, Point, covers, uncovered, usable},
    copy::{Destination, Outcome, SNAPSHOT_AFTER},
    progress::Progress,
    source::Source,
    store::{Store, Version},
    writer::{Shelf, Writer},
};
use crate::{
    error::{Code, Error, Result},
    node::replication::show_id,
    placement::{FIRST, Map},
};

/// The length of a piece of a snapshot. Part of the format.
const PIECE_LEN: u64 = 8 << 20;
/// The catalog is saved after this many log objects, so that an interrupted backup resumes there.
const SAVE_EVERY: usize = 8;
/// A new snapshot is copied after this many log objects, however small they are: a restore fetches each of them.
const CHUNKS_MAX: usize = 4000;
/// Objects that the catalog does not name may belong to a running backup for this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

pub(super) struct Bucket {
    store: Store,
    catalog: Catalog,
    /// The version of the stored catalog, which is replaced only if no other backup has changed it.
    version: Option<Version>,
    has_gap: bool,
}

impl Bucket {
    pub(super) async fn open(url: &str) -> Result<Bucket> {
        let store = Store::open(url)?;
        let (bytes, version) = store.get(catalog::NAME, catalog::LEN_MAX).await?.unzip();
        let catalog = bytes.map(|bytes| Catalog::decode(&bytes, url)).transpose()?.unwrap_or_default();
        Ok(Bucket { store, catalog, version, has_gap: false })
    }

    /// Refuses to mix in a backup of another data set or cluster.
    pub(super) fn claim(&mut self, of: &str, is_cluster: bool) -> Result<()> {
        self.catalog.claim(of, is_cluster, &self.store.url)
    }

    async fn save(&mut self) -> Result<()> {
        self.version =
            Some(self.store.replace(catalog::NAME, self.catalog.encode()?, self.version.clone()).await?);
        Ok(())
    }

    fn generations(&self, set: u16) -> &[Generation] {
        self.catalog.sets.get(&set).map_or(&[], Vec::as_slice)
    }

    /// Continues the log of the last generation. False if there is none, or the node has pruned the next frames.
    async fn follow_to(
        &mut self,
        set: u16,
        source: &Source,
        until: Lsn,
        progress: &Progress<'_>,
    ) -> Result<bool> {
        let Some(last) = self.generations(set).last() else { return Ok(false) };
        let (folder, mut at) =
            (last.folder.clone(), last.position.parse::<Position>().map_err(Error::from_engine)?);
        if at.lsn >= until {
            return Ok(true);
        }
        let Some(mut log) = source.log(at).await? else { return Ok(false) };
        progress.stage(&format!("copying the log of {}", source.address()), None);
        while let Some(frames) = log.next(until, PIECE_LEN as usize, progress).await? {
            let ((end, time), len) = (frames.end, frames.bytes.len() as u64);
            self.store.write(&format!("{folder}/log-{}-{}", at.lsn, end.lsn), frames.bytes).await?;
            let last =
                self.catalog.sets.get_mut(&set).and_then(|all| all.last_mut()).expect("it was found above");
            last.chunks.push(Chunk { last: end.lsn.0, at: time.0, bytes: len });
            (last.position, at) = (end.to_string(), end);
            if last.chunks.len().is_multiple_of(SAVE_EVERY) {
                self.save().await?;
            }
            progress.add(len);
        }
        Ok(true)
    }

    fn check_history(&self, set: u16, source: &Source) -> Result<()> {
        let Some(last) = self.generations(set).iter().max_by_key(|generation| generation.last()) else {
            return Ok(());
        };
        if last.data_set != source.status.data_set {
            return Err(Error::new(
                Code::Fork,
                format!("{} holds another data set as set {set}: use another prefix", self.store.url),
            ));
        }
        let has: Position = last.position.parse().map_err(Error::from_engine)?;
        source.check_history(has, &[(has.run, has.lsn)])
    }

    /// Forgets the last generations if objects of them were deleted, so that no log is added to them.
    async fn drop_incomplete(&mut self, set: u16, progress: &Progress<'_>) -> Result<()> {
        while let Some(last) = self.generations(set).last() {
            let listed = self.store.list(&last.folder).await?;
            let there: BTreeSet<_> = listed.iter().filter_map(|(path, _)| path.rsplit('/').next()).collect();
            let pieces = there.iter().filter(|name| name.starts_with("file-")).count() as u64;
            if pieces == last.pieces
                && there.contains("description")
                && last.log_names().all(|name| there.contains(&*name))
            {
                break;
            }
            progress.retry(&format!("objects of {}/{} are missing", self.store.url, last.folder));
            self.catalog.sets.entry(set).or_default().pop();
        }
        Ok(())
    }

    /// Copies the described snapshot.
    async fn begin_generation(
        &mut self,
        set: u16,
        source: &Source,
        description: Vec<u8>,
        progress: &Progress<'_>,
    ) -> Result<()> {
        let (snapshot, lens) = SnapshotCopy::describe(&description).map_err(Error::from_engine)?;
        let folder = format!("set-{set}/{}-{:08x}", snapshot.begin, crc32fast::hash(&description));
        let there: BTreeSet<_> = self.store.list(&folder).await?.into_iter().map(|(path, _)| path).collect();
        progress.stage(&format!("copying a snapshot of {}", source.address()), Some(snapshot.bytes));
        let pieces = lens.iter().map(|len| len.div_ceil(PIECE_LEN)).sum();
        for (file, len) in lens.into_iter().enumerate() {
            let name = |offset| format!("{folder}/file-{file}-{offset}");
            let missing = (0..len).step_by(PIECE_LEN as usize).find(|offset| !there.contains(&name(*offset)));
            progress.skip(missing.unwrap_or(len));
            let Some(mut offset) = missing else { continue };
            let (mut parts, mut piece) = (source.file(snapshot.begin, file, offset).await?, Vec::new());
            while offset < len {
                let wanted = PIECE_LEN.min(len - offset) as usize;
                while piece.len() < wanted {
                    piece.extend_from_slice(&parts.next().await?.ok_or_else(|| source.too_late())?);
                    progress.leases.step();
                }
                self.store.write(&name(offset), &piece[..wanted]).await?;
                piece.drain(..wanted);
                offset += wanted as u64;
                progress.add(wanted as u64);
            }
        }
        self.store.write(&format!("{folder}/description"), &description).await?;
        let (position, _) = SnapshotCopy::begin_and_files(&description).map_err(Error::from_engine)?;
        let DataSet { id, salt } = source.data_set()?;
        let all = self.catalog.sets.entry(set).or_default();
        *all = usable(all).map(|(_, generation)| generation.clone()).collect();
        all.push(Generation {
            folder,
            data_set: show_id(id),
            salt,
            snapshot_bytes: snapshot.bytes,
            pieces,
            begin: snapshot.begin.0,
            first: snapshot.end.0,
            first_at: snapshot.end_at.0,
            chunks: Vec::new(),
            position: position.to_string(),
        });
        self.save().await
    }

    /// The restorable span of each complete generation of a set.
    fn spans(&self, set: u16) -> Vec<(Span, &Generation)> {
        let mut spans: Vec<_> = usable(self.generations(set)).collect();
        for at in 0..spans.len() {
            // Nothing was written between the last frame of this generation and the next frame.
            let end = match spans.get(at + 1) {
                Some((next, _)) if next.first <= spans[at].0.last => next.from,
                Some(_) => continue,
                None => self.catalog.current_in_log(set),
            };
            spans[at].0.to = spans[at].0.to.max(end);
        }
        spans
    }

    /// The spans of `set`, merged where they overlap.
    fn joined_spans(&self, set: u16) -> Vec<Span> {
        let mut joined: Vec<Span> = Vec::new();
        for (span, _) in self.spans(set) {
            match joined.last_mut().filter(|last| span.first <= last.last) {
                Some(last) => (last.last, last.to) = (span.last, span.to),
                None => joined.push(span),
            }
        }
        joined
    }

    /// Deletes the objects of these folders, and those that were abandoned.
    async fn delete(&self, dropped: &[String]) -> Result<()> {
        let kept: Vec<_> = self.catalog.sets.values().flatten().map(|kept| kept.folder.as_str()).collect();
        let folders = kept.iter().copied().chain(dropped.iter().map(String::as_str));
        for set in folders.filter_map(|folder| folder.split('/').next()).collect::<BTreeSet<_>>() {
            for (path, written_at) in self.store.list(set).await? {
                let Some(folder) = folder_of(&path).filter(|folder| !kept.contains(folder)) else { continue };
                if dropped.iter().any(|dropped| dropped == folder)
                    || SystemClock.wall().since(written_at) > ABANDONED_AFTER
                {
                    self.store.delete(&path).await?;
                }
            }
        }
        Ok(())
    }
}

/// The folder of an object of a generation. `None` for other files, and for other backups below the same prefix.
fn folder_of(path: &str) -> Option<&str> {
    let (folder, name) = path.rsplit_once('/')?;
    let is_ours = ["file-", "log-", "description"].iter().any(|ours| name.starts_with(ours));
    (is_ours && folder.matches('/').count() == 1).then_some(folder)
}

impl Destination for Bucket {
    const CAN_RESUME: bool = true;

    async fn catch_up(&mut self, set: u16, source: &Source, progress: &Progress<'_>) -> Result<()> {
        self.check_history(set, source)?;
        self.catalog.note_clock_lag(set, source.clock_lag);
        self.catalog.note_format(set, source.more.format_version, source.until);
        self.drop_incomplete(set, progress).await?;
        let follows = self.follow_to(set, source, source.until, progress).await?;
        let last = self.generations(set).last();
        let after = match last {
            Some(last) if follows => {
                let is_short = last.log_bytes() <= last.snapshot_bytes.max(SNAPSHOT_AFTER)
                    && last.chunks.len() < CHUNKS_MAX;
                if is_short && last.span().is_some() {
                    return Ok(());
                }
                last.begin
            }
            Some(last) => last.last(),
            None => 0,
        };
        self.has_gap |= last.is_some() && !follows;
        let Some((description, until)) = source.snapshot(Lsn(after), progress).await? else {
            return if follows { Ok(()) } else { Err(source.too_late()) };
        };
        if follows {
            // Closes the gap up to the first moment of the next generation.
            self.follow_to(set, source, until, progress).await?;
        }
        self.begin_generation(set, source, description, progress).await?;
        if self.follow_to(set, source, until, progress).await? { Ok(()) } else { Err(source.too_late()) }
    }

    async fn follow(&mut self, set: u16, source: &Source, progress: &Progress<'_>) -> Result<bool> {
        self.check_history(set, source)?;
        self.follow_to(set, source, source.until, progress).await
    }

    async fn commit(
        &mut self,
        at: UnixMillis,
        point: Option<(Point, Map)>,
        forget_before: UnixMillis,
    ) -> Result<Outcome> {
        let is_cluster = point.is_some();
        self.catalog.add(at, point, forget_before);
        let mut dropped = Vec::new();
        for set in self.catalog.sets.keys().copied().collect::<Vec<_>>() {
            let needed = self.catalog.needs(set);
            let forget_before = self.catalog.clock_lag(set).to_log(forget_before);
            let is_enough = |kept: &Generation| {
                kept.span().is_some_and(|span| {
                    span.from <= forget_before && needed.is_none_or(|needed| span.first <= needed)
                })
            };
            let all = self.generations(set);
            let old = if is_cluster && needed.is_none() {
                all.len()
            } else {
                all.iter().rposition(is_enough).unwrap_or(0)
            };
            dropped.extend(self.catalog.sets.entry(set).or_default().drain(..old).map(|old| old.folder));
        }
        self.catalog.sets.retain(|_, all| !all.is_empty());
        self.save().await?;
        self.delete(&dropped).await?;
        let spans = if is_cluster { vec![] } else { self.joined_spans(FIRST) };
        let spans = self.catalog.by_system_clock(FIRST, &spans);
        Ok(Outcome { spans, points: self.catalog.times(), has_gap: self.has_gap, ..Outcome::default() })
    }
}

/// A bucket that is read, and the runtime of its connections.
pub(super) struct Reading(Bucket, Runtime);

impl Reading {
    pub(super) fn open(url: &str) -> Result<Reading> {
        let runtime = crate::tool::runtime()?;
        let bucket = runtime.block_on(Bucket::open(url))?;
        if bucket.version.is_none() {
            return Err(Error::invalid(format!("there is no backup at {url}")));
        }
        Ok(Reading(bucket, runtime))
    }
}

impl Shelf for Reading {
    fn catalog(&self) -> &Catalog {
        &self.0.catalog
    }

    fn restore(
        &mut self,
        set: u16,
        at: PointInTime,
        to: &Path,
        progress: &Progress<'_>,
    ) -> Result<(Position, UnixMillis)> {
        let Reading(bucket, runtime) = self;
        let found = bucket.spans(set).into_iter().rfind(|(span, _)| covers(span, at));
        let (_, generation) = found
            .ok_or_else(|| uncovered(&bucket.catalog.by_system_clock(set, &bucket.joined_spans(set))))?;
        let folder = &generation.folder;
        let read = |name: &str| runtime.block_on(bucket.store.read(&format!("{folder}/{name}")));
        let id = u128::from_str_radix(&generation.data_set, 16)
            .map_err(|e| bucket.store.damaged(catalog::NAME, &e.to_string()))?;
        let mut writer = Writer::new(to, DataSet { id: id.to_be_bytes(), salt: generation.salt }, progress)?;
        progress.stage(
            &format!("restoring {}/{folder}", bucket.store.url),
            Some(generation.snapshot_bytes + generation.log_bytes()),
        );
        let description = read("description")?;
        writer.snapshot(&description)?;
        let (_, lens) = SnapshotCopy::describe(&description).map_err(Error::from_engine)?;
        for (file, len) in lens.into_iter().enumerate() {
            (0..len)
                .step_by(PIECE_LEN as usize)
                .try_for_each(|offset| writer.piece(&read(&format!("file-{file}-{offset}"))?))?;
        }
        for name in generation.log_names() {
            if !writer.frames(&read(&name)?, at)? {
                return writer.finish();
            }
        }
        let (position, time) = writer.finish()?;
        if position.lsn.0 == generation.last() {
            Ok((position, time))
        } else {
            Err(bucket.store.damaged(folder, "its log is incomplete"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_objects_of_this_backup_can_be_deleted() {
        assert_eq!(folder_of("set-1/7-00c0ffee/log-7-9"), Some("set-1/7-00c0ffee"));
        for other in ["set-1/BACKUP", "set-1/set-1/7-00c0ffee/log-7-9", "set-1/7-00c0ffee/notes"] {
            assert_eq!(folder_of(other), None, "{other}");
        }
    }
}
