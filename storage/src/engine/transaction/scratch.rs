//! Byte buffers that the transactions of a thread share. Allocating them took a tenth of the time of a short edit.

use std::{
    cell::RefCell,
    ops::{Deref, DerefMut},
};

/// A new buffer has room for this many bytes, which most edits need at most.
const FIRST_LEN: usize = 128;
/// The maximum number of buffers that a thread keeps.
const KEPT_MAX: usize = 8;
/// The maximum capacity of a buffer that is kept.
const KEPT_LEN_MAX: usize = 4096;

thread_local!(static KEPT: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) });

/// A buffer that begins empty, and without memory.
#[derive(Debug, Default)]
pub(super) struct Scratch(Vec<u8>);

impl Scratch {
    /// Returns the buffer, and gives it memory on first use. Call it before the first write.
    #[inline]
    pub(super) fn ready(&mut self) -> &mut Vec<u8> {
        if self.0.capacity() == 0 {
            self.0 = KEPT.with_borrow_mut(Vec::pop).unwrap_or_else(|| Vec::with_capacity(FIRST_LEN));
        }
        &mut self.0
    }
}

impl Deref for Scratch {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.0
    }
}

impl DerefMut for Scratch {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }
}

impl Drop for Scratch {
    #[inline]
    fn drop(&mut self) {
        if (1..=KEPT_LEN_MAX).contains(&self.0.capacity()) {
            self.0.clear();
            KEPT.with_borrow_mut(|kept| {
                if kept.len() < KEPT_MAX {
                    kept.push(std::mem::take(&mut self.0));
                }
            });
        }
    }
}
