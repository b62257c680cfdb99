//! A memory budget for the large requests of all connections.
//!
//! A request takes memory before it is complete, and a client may never complete it. So a large request takes a [`Share`] of
//! its length before it is read, and the requests on both ports together stay within one budget. Messages of up to 64 KiB are
//! not counted: the limit of connections bounds them, and they are neither delayed nor refused.
//!
//! Deadlocks are impossible: [`Budget::share`] waits, but only for a message that holds nothing yet, and [`Budget::extend`]
//! never waits.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The longest message that is not counted. Shares are multiples of this size.
pub(crate) const SMALL: u64 = 64 << 10;

/// The memory that all large messages together may hold.
#[derive(Debug)]
pub struct Budget {
    free: Arc<Semaphore>,
    units: u32,
}

/// What one message holds of a budget, until it is dropped. The default is nothing.
#[derive(Debug, Default)]
pub struct Share(Option<OwnedSemaphorePermit>);

impl Budget {
    /// A budget of `bytes`, at least 64 KiB. A longer message takes all of it.
    pub fn new(bytes: u64) -> Budget {
        let units_max = u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX);
        let units = u32::try_from(bytes / SMALL).unwrap_or(u32::MAX).clamp(1, units_max);
        Budget { free: Arc::new(Semaphore::new(units as usize)), units }
    }

    /// Bytes that messages hold now.
    pub fn held_bytes(&self) -> u64 {
        (self.units as usize - self.free.available_permits()) as u64 * SMALL
    }

    /// Waits until there is room for a message of `len` bytes.
    pub async fn share(&self, len: u64) -> Share {
        match self.units_of(len) {
            0 => Share(None),
            units => Share(self.free.clone().acquire_many_owned(units).await.ok()),
        }
    }

    /// Extends a share to `len` bytes. False if there is no room; the share then stays as it is.
    #[must_use]
    pub fn extend(&self, share: &mut Share, len: u64) -> bool {
        if len <= SMALL {
            return true;
        }
        let held = share.0.as_ref().map_or(0, |permit| permit.num_permits() as u32);
        let Some(missing) = self.units_of(len).checked_sub(held).filter(|units| *units > 0) else {
            return true;
        };
        let Ok(more) = self.free.clone().try_acquire_many_owned(missing) else { return false };
        match &mut share.0 {
            Some(held) => held.merge(more),
            none => *none = Some(more),
        }
        true
    }

    fn units_of(&self, len: u64) -> u32 {
        if len <= SMALL {
            return 0;
        }
        u32::try_from(len.div_ceil(SMALL)).unwrap_or(u32::MAX).min(self.units)
    }
}

impl From<OwnedSemaphorePermit> for Share {
    /// A share of another limit than a [`Budget`].
    fn from(permit: OwnedSemaphorePermit) -> Share {
        Share(Some(permit))
    }
}

impl Share {
    /// Whether the message holds nothing.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The bytes of a message, which keep this share until their last copy is dropped.
    pub(crate) fn hold(self, bytes: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        struct Held<B> {
            bytes: B,
            _share: Share,
        }
        impl<B: AsRef<[u8]>> AsRef<[u8]> for Held<B> {
            fn as_ref(&self) -> &[u8] {
                self.bytes.as_ref()
            }
        }
        Bytes::from_owner(Held { bytes, _share: self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_never_exceed_the_budget_and_come_back() {
        let budget = Budget::new(10 * SMALL);
        let (mut one, mut other) = (Share::default(), Share::default());
        assert!(budget.extend(&mut one, 3 * SMALL + 1));
        assert!(budget.extend(&mut other, 6 * SMALL));
        assert_eq!(budget.held_bytes(), 10 * SMALL);
        assert!(!budget.extend(&mut one, 5 * SMALL));
        assert!(budget.extend(&mut one, 4 * SMALL), "it holds that much already");
        drop(other);
        assert!(budget.extend(&mut one, 5 * SMALL));
        assert_eq!(budget.held_bytes(), 5 * SMALL);
    }

    #[test]
    fn small_messages_pass_when_nothing_is_left() {
        let budget = Budget::new(SMALL);
        let mut all = Share::default();
        assert!(budget.extend(&mut all, u64::MAX), "a message longer than the budget takes all of it");
        let mut small = Share::default();
        assert!(budget.extend(&mut small, SMALL) && small.is_empty());
        assert!(!budget.extend(&mut small, SMALL + 1));
    }
}
