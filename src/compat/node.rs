//! Earlier names in `node`.

pub mod tx;

use std::{path::PathBuf, time::Duration};

use emberkeep_storage::{Error as EngineError, Incr, PutOutcome, Write};

use crate::node::{
    AckBarrier, Condition, Entry, Eviction, Expiry, IncrOutcome, Key, MaySync, Node,
    error::{Error, Result},
    policy_name,
    store::for_engine,
    transaction::Refused,
};

impl Node {
    /// Reads an entry, as an access if `counts`. The reply must wait for `barrier`.
    #[deprecated(note = "use `get`, `peek` or a `Tx`")]
    pub fn read(&self, key: Key<'_>, counts: bool, barrier: &mut AckBarrier) -> Option<Entry> {
        let gate = if counts { self.engine().get(key) } else { self.engine().peek(key) };
        gate.defer(barrier).map(|entry| self.shown(entry))
    }

    /// Writes a value. The reply must wait for `barrier`.
    ///
    /// # Errors
    /// The errors of [`Engine::put`](emberkeep_storage::Engine::put); nothing was written then.
    #[deprecated(note = "use `put` or a `Tx`")]
    pub fn write(
        &self,
        key: Key<'_>,
        value: &[u8],
        expiry: Expiry,
        condition: Condition<'_>,
        barrier: &mut AckBarrier,
    ) -> Result<PutOutcome, EngineError> {
        let expiry = for_engine(expiry, self.engine().moment());
        Ok(self.engine().put(key, Write { expiry, condition, ..Write::new(value) })?.defer(barrier))
    }

    /// Adds to a counter. The reply must wait for `barrier`.
    ///
    /// # Errors
    /// As [`Node::write`].
    #[deprecated(note = "use a `Tx`")]
    pub fn add(&self, key: Key<'_>, by: i64, barrier: &mut AckBarrier) -> Result<IncrOutcome, EngineError> {
        Ok(self.engine().incr(key, by, Incr::default())?.defer(barrier))
    }

    /// Waits until the barrier is reached.
    ///
    /// # Errors
    /// As [`Node::wait_for`].
    #[deprecated(note = "use `wait_for`")]
    pub async fn settle(&self, barrier: AckBarrier) -> Result<()> {
        self.wait_for(barrier).await
    }

    /// Whether [`Node::settle`] would return at once, with an error or without.
    #[deprecated(note = "use `is_reached`")]
    pub fn is_settled(&self, barrier: AckBarrier) -> bool {
        self.is_reached(barrier)
    }

    /// Commits in this thread, with a sync only if `may_block`. Returns whether the barrier is reached.
    ///
    /// # Errors
    /// As [`Node::wait_inline`].
    #[deprecated(note = "use `wait_inline`")]
    pub fn settle_here(&self, barrier: AckBarrier, may_block: bool) -> Result<bool> {
        self.wait_inline(barrier, if may_block { MaySync::Yes } else { MaySync::No })
    }

    /// Whether recent syncs took at most a millisecond.
    #[deprecated(note = "use `wait_inline` with `MaySync::Briefly`")]
    pub fn syncs_are_short(&self) -> bool {
        self.engine().sync_time() <= Duration::from_millis(1)
    }

    /// Requests the commit without waiting.
    #[deprecated(note = "use `request`")]
    pub fn let_go(&self, barrier: AckBarrier) {
        self.request(barrier);
    }

    /// A barrier that requires all writes so far to be durable.
    #[deprecated(note = "use `barrier_now`")]
    pub fn everything(&self) -> AckBarrier {
        self.barrier_now()
    }

    /// The directory of export files.
    #[deprecated(note = "use `exports` in `data_dir()`")]
    pub fn exports_dir(&self) -> PathBuf {
        self.storage().exports.dir()
    }
}

impl From<EngineError> for Refused {
    fn from(error: EngineError) -> Refused {
        Refused::Error(Error::from_engine(error))
    }
}

/// The built-in eviction policy with exactly this name.
#[deprecated(note = "use `parse_policy`")]
pub fn policy_by_name(name: &str) -> Option<Eviction> {
    Eviction::ALL.into_iter().find(|&eviction| policy_name(eviction) == name)
}

/// The names of the built-in eviction policies, separated by spaces.
#[deprecated(note = "use `Eviction::ALL` and `policy_name`")]
pub fn policy_names() -> String {
    Eviction::ALL.map(policy_name).join(" ")
}

/// Whether a content type can be stored: 1 to 255 bytes of printable ASCII.
#[deprecated(note = "use `Node::check`")]
pub fn valid_content_type(text: &str) -> bool {
    (1..=255).contains(&text.len()) && text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
}

/// The earlier name of [`AckBarrier`].
#[deprecated(note = "use `node::AckBarrier`")]
pub mod rests {
    pub use crate::node::AckBarrier as Rests;
}

/// A [`Condition`] that owns its versions.
#[deprecated(note = "use `node::Condition`")]
pub mod precondition {
    use crate::node::Condition;

    /// What must hold for a write to happen.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub enum Precondition {
        /// No condition.
        #[default]
        Always,
        /// The key is absent.
        Absent,
        /// The key is present.
        Present,
        /// The key is present in one of these versions.
        VersionIn(Vec<u64>),
        /// The key is absent, or present in none of these versions.
        VersionNotIn(Vec<u64>),
    }

    impl Precondition {
        /// A condition that never holds: no entry has version 0.
        pub fn never() -> Self {
            Precondition::VersionIn(vec![0])
        }

        /// Whether the condition fails for an absent key.
        pub fn needs_entry(&self) -> bool {
            !Condition::from(self).holds(None)
        }
    }

    impl<'a> From<&'a Precondition> for Condition<'a> {
        fn from(precondition: &'a Precondition) -> Self {
            match precondition {
                Precondition::Always => Condition::Always,
                Precondition::Absent => Condition::Absent,
                Precondition::Present => Condition::Present,
                Precondition::VersionIn(versions) => Condition::VersionIn(versions),
                Precondition::VersionNotIn(versions) => Condition::VersionNotIn(versions),
            }
        }
    }
}
