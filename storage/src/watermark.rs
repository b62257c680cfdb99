//! An LSN that only grows, and its waiters.
//!
//! One [`advance`](Watermark::advance) wakes all waiters whose LSN is reached. They register a
//! [`Waker`], so threads and tasks wait in the same way.

use std::task::Waker;

use crate::{
    lsn::Lsn,
    sync::{AtomicU64, Mutex, Ordering},
};

/// How far the log has come in one respect, for example how far it is durable.
#[derive(Debug)]
pub struct Watermark {
    reached: AtomicU64,
    waiting: Mutex<Vec<(Lsn, Waker)>>,
}

impl Watermark {
    /// Starts at `reached`.
    pub fn new(reached: Lsn) -> Self {
        Watermark { reached: AtomicU64::new(reached.0), waiting: Mutex::new(Vec::new()) }
    }

    /// The last LSN reached. The caller sees everything that was done before the matching `advance`.
    pub fn get(&self) -> Lsn {
        Lsn(self.reached.load(Ordering::Acquire))
    }

    /// Moves forward to `lsn`, and wakes the waiters whose LSN is reached. Never moves back.
    pub fn advance(&self, lsn: Lsn) {
        let before = self.reached.fetch_max(lsn.0, Ordering::AcqRel);
        if before < lsn.0 {
            self.wake_where(|wanted| wanted <= lsn);
        }
    }

    /// Registers `waker` to be woken when `lsn` is reached. Returns false and registers nothing if it
    /// is reached already.
    pub fn register(&self, lsn: Lsn, waker: &Waker) -> bool {
        let mut waiting = self.waiting.lock().expect("no panic while waiting");
        // Checked under the lock: an `advance` after this point finds the waker in the list.
        if self.get() >= lsn {
            return false;
        }
        waiting.push((lsn, waker.clone()));
        true
    }

    /// Wakes all waiters, because their LSN may never be reached.
    pub fn wake_all(&self) {
        self.wake_where(|_| true);
    }

    /// Wakes all waiters, and keeps them registered: some will fail, and the others go on waiting.
    pub(crate) fn interrupt(&self) {
        let waiting = self.waiting.lock().expect("no panic while waiting").clone();
        waiting.into_iter().for_each(|(_, waker)| waker.wake());
    }

    fn wake_where(&self, concerned: impl Fn(Lsn) -> bool) {
        let woken: Vec<(Lsn, Waker)> = {
            let mut waiting = self.waiting.lock().expect("no panic while waiting");
            if waiting.iter().all(|(lsn, _)| concerned(*lsn)) {
                std::mem::take(&mut waiting)
            } else {
                waiting.extract_if(.., |(lsn, _)| concerned(*lsn)).collect()
            }
        };
        // Outside the lock: a waker may run anything.
        for (_, waker) in woken {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl std::task::Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn advancing_wakes_those_it_concerns_and_no_others() {
        let mark = Watermark::new(Lsn(5));
        let (near, far) = (Arc::new(Count::default()), Arc::new(Count::default()));
        assert!(!mark.register(Lsn(5), &near.clone().into()));
        assert!(mark.register(Lsn(7), &near.clone().into()));
        assert!(mark.register(Lsn(9), &far.clone().into()));
        mark.advance(Lsn(8));
        assert_eq!((near.0.load(Ordering::SeqCst), far.0.load(Ordering::SeqCst)), (1, 0));
        mark.wake_all();
        assert_eq!(far.0.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn it_never_goes_back() {
        let mark = Watermark::new(Lsn(5));
        mark.advance(Lsn(3));
        assert_eq!(mark.get(), Lsn(5));
    }
}
