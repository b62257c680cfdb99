//! Writes that keep a part of an entry: a new TTL for its value, or a new number with its TTL.

use emberkeep_storage::{Condition, Expiry, Incr, IncrOutcome, Key, Level, TouchOutcome};

use super::{Written, for_engine};
use crate::{
    error::{Code, Error, Result},
    node::{Node, time::expiry},
};

impl Node {
    /// Adds to a counter, and returns its new value. An absent one counts from 0, and gets `expiry`.
    ///
    /// # Errors
    /// As [`Node::put`]; `WrongType` if the value or the sum is no integer of 64 bits.
    pub(crate) async fn increment(
        &self,
        key: Key<'_>,
        by: i64,
        expiry: Expiry,
        level: Option<Level>,
    ) -> Result<(i64, Written)> {
        let options = Incr {
            initial: 0,
            expiry: self.engine_expiry(expiry)?,
            level: self.storage.engine_level(level)?,
        };
        let (outcome, seq, barrier) =
            self.submit(key.bytes.len(), || self.engine.incr(key, by, options)).await?;
        let why = match outcome {
            IncrOutcome::Value(value) => {
                let deadline = self.deadline_of(key, seq);
                let (level, barrier) = self.acknowledged_at(level, barrier).await?;
                return Ok((value, Written { created: false, seq, level, deadline, barrier }));
            }
            IncrOutcome::NotAnInteger => "the key does not hold a decimal integer of 64 bits",
            IncrOutcome::Overflow => "the sum does not fit into 64 bits",
        };
        // The error reveals the state of the key, which must be durable first.
        self.log().wait_for(barrier).await?;
        Err(Error::new(Code::WrongType, why))
    }

    /// Changes only the TTL of a key.
    ///
    /// # Errors
    /// As [`Node::put`]; `KeyNotFound`.
    pub(crate) async fn touch(
        &self,
        key: Key<'_>,
        expiry: Expiry,
        condition: Condition<'_>,
        level: Option<Level>,
    ) -> Result<Written> {
        let (expiry, of_engine) = (self.engine_expiry(expiry)?, self.storage.engine_level(level)?);
        let (outcome, seq, barrier) =
            self.submit(key.bytes.len(), || self.engine.touch(key, expiry, condition, of_engine)).await?;
        let error = match outcome {
            TouchOutcome::Touched { deadline } => {
                let deadline = deadline.map(|at| self.engine.moment().to_system(at));
                let (level, barrier) = self.acknowledged_at(level, barrier).await?;
                return Ok(Written { created: false, seq, level, deadline, barrier });
            }
            TouchOutcome::Absent if condition.holds(None) => Error::key_not_found(),
            TouchOutcome::Absent => Error::precondition_failed(None),
            TouchOutcome::Refused { current } => Error::precondition_failed(current),
        };
        self.log().wait_for(barrier).await.and(Err(error))
    }

    fn engine_expiry(&self, expiry: Expiry) -> Result<Expiry> {
        let moment = self.engine.moment();
        Ok(for_engine(expiry::resolved(expiry, moment.now())?, moment))
    }
}
