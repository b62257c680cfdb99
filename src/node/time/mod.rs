//! Lifetimes and dates as text, and the differences between clocks.

pub mod date;
pub mod expiry;
pub(crate) mod skew;
