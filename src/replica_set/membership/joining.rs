//! What a member keeps in memory about the nodes that are joining its set.

use std::collections::BTreeMap;

use tokio::{sync::Notify, time::Instant};

use super::catch_up::CatchUp;
use crate::{
    node::joins::Joins,
    sync::{Mutex, MutexGuard},
};

#[derive(Default)]
pub(crate) struct Newcomers {
    /// Held while a join is decided or takes a step.
    pub(super) turn: tokio::sync::Mutex<()>,
    pub(super) begun: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// The term in which this member has loaded `joins`.
    pub term: Option<u64>,
    pub joins: Joins,
    pub catch_ups: BTreeMap<u64, CatchUp>,
    /// Why joins of this term were undone.
    pub undone: BTreeMap<u64, String>,
    /// The ids of spares that have begun to join, by address. They no longer offer themselves, so every member remembers them.
    pub spares: BTreeMap<String, u64>,
    pub handed_over_at: Option<Instant>,
}

impl Newcomers {
    /// Whether this member is still joining.
    pub(crate) fn has(&self, id: u64) -> bool {
        self.state().joins.contains_key(&id)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}
