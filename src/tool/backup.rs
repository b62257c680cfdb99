//! `backup` and `restore`.
//!
//! A backup is a replica that stops: it copies what is new since the last backup, and ends.
//!
//! | file | holds |
//! |---|---|
//! | `source` | the requests to one node |
//! | `copy` | the order of a backup, and the consistent point of a cluster |
//! | `directory`, `bucket`, `file` | the three places of a backup, to write and to read |
//! | `store` | the requests to S3 |
//! | `catalog` | what a directory or a bucket can restore |
//! | `location`, `progress` | the choice among them; the bytes that were copied |
//! | `restore`, `writer` | the new data directories |

mod bucket;
mod catalog;
mod copy;
mod directory;
pub(crate) mod file;
mod location;
mod progress;
mod restore;
mod source;
mod store;
mod writer;

pub(crate) use self::catalog::show_span;
pub(crate) use self::{
    copy::{Job, Outcome},
    location::Location,
    progress::{Event, Progress},
    restore::{Restored, check_restored, restore_from},
};
