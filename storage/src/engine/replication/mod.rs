//! Copies of the data: replicas, replica sets, slot moves, backups and the change stream.

mod adopt;
pub(super) mod archive;
pub(super) mod changes;
pub(super) mod copied_log;
pub(super) mod copy;
pub(super) mod follow;
pub(super) mod member;
pub(super) mod moving;
pub(super) mod restore;
pub(super) mod role;
pub(super) mod writes_since;
