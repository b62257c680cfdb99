//! Reads all entries as they were at one moment, while writes continue.
//!
//! All stripes are locked only to begin. From then on, the index keeps the old state of an entry that changes before it was read
//! (`index::frozen`). The view returns those entries first, so they pile up only while its reader is slower than the writers. If
//! they exceed their limit, the view fails: it never slows a write, and never returns a part of the data as the whole.

use std::sync::Arc;

use crate::{
    clock::UnixMillis,
    engine::{
        core::{Core, Engine},
        ops::ack::loading,
        value::Entry,
    },
    error::{Error, ErrorKind, Result},
    index::{
        frozen::Kept,
        share::Share,
        slab::Slot,
        stripe::{NAMESPACES_COUNTED, View},
    },
    lsn::Lsn,
};

/// The old entries of a view may take the data in memory divided by this, and at least [`KEPT_BYTES_MIN`].
const KEPT_PART: u64 = 8;
const KEPT_BYTES_MIN: u64 = 64 << 20;
/// The slots that are visited under one lock, and the most entries of a page.
const PAGE: usize = 64;

/// A view of the entries at one moment, which returns each entry once. See [`Engine::freeze`].
#[derive(Debug)]
pub struct FrozenView {
    core: Arc<Core>,
    kept: Arc<Kept>,
    now: UnixMillis,
    share: Option<Arc<dyn Share>>,
    /// Where [`next_page`](Self::next_page) continues.
    walk: Walk,
}

/// The position of a walk through one namespace.
#[derive(Clone, Copy, Debug, Default)]
struct Walk {
    namespace: u16,
    stripe: usize,
    slot: Slot,
}

/// Entries, and the last frame on which they or the absence of others depend.
#[derive(Default)]
struct Page {
    entries: Vec<Entry>,
    rests_on: Lsn,
}

#[doc(hidden)]
impl Engine {
    /// Begins to read the entries that this node serves, as they are now. The view has each transaction whole or not at all.
    ///
    /// # Errors
    /// `Loading`.
    pub fn freeze(&self) -> Result<FrozenView> {
        let core = &self.core;
        let budget = core.index.budget();
        let resident = budget.tier.as_ref().map_or(budget.used().bytes, |tier| tier.used().resident);
        let kept = Arc::new(Kept::new((resident / KEPT_PART).max(KEPT_BYTES_MIN) + budget.oversize()));
        // A follower takes the configuration of a batch, and so its new slots, before it applies the frames.
        let _following = core.lock_following();
        let mut stripes = core.index.lock_all();
        if stripes.iter().any(|stripe| stripe.is_loading()) {
            return Err(loading());
        }
        stripes.iter_mut().for_each(|stripe| stripe.freeze(&kept));
        let (now, share) = (core.timeline.now(), stripes[0].share.clone());
        Ok(FrozenView { core: core.clone(), kept, now, share, walk: Walk::default() })
    }
}

impl FrozenView {
    /// The [engine's time](Engine::now) at the moment of the view.
    pub fn now(&self) -> UnixMillis {
        self.now
    }

    /// Returns the next entries of the namespaces below 16, or `None` at the end. Namespaces come in ascending order, except for
    /// entries that have changed meanwhile. Values may be [cold](Entry::is_cold). Blocks until a read may show the entries.
    ///
    /// # Errors
    /// `Overloaded` if too many entries have changed before they were read; `Conflict` after a flush of all keys or a reload;
    /// the errors of a read. The view is useless after any error.
    pub fn next_page(&mut self) -> Result<Option<Vec<Entry>>> {
        let (mut page, mut walk) = (Page::default(), self.walk);
        while page.entries.is_empty() {
            if self.take_kept(None, PAGE, &mut page)? {
                page.entries.retain(|entry| usize::from(entry.key().namespace) < NAMESPACES_COUNTED);
            } else if usize::from(walk.namespace) == NAMESPACES_COUNTED {
                break;
            } else if !self.step(&mut walk, &mut page)? {
                walk = Walk { namespace: walk.namespace + 1, ..Walk::default() };
            }
        }
        self.walk = walk;
        Ok(Some(self.confirm(page)?).filter(|entries| !entries.is_empty()))
    }

    /// Returns all entries of one namespace. Call it before [`next_page`](Self::next_page).
    ///
    /// # Errors
    /// As `next_page`.
    pub fn take_namespace(&mut self, namespace: u16) -> Result<Vec<Entry>> {
        let (mut page, mut walk) = (Page::default(), Walk { namespace, ..Walk::default() });
        while self.step(&mut walk, &mut page)? {}
        self.take_kept(Some(namespace), usize::MAX, &mut page)?;
        self.confirm(page)
    }

    /// Adds entries that have changed. Returns whether there were any.
    fn take_kept(&self, namespace: Option<u16>, max: usize, page: &mut Page) -> Result<bool> {
        let Some(taken) = self.kept.take(namespace, max) else {
            let what = "keys change faster than they are read, and their old values take too much memory";
            return Err(Error::new(
                ErrorKind::Overloaded,
                format!("{what}, max_mib={}", self.kept.bytes_max >> 20),
            ));
        };
        taken.iter().for_each(|old| self.add(old.view(), page));
        Ok(!taken.is_empty())
    }

    /// Adds the unchanged entries of the next slots. Returns whether the namespace may have more.
    fn step(&self, walk: &mut Walk, page: &mut Page) -> Result<bool> {
        let mut stripe = self.core.index.lock(walk.stripe);
        if stripe.is_loading() {
            return Err(loading());
        }
        let next = stripe
            .visit_frozen(&self.kept, (walk.namespace, walk.slot), PAGE, |view| self.add(view, page))
            .ok_or_else(|| Error::new(ErrorKind::Conflict, "all keys were flushed or reloaded meanwhile"))?;
        page.rests_on = page.rests_on.max(stripe.flushed_at());
        (walk.stripe, walk.slot) = next.map_or((walk.stripe + 1, 0), |slot| (walk.stripe, slot));
        Ok(walk.stripe < self.core.index.stripe_count())
    }

    fn add(&self, view: View<'_>, page: &mut Page) {
        if self.share.as_ref().is_some_and(|share| !share.has(view.blob.key().bytes)) {
            return;
        }
        page.rests_on = page.rests_on.max(view.lsn);
        if !view.is_hidden(self.now) {
            page.entries.push(Entry::new(view.blob.clone(), view.lsn, view.deadline));
        }
    }

    fn confirm(&self, page: Page) -> Result<Vec<Entry>> {
        self.core.gate(page.entries, page.rests_on).wait()
    }
}

impl Drop for FrozenView {
    fn drop(&mut self) {
        let index = &self.core.index;
        (0..index.stripe_count()).for_each(|stripe| index.lock(stripe).thaw(&self.kept));
    }
}
