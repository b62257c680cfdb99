//! Connections: reading requests, running them in order, and sending each reply when it may leave.

mod backlog;
mod blocked;
mod buffers;
mod connection;
mod dump;
mod early;
mod handshake;
mod loading;
mod outbox;
mod prefetch;
mod primary_port;
mod relay;
mod run;
mod serve;
mod transaction;

#[cfg(test)]
mod tests;

pub(crate) use self::{
    early::EarlyClient,
    loading::{LoadState, serve_loading_on},
    serve::{serve_sentinel, serve_with},
};
pub use self::{loading::serve_loading, serve::serve};
