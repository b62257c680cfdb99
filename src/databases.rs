//! The numbered databases.

/// Databases that clients can select: the engine's namespaces from 0 on.
pub(crate) const DATABASES: u16 = 16;
