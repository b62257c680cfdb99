//! The stripes that a transaction holds.

use smallvec::SmallVec;

use crate::{engine::core::Core, index::stripe::Stripe, sync::MutexGuard};

/// The stripes to lock before the work begins.
#[derive(Debug, Default)]
pub(super) enum Wanted {
    #[default]
    None,
    /// In ascending order.
    These(Vec<usize>),
    All,
}

pub(super) struct Locks<'e> {
    core: &'e Core,
    /// In ascending order.
    held: SmallVec<(usize, MutexGuard<'e, Stripe>), 2>,
    /// Stripes that the transaction needs and could not lock. Then the work must run again.
    missed: Vec<usize>,
    /// This attempt began with some stripes, so the next attempt takes all.
    is_retry: bool,
}

impl<'e> Locks<'e> {
    #[inline]
    pub(super) fn new(core: &'e Core, wanted: &Wanted) -> Self {
        let mut locks = Locks {
            core,
            held: SmallVec::new(),
            missed: Vec::new(),
            is_retry: !matches!(wanted, Wanted::None),
        };
        match wanted {
            Wanted::None => {}
            Wanted::These(numbers) => numbers.iter().for_each(|number| _ = locks.take(*number)),
            Wanted::All => locks.take_all(),
        }
        locks
    }

    #[inline]
    pub(super) fn is_unused(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn has_missed(&self) -> bool {
        !self.missed.is_empty()
    }

    /// Releases all stripes. Returns those for the next attempt.
    pub(super) fn wanted(self) -> Wanted {
        let mut numbers: Vec<usize> =
            self.held.iter().map(|(number, _)| *number).chain(self.missed).collect();
        numbers.sort_unstable();
        numbers.dedup();
        if self.is_retry { Wanted::All } else { Wanted::These(numbers) }
    }

    /// Locks a stripe, unless that could deadlock.
    pub(super) fn take(&mut self, number: usize) -> Option<&mut Stripe> {
        let at = match self.held.binary_search_by_key(&number, |(number, _)| *number) {
            Ok(at) => at,
            Err(at) => {
                let stripe = match (self.has_missed(), at == self.held.len()) {
                    (true, _) => None,
                    (false, true) => Some(self.core.index.lock(number)),
                    (false, false) => self.core.index.try_lock(number),
                };
                let Some(mut stripe) = stripe else {
                    self.missed.push(number);
                    return None;
                };
                stripe.reap(self.core.committed());
                self.held.insert(at, (number, stripe));
                at
            }
        };
        Some(&mut self.held[at].1)
    }

    pub(super) fn take_all(&mut self) {
        let count = self.core.index.stripe_count();
        if self.held.len() < count {
            self.held.reserve(count - self.held.len());
            (0..count).for_each(|number| _ = self.take(number));
        }
    }

    /// A stripe that the transaction holds.
    pub(super) fn stripe(&mut self, number: usize) -> &mut Stripe {
        let at = self.held.binary_search_by_key(&number, |(number, _)| *number).expect("locked before");
        &mut self.held[at].1
    }

    pub(super) fn all(&mut self) -> impl Iterator<Item = &mut Stripe> {
        self.held.iter_mut().map(|(_, stripe)| &mut **stripe)
    }
}
