//! Collections in memory: lists, hashes, sets, sorted sets and streams.
//!
//! A small collection is its bytes in the log (`format::collection`), and an edit copies them. A large one is one or two counted
//! B+trees, which share their nodes with their clones. So a snapshot or a long read takes a clone in constant time, and needs no
//! lock while it works.
//!
//! | file | holds |
//! |---|---|
//! | `tree` | the tree: a sequence of items |
//! | `large` | the trees of a large collection |
//! | `draft` | applies edits, and chooses between the two forms |
//! | `view` | reads both forms |
//! | `stream` | reads the items of a stream as its parts |
//! | `free` | frees large trees in the background |

mod draft;
mod free;
mod large;
mod stream;
mod tree;
mod view;

#[cfg(test)]
mod tests;

pub(crate) use self::{
    draft::{Draft, growth_max, is_small},
    large::{Large, Mismatch},
};
pub use self::{
    stream::Stream,
    view::{Collection, Elements},
};
