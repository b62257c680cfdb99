//! The Redis protocol as bytes: requests in, replies out. Knows nothing of the server.

pub(super) mod number;
pub(super) mod reply;
pub(crate) mod request;
