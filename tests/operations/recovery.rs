//! Zone switches and recoveries.
