//! Lifetimes and dates as text, and the differences between clocks.

pub(crate) mod clock_lag;
pub mod date;
pub mod expiry;
pub(crate) mod skew;
