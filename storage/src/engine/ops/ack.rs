//! Acknowledging: which reply may be sent when.
//!
//! Every answer of the engine depends on a frame: the one that a write appended, or the one that wrote or
//! removed what a read saw. An [`AckBarrier`] says which frames have to reach which level before an answer
//! may be shown. A [`Commit`] or [`Gate`] holds one answer until then. A caller with many answers
//! defers them to one barrier and waits once ([`Engine::wait_for`]).
//!
//! Waiting requests the commit. Dropping an unawaited [`Commit`] or [`Gate`] does so too: the op is in
//! the log already and becomes equally durable.
//!
//! Not here: how the log gets there (`wal::committer`).

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use crate::{
    agreement::abandoned,
    engine::core::{Core, Engine},
    error::{Error, ErrorKind, Result},
    lsn::Lsn,
    settings::{Fsync, Level},
    sync::thread,
    wal::Wal,
};

/// With syncs up to this long, a thread may sync although its other connections wait meanwhile.
const SHORT_SYNC: Duration = Duration::from_millis(1);
/// Less work is not worth the context switches of a commit in the background.
const OVERLAP_MIN: Duration = Duration::from_micros(500);

/// What must be safe before replies may be sent. The default requires nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use = "a reply may be sent only when its barrier is reached"]
pub struct AckBarrier {
    /// Up to here the operating system must have the log.
    pub(crate) os: Lsn,
    /// Up to here the disk must have it, in a replica set a majority of disks.
    pub(crate) disk: Lsn,
    /// The first frame that any of the answers needs on the disk. One behind it may be lost although `disk` is reached.
    first: Lsn,
    has_read: bool,
}

impl AckBarrier {
    /// Requires that everything up to `lsn` has reached `level`.
    pub fn new(lsn: Lsn, level: Level) -> AckBarrier {
        match level {
            Level::Memory => AckBarrier::default(),
            Level::Os => AckBarrier { os: lsn, ..AckBarrier::default() },
            Level::Disk => AckBarrier { disk: lsn, first: lsn, ..AckBarrier::default() },
        }
    }

    /// Requires nothing, and says that an answer was read.
    pub(crate) fn of_read() -> AckBarrier {
        AckBarrier { has_read: true, ..AckBarrier::default() }
    }

    /// Adds the requirements of `other`.
    #[inline]
    pub fn and(&mut self, other: AckBarrier) {
        self.first = match (self.disk, other.disk) {
            (Lsn::ZERO, _) => other.first,
            (_, Lsn::ZERO) => self.first,
            _ => self.first.min(other.first),
        };
        self.os = self.os.max(other.os);
        self.disk = self.disk.max(other.disk);
        self.has_read |= other.has_read;
    }

    /// Whether the answer to a read was deferred to it, even one that did not have to wait.
    pub fn has_read(self) -> bool {
        self.has_read
    }

    /// The last frame that the disk must have.
    pub fn last_on_disk(self) -> Lsn {
        self.disk
    }

    /// Whether another data set serves the key of one of the answers.
    pub fn is_elsewhere(self) -> bool {
        self.disk == Lsn::ELSEWHERE
    }

    /// What the log has not reached yet.
    ///
    /// # Errors
    /// `Loading`: one of the answers was read while the index was reloaded, and must not be sent. `Elsewhere`: another data
    /// set serves the key of one of them. `Unconfirmed`: one of them depends on a lost or abandoned frame.
    fn missing(self, wal: &Wal) -> Result<Option<(Level, Lsn)>> {
        if self.disk == Lsn::LOADING {
            return Err(loading());
        }
        if self.disk == Lsn::ELSEWHERE {
            return Err(elsewhere());
        }
        let levels = [(Level::Disk, self.disk), (Level::Os, self.os)];
        let missing = levels.into_iter().find(|&(level, lsn)| wal.reached(level) < lsn);
        if missing.is_some_and(|(_, lsn)| wal.losses().is_abandoned(lsn)) {
            return Err(abandoned());
        }
        // Checked last: meanwhile frames of another leader, behind the lost ones, may have reached the level.
        wal.losses().check(self.first, self.disk).map(|()| missing)
    }
}

/// Whether a thread may sync by itself. A single write to the operating system is always allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaySync {
    /// Never: its other connections would wait.
    No,
    /// Only while syncs are short.
    Briefly,
    /// However long it takes.
    Yes,
}

impl Engine {
    /// Resolves when the barrier is reached: then all answers that it holds back may be sent.
    pub fn wait_for(&self, barrier: AckBarrier) -> Gate<()> {
        Gate::new((), barrier, &self.core.wal)
    }

    /// Whether [`wait_for`](Self::wait_for) would be ready at once, with an error or without.
    pub fn is_reached(&self, barrier: AckBarrier) -> bool {
        !matches!(barrier.missing(&self.core.wal), Ok(Some(_))) || self.core.wal.halt().cause().is_some()
    }

    /// Commits in this thread as far as that is allowed, which saves two context switches. In `always`
    /// mode that is a write and a sync. In the other modes it is one write, if no sync is due and no other
    /// thread is committing. Returns whether the barrier is reached; if not, wait for it.
    ///
    /// # Errors
    /// `Halted`: the outcome of the waiting writes is unknown. `Loading`.
    pub fn wait_inline(&self, barrier: AckBarrier, may_sync: MaySync) -> Result<bool> {
        let wal = &self.core.wal;
        if barrier.missing(wal)?.is_none() {
            return Ok(true);
        }
        let may_sync = match may_sync {
            // A commit in a replica set waits for other nodes.
            _ if wal.is_member() => false,
            MaySync::No => false,
            MaySync::Briefly => wal.sync_time() <= SHORT_SYNC,
            MaySync::Yes => true,
        };
        match self.core.settings.fsync {
            Fsync::Always if may_sync => wal.drive_until(Level::Disk, barrier.disk)?,
            Fsync::Always | Fsync::Off => {}
            Fsync::Interval | Fsync::Never => wal.write_inline(barrier.os)?,
        }
        Ok(barrier.missing(wal)?.is_none())
    }

    /// Whether a thread whose oldest reply has waited this long should request the commit, and serve the next ones during the
    /// sync. Earlier, a second sync would cost more than the overlap gains.
    pub fn is_commit_due(&self, waited: Duration) -> bool {
        let wal = &self.core.wal;
        waited >= wal.sync_time().max(OVERLAP_MIN)
            && self.core.settings.fsync == Fsync::Always
            && !wal.is_member()
    }

    /// Requires that everything appended until now is on the disk, whatever the mode.
    pub fn barrier_now(&self) -> AckBarrier {
        AckBarrier::new(self.core.wal.appended(), Level::Disk)
    }

    /// Resolves when everything that was appended before this call is on the disk.
    pub fn sync(&self) -> Gate<()> {
        self.wait_for(self.barrier_now())
    }
}

impl Core {
    /// The last committed LSN. On a standalone node, that is the last durable one.
    pub(crate) fn committed(&self) -> Lsn {
        self.wal.reached(Level::Disk)
    }

    /// Blocks this thread until the barrier is reached.
    ///
    /// # Errors
    /// `Halted`.
    pub(crate) fn wait(&self, barrier: AckBarrier) -> Result<()> {
        Wait::new(self.wal.clone(), barrier).block()
    }

    /// The result of a read, which depends on the frame `lsn`. In `always` mode, and after the log has stopped, a
    /// value is shown only if it is committed. A removal is held back in `always` mode only: the other modes keep no
    /// tombstones.
    #[inline]
    pub(crate) fn gate<T>(&self, seen: T, lsn: Lsn) -> Gate<T> {
        Gate::new(seen, self.read_barrier(lsn), &self.wal)
    }

    /// What such a result waits for.
    #[inline]
    pub(crate) fn read_barrier(&self, lsn: Lsn) -> AckBarrier {
        let is_safe = lsn <= self.committed() && self.wal.losses().check(lsn, lsn).is_ok()
            || lsn < Lsn::ELSEWHERE
                && self.settings.fsync != Fsync::Always
                && self.wal.halt().cause().is_none();
        if is_safe { AckBarrier::default() } else { AckBarrier::new(lsn, Level::Disk) }
    }

    /// The outcome of a write, which depends on the frame `lsn`.
    #[inline]
    pub(crate) fn commit<T>(&self, outcome: T, lsn: Lsn, level: Level) -> Commit<T> {
        let mut wait = Wait::new(self.wal.clone(), AckBarrier::new(lsn, level));
        if level == Level::Memory {
            // The reply does not wait, but the frame is still written soon.
            wait.request = AckBarrier::new(lsn, Level::Os);
        }
        Commit { outcome: Some(outcome), lsn, wait }
    }
}

/// Waits for a barrier.
#[derive(Debug)]
struct Wait {
    wal: Arc<Wal>,
    barrier: AckBarrier,
    registered: Option<(Level, Waker)>,
    /// The commit that was not requested yet.
    request: AckBarrier,
}

impl Wait {
    fn new(wal: Arc<Wal>, barrier: AckBarrier) -> Wait {
        Wait { wal, barrier, registered: None, request: barrier }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        while let Some((level, lsn)) = self.barrier.missing(&self.wal)? {
            self.wal.halt().check()?;
            let registered = self.registered.as_ref();
            if registered.is_some_and(|(at, waker)| *at == level && waker.will_wake(cx.waker())) {
                return Poll::Pending;
            }
            if self.wal.register(level, lsn, cx.waker()) {
                self.registered = Some((level, cx.waker().clone()));
                self.ask();
                // A loss or a halt since the checks above has not woken this task.
                if self.barrier.missing(&self.wal)? == Some((level, lsn)) {
                    self.wal.halt().check()?;
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Requests the commit, once.
    #[inline]
    fn ask(&mut self) {
        let AckBarrier { os, disk, .. } = std::mem::take(&mut self.request);
        if os.max(disk) == Lsn::ZERO || disk >= Lsn::ELSEWHERE {
            return;
        }
        self.wal.ask(os, Level::Os);
        self.wal.ask(disk, Level::Disk);
    }

    /// Blocks this thread until the barrier is reached.
    fn block(mut self) -> Result<()> {
        if self.wal.config.manual {
            while let Some((level, lsn)) = self.barrier.missing(&self.wal)? {
                self.wal.drive_until(level, lsn)?;
            }
            return Ok(());
        }
        block_on(|cx| self.poll(cx))
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.ask();
    }
}

/// The error of a read while the index is reloaded.
pub(crate) fn loading() -> Error {
    Error::new(ErrorKind::Loading, "the data is being reloaded, retry in a moment")
}

/// The error for a key that another data set serves.
pub(crate) fn elsewhere() -> Error {
    Error::new(ErrorKind::Elsewhere, "another replica set has this key")
}

/// Polls in this thread until ready.
pub(crate) fn block_on<T>(mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> T {
    struct Unpark(thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut cx = Context::from_waker(&waker);
    loop {
        if let Poll::Ready(value) = poll(&mut cx) {
            return value;
        }
        thread::park();
    }
}

/// The outcome of a write, and how safe it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed<T> {
    /// What the write did.
    pub outcome: T,
    /// The frame that it wrote, which is the entry's version; if the write changed nothing, the
    /// frame that its outcome depends on.
    pub lsn: Lsn,
    /// The level that the frame has reached; at least the requested one.
    pub level: Level,
}

/// A write that is appended and applied, but not yet acknowledged.
///
/// Resolves when its level is reached. An error means that the outcome is unknown: the log has
/// stopped, and a restart may or may not recover the write.
#[derive(Debug)]
#[must_use = "a write is acknowledged only when its commit resolves"]
pub struct Commit<T> {
    outcome: Option<T>,
    lsn: Lsn,
    wait: Wait,
}

impl<T> Commit<T> {
    /// The frame that the outcome depends on.
    pub fn lsn(&self) -> Lsn {
        self.lsn
    }

    /// Returns the outcome now and adds its requirements to `barrier`. Do not send the reply before
    /// the barrier is reached. For callers that wait once for many writes; the commit is requested
    /// when they wait.
    #[inline]
    pub fn defer(mut self, barrier: &mut AckBarrier) -> T {
        self.wait.request = AckBarrier::default();
        barrier.and(self.wait.barrier);
        self.take()
    }

    /// Blocks this thread until the level is reached.
    ///
    /// # Errors
    /// `Halted`: the outcome is unknown.
    pub fn wait(mut self) -> Result<Committed<T>> {
        let (outcome, lsn, wal) = (self.take(), self.lsn, self.wait.wal.clone());
        self.wait.block()?;
        Ok(committed(outcome, lsn, &wal))
    }

    fn take(&mut self) -> T {
        self.outcome.take().expect("not polled after it was ready")
    }
}

impl<T: Unpin> Future for Commit<T> {
    type Output = Result<Committed<T>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.wait.poll(cx).map(|reached| {
            reached?;
            Ok(committed(self.take(), self.lsn, &self.wait.wal))
        })
    }
}

fn committed<T>(outcome: T, lsn: Lsn, wal: &Wal) -> Committed<T> {
    let levels = if wal.discards() { &[][..] } else { &[Level::Disk, Level::Os] };
    let level = levels.iter().copied().find(|level| wal.reached(*level) >= lsn);
    Committed { outcome, lsn, level: level.unwrap_or(Level::Memory) }
}

/// The result of a read. Mostly ready at once; in `always` mode it waits for the disk if the read saw
/// something that a power cut could still undo.
#[derive(Debug)]
#[must_use = "a read returns its answer when its gate opens"]
pub struct Gate<T> {
    seen: Option<T>,
    wait: Option<Wait>,
}

impl<T> Gate<T> {
    #[inline]
    pub(crate) fn new(seen: T, barrier: AckBarrier, wal: &Arc<Wal>) -> Gate<T> {
        let is_reached = matches!(barrier.missing(wal), Ok(None));
        let wait = (!is_reached).then(|| Wait::new(wal.clone(), barrier));
        Gate { seen: Some(seen), wait }
    }

    /// Returns the result now and adds its requirements to `barrier`. As [`Commit::defer`].
    pub fn defer(mut self, barrier: &mut AckBarrier) -> T {
        barrier.has_read = true;
        if let Some(wait) = &mut self.wait {
            wait.request = AckBarrier::default();
            barrier.and(wait.barrier);
        }
        self.take()
    }

    /// Blocks this thread until the answer may be sent.
    ///
    /// # Errors
    /// `Halted`: the log stopped before the result was durable.
    pub fn wait(mut self) -> Result<T> {
        if let Some(wait) = self.wait.take() {
            wait.block()?;
        }
        Ok(self.take())
    }

    fn take(&mut self) -> T {
        self.seen.take().expect("not polled after it was ready")
    }
}

impl<T: Unpin> Future for Gate<T> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let opened = self.wait.as_mut().map_or(Poll::Ready(Ok(())), |wait| wait.poll(cx));
        opened.map(|opened| {
            opened?;
            Ok(self.take())
        })
    }
}
