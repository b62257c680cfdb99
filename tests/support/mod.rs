//! The one fixture for real processes.
//!
//! * A [`Site`] is a directory and the conditions in it: the binary, TLS and keys, a network, small disks. It also runs tools.
//! * A [`Node`] is a server that keeps its ports and its directory across restarts. Its [`Endpoint`] sends requests.
//! * A [`Cluster`] is the nodes of one or more sets, optionally in zones.
//! * A [`Writer`] writes in the background, and its [`Book`] checks that nothing acknowledged is lost.
//! * [`wait`] is the only way to wait, and [`budget`] limits the nodes that run at once.

#![expect(clippy::disallowed_methods, reason = "runs real processes on real files, in real time")]

pub mod book;
pub mod budget;
pub mod client;
pub mod cluster;
pub mod damage;
pub mod disk;
pub mod endpoint;
pub mod faults;
pub mod gate;
pub mod grpc;
pub mod lan;
pub mod lanes;
pub mod load;
pub mod node;
pub mod old_data;
pub mod ports;
pub mod process;
pub mod relays;
pub mod security;
pub mod site;
pub mod size;
pub mod wait;
pub mod wire;
pub mod writer;

pub use self::{
    book::Book,
    cluster::Cluster,
    endpoint::{Endpoint, ReplyExt},
    load::Load,
    node::Node,
    process::Run,
    security::Security,
    site::Site,
    writer::Writer,
};
