//! The state that commands on the connection and the server use.

use crate::{
    node::AckBarrier,
    resp::{session::Session, shared::Shared},
};

/// The client that sent a command, and the shared state of the port.
#[derive(Debug)]
pub(crate) struct Control<'a> {
    pub shared: &'a Shared,
    pub session: &'a mut Session,
    /// The writes that the replies depend on.
    pub barrier: &'a mut AckBarrier,
}
