//! The events that clients subscribe to: changes of the data, and published messages.

pub(crate) mod changes;
pub(crate) mod messages;
