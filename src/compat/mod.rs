//! Names of release 36d5ad6 that were renamed or moved, as wrappers and re-exports of today's items.
//!
//! Each module here is re-exported by the module of the same name. Nothing else in the crate uses them.
//! `docs/upgrading.md` lists the items that cannot be kept.

#![expect(deprecated, reason = "deprecated items refer to each other")]

pub(crate) mod crash_test;
pub(crate) mod expiry;
pub(crate) mod import;
pub(crate) mod node;
pub(crate) mod resp;
