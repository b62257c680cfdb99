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

pub use self::serve::serve;
pub(crate) use self::{
    early::EarlyClient,
    loading::{LoadState, serve_loading},
    serve::{PortOptions, serve_sentinel},
};
