//! Decides the role and the mode that the Redis port reports before the data is open.

use std::sync::Arc;

use emberkeep_storage::{
    Fsync,
    internal::{Role, vfs::os::OsVfs},
};

use crate::{
    node::{Opening, role::Decision},
    resp::LoadState,
    settings::Config,
};

/// The state that follows from the settings and the file `ROLE`. A member is a follower until it wins an election.
pub(super) fn expected(config: &Config) -> Arc<LoadState> {
    let (engine, peers) = (&config.engine, &config.peers);
    // Opening the data reports an unreadable file.
    let stored = (engine.fsync != Fsync::Off).then(|| Decision::load(&OsVfs, &engine.data_dir));
    let follows = !peers.members.is_empty()
        || peers.replica_of.is_some()
        || stored.is_some_and(|stored| stored.is_ok_and(|decision| decision.is_follower()));
    let is_cluster = peers.join.is_some() || config.resp.as_ref().is_some_and(|resp| resp.redis_cluster);
    LoadState::new(if follows { Role::Replica } else { Role::Primary }, is_cluster, config.primary_port)
}

/// The role once other nodes have been asked: a replica may have been promoted, and a primary replaced.
pub(super) fn role_of(opening: &Opening) -> Role {
    if matches!(opening, Opening::Primary) { Role::Primary } else { Role::Replica }
}
