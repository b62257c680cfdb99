//! Public items of earlier releases that the server no longer uses: old names, and the optimistic transaction `Tx`.
//!
//! Each module here is re-exported by the module of the same name. In this crate only tests use them.
//! `docs/upgrading.md` lists the items that cannot be kept.

#![expect(deprecated, reason = "deprecated items refer to each other")]

pub(crate) mod crash_test;
pub(crate) mod expiry;
pub(crate) mod import;
pub(crate) mod node;
pub(crate) mod resp;
