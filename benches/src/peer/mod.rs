//! Real servers side by side: emberkeep's binary and redis-server, each in a directory of its own.
//!
//! [`Server`] starts and kills them and reports their memory. [`Client`] sends both the same requests, each in its own protocol
//! (HTTP and RESP), in pipelines.
//!
//! It panics if a server cannot be started or does not answer: there is nothing to measure then.

mod client;
mod server;

pub use self::{
    client::Client,
    server::{Kind, Server, emberkeep, is_there},
};
