//! Connections: reading requests, running them in order, and sending each reply when it may leave.

mod backlog;
mod blocked;
mod buffers;
mod connection;
mod dump;
mod loading;
mod outbox;
mod prefetch;
mod run;
mod serve;
mod transaction;

#[cfg(test)]
mod tests;

pub use self::{loading::serve_loading, serve::serve};
pub(crate) use self::{
    loading::serve_loading_on,
    serve::{serve_sentinel, serve_with},
};
