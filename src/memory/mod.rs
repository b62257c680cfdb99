//! Keeps the resident memory of the server near the size of its data, and below the limit of its container.

pub(crate) mod pressure;
pub(crate) mod reclaim;
