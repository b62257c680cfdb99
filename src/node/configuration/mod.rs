//! The settings that can change while the node runs, and the document in the log that stores the replicated part.

pub(super) mod document;
pub(crate) mod functions;
pub(crate) mod inheritance;
pub(crate) mod joins;
pub mod live;
pub(super) mod policy;
pub(crate) mod set_settings;
pub(crate) mod upgrade;
pub(crate) mod users;
