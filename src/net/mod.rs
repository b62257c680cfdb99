//! Connections, for both protocols.
//!
//! | file | holds |
//! |---|---|
//! | `port` | threads, accepting, the limit of connections, stopping |
//! | `budget` | the memory of large requests |
//! | `discard` | the end of a connection whose client is still sending |
//! | `peers` | which requests come from other nodes |
//! | `stream` | the bytes of a connection |
//! | `tls` | encryption |
//! | `tunnel` | connections between nodes that carry a Redis client |

pub(crate) mod budget;
pub(crate) mod discard;
pub(crate) mod listeners;
pub(crate) mod peers;
pub(crate) mod port;
pub(crate) mod stream;
pub(crate) mod tls;
pub(crate) mod tunnel;
