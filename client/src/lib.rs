// Only for rustdoc: otherwise an edit of the README rebuilds the server.
#![cfg_attr(any(doc, doctest), doc = include_str!("../README.md"))]
//!
//! # Where to look
//!
//! * [`Cache`] is the client for applications. Its methods return an [`Entry`], a [`Written`], or an [`Error`].
//! * [`transport`] is for servers and tools: connections to one node, and the codecs of both ports. [`input`] reads their files.

#![forbid(unsafe_code)]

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
pub mod input;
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
pub mod transport;
mod update;
mod watch;
mod write;

// Servers and tools import these names from here. Their documentation is in `transport`.
#[doc(hidden)]
pub use self::transport::{
    Body, Client, Connection, PeerKey, close_when_unacknowledged, empty, full, http1, info, peer,
    probe_when_silent, resp,
};
pub use self::{
    address::Address,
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
    slot::{SLOTS, slot_of},
    watch::Watch,
    write::{Delete, Put},
};
