//! `CLIENT PAUSE`: holds back the commands of this port for a while.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// The longest pause, so that its end fits into an `Instant`.
const SPAN_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

#[derive(Debug, Default)]
pub(crate) struct Pause {
    /// Lets commands skip the lock and the clock while there is no pause.
    may_be_on: AtomicBool,
    ends: watch::Sender<Ends>,
}

/// When the pause ends for all commands, and for commands that may write.
#[derive(Clone, Copy, Debug, Default)]
struct Ends {
    all: Option<Instant>,
    writes: Option<Instant>,
}

impl Pause {
    /// Begins or extends a pause.
    pub(crate) fn begin(&self, span: Duration, holds_reads: bool) {
        let end = Some(Instant::now() + span.min(SPAN_MAX));
        self.ends.send_modify(|ends| {
            *ends = Ends { all: ends.all.max(end.filter(|_| holds_reads)), writes: ends.writes.max(end) };
            self.may_be_on.store(true, Ordering::Relaxed);
        });
    }

    pub(crate) fn end(&self) {
        self.ends.send_modify(|ends| {
            *ends = Ends::default();
            self.may_be_on.store(false, Ordering::Relaxed);
        });
    }

    /// Whether a command has to wait.
    #[inline]
    pub(crate) fn holds(&self, may_write: impl FnOnce() -> bool) -> bool {
        if !self.may_be_on.load(Ordering::Relaxed) {
            return false;
        }
        let (ends, now) = (self.ends.borrow(), Some(Instant::now()));
        // Stored under the lock, so that it cannot undo the start of another pause.
        self.may_be_on.store(ends.writes > now, Ordering::Relaxed);
        ends.all > now || ends.writes > now && may_write()
    }

    /// The commands that wait, as `INFO` names them, and for how long.
    pub(crate) fn state(&self) -> (&'static str, Duration) {
        let Ends { all, writes } = *self.ends.borrow();
        let left = |end: Option<Instant>| end?.checked_duration_since(Instant::now());
        let writes = || left(writes).map(|left| ("write", left));
        left(all).map(|left| ("all", left)).or_else(writes).unwrap_or(("none", Duration::ZERO))
    }

    /// Resolves when a command that waits may be free to run.
    pub(crate) async fn changed(&self) {
        let mut changes = self.ends.subscribe();
        let Ends { all, writes } = *changes.borrow_and_update();
        if let Some(end) = all.filter(|end| *end > Instant::now()).or(writes) {
            timeout_at(end, changes.changed()).await.ok();
        }
    }
}
