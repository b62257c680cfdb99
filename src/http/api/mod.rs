//! The cache API: all that an application needs.
//!
//! | file | routes |
//! |---|---|
//! | `values` | `/v1/keys/{key}`: raw bytes in, raw bytes out; `key` and `conditional` read its path and its conditions |
//! | `pages` | `/v1/keys/{key}` for a collection: JSON out |
//! | `listing` | `/v1/keys` |
//! | `batch` | `/v1/batch` |
//! | `watch` | `/v1/watch` |
//! | `explain` | `/v1/explain/{key}` |
//! | `compat` | `/set`, `/get`, `/delete` |

pub(super) mod batch;
pub(super) mod compat;
mod conditional;
pub(super) mod explain;
pub(crate) mod key;
pub(super) mod listing;
mod pages;
pub(super) mod updates;
pub(super) mod values;
pub(super) mod watch;
