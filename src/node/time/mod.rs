//! Lifetimes as text, and the differences between clocks.

pub(crate) mod expiry;
pub(crate) mod skew;
