//! The limits of a running script.
//!
//! Once one is reached, every check fails, and `pcall` passes the error on. So no script can catch it.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use mlua::{Error, Lua, Result};
use tokio::time::Instant;

use super::patched::{at_each_tick, ticks, want_tick};

/// The limits of one run.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    pub time: Duration,
    /// The part of `time` that earlier scripts of the same transaction have used.
    pub spent: Duration,
    pub memory: usize,
    /// The run ends when this number changes.
    pub kills: Arc<AtomicU64>,
}

/// Why a script was ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Abort {
    Time,
    Memory,
    Killed,
    /// The [`Server`](super::Server) ended the script, and keeps the reason.
    ByServer,
}

#[derive(Debug)]
struct Run {
    budget: Budget,
    begun: Instant,
    kills: u64,
}

/// Watches the runs of one Lua state.
#[derive(Debug, Default)]
pub(super) struct Guard {
    run: RefCell<Option<Run>>,
    abort: Cell<Option<Abort>>,
    /// The tick at which the clock was read last.
    checked_at: Cell<u32>,
    /// Bytes in the buffers of functions that wait for a callback.
    held: Cell<usize>,
}

/// A buffer that is charged to the script until this value is dropped.
pub(super) struct Held<'a>(&'a Guard, usize);

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.held.update(|held| held - self.1);
    }
}

impl Guard {
    /// Installs a guard, which the interpreter checks at each tick.
    pub(super) fn install(lua: &Lua) -> Result<Rc<Guard>> {
        let guard = Rc::<Guard>::default();
        let own = guard.clone();
        at_each_tick(lua, move || own.check().is_err()).map(|()| guard)
    }

    pub(super) fn begin(&self, budget: &Budget) {
        want_tick();
        let kills = budget.kills.load(Ordering::Relaxed);
        self.run.replace(Some(Run { budget: budget.clone(), begun: Instant::now(), kills }));
        self.abort.set(None);
    }

    /// Limits the remaining time of the script to twice the time that it has run so far.
    pub(super) fn shorten(&self) {
        if let Some(Run { budget, begun, .. }) = &mut *self.run.borrow_mut() {
            budget.time = budget.time.min(budget.spent + 3 * begun.elapsed() + Duration::from_millis(1));
        }
    }

    pub(super) fn aborted(&self) -> Option<Abort> {
        self.abort.get()
    }

    /// Ends the script. Returns the error to raise.
    pub(super) fn abort(&self, why: Abort) -> Error {
        self.abort.set(self.abort.get().or(Some(why)));
        Error::runtime("the script was aborted")
    }

    /// Fails if the script must end.
    #[inline]
    pub(super) fn check(&self) -> Result<()> {
        if self.abort.get().is_none() && self.checked_at.get() == ticks() {
            Ok(())
        } else {
            self.check_limits()
        }
    }

    #[cold]
    fn check_limits(&self) -> Result<()> {
        self.checked_at.set(ticks());
        want_tick();
        let why = self.abort.get().or_else(|| match &*self.run.borrow() {
            Some(run) if run.budget.spent + run.begun.elapsed() > run.budget.time => Some(Abort::Time),
            Some(run) if run.budget.kills.load(Ordering::Relaxed) != run.kills => Some(Abort::Killed),
            _ => None,
        });
        why.map_or(Ok(()), |why| Err(self.abort(why)))
    }

    /// The number of leading bytes that match. It stops early if the script must end, whose result is then dropped.
    pub(super) fn span(&self, bytes: &[u8], matches: impl Fn(&u8) -> bool) -> usize {
        bytes.iter().take_while(|byte| matches(byte) && self.check().is_ok()).count()
    }

    /// Fails if the script must end, or if a buffer of this length could not become a Lua string. Lua does not count our buffers.
    pub(super) fn check_len(&self, len: usize) -> Result<()> {
        let is_too_long =
            self.run.borrow().as_ref().is_some_and(|run| self.held.get() + len > run.budget.memory);
        if is_too_long { Err(self.abort(Abort::Memory)) } else { self.check() }
    }

    /// Charges a buffer to the script's memory until the result is dropped. Fails if it does not fit.
    pub(super) fn hold(&self, len: usize) -> Result<Held<'_>> {
        self.check_len(len)?;
        self.held.update(|held| held + len);
        Ok(Held(self, len))
    }
}
