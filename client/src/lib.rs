// Only for rustdoc: otherwise an edit of the README rebuilds the server.
#![cfg_attr(any(doc, doctest), doc = include_str!("../README.md"))]
#![cfg_attr(not(any(doc, doctest)), doc = "The client of Emberkeep.")]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod address;
mod batch;
mod breaker;
mod cache;
mod change;
mod collection;
mod directory;
mod entry;
mod error;
mod explain;
mod follower;
mod headers;
mod input;
#[doc(hidden)]
pub mod internal;
mod keys;
mod latency;
mod levels;
mod map;
mod node;
mod reply;
mod retry;
mod router;
mod seal;
mod session;
mod slot;
#[cfg(test)]
mod tests;
mod text;
mod transport;
mod update;
mod watch;
mod write;

pub use self::{
    batch::{Answer, Op},
    cache::{Builder, Cache},
    change::Change,
    collection::{Element, Page, Pages},
    entry::{DataType, Entry, Written},
    error::{Error, ErrorKind, Result},
    explain::{Explanation, State},
    keys::{Key, Keys},
    levels::{Acks, Consistency, Durability},
    seal::EncryptionKey,
    watch::Watch,
    write::{Delete, Put},
};
