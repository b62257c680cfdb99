//! Gives a value another key. The log names the old key of a long value instead of holding the value.

use super::{Transaction, overlay::Written};
use crate::{engine::value::PATCHED_LEN_MIN, format::op::Key};

impl Transaction<'_> {
    /// Moves the value and the deadline of a key to another one, whatever that held. Returns whether the first key existed.
    pub fn rename(&mut self, from: Key<'_>, to: Key<'_>) -> bool {
        if self.quota.check(self.core.check_key(to)).is_none() {
            return self.deadline(from).is_some();
        }
        let (old_place, new_place) = (self.place(from), self.place(to));
        // A stub stays under its key, by whose hash compaction finds it.
        self.require_value(old_place);
        let old = &mut self.overlay.states[old_place];
        let Some(value) = old.value.as_ref().map(|value| value.renamed(to)) else { return false };
        if old_place == new_place {
            return true;
        }
        let is_long = old.written != Written::Whole && value.raw_len() >= PATCHED_LEN_MIN;
        let source = is_long.then(|| old.source.unwrap_or(old_place));
        // The steps that have built a whole value in this transaction are counted already.
        let len = match source {
            Some(_) => from.bytes.len(),
            None if old.written == Written::Whole => old.quota_bytes.min(value.logged_len()),
            None => value.logged_len(),
        };
        let (expiry, edits) =
            (old.deadline.into(), (std::mem::take(&mut old.steps), old.applied, old.patched_len));
        self.delete(from);
        self.replace(to, value, len, expiry);
        let new = &mut self.overlay.states[new_place];
        if new.value.is_some() {
            (new.steps, new.applied, new.patched_len) = edits;
            (new.written, new.source) = match source {
                None => (Written::Whole, None),
                Some(source) if source != new_place => (Written::Steps, Some(source)),
                // The value is back under its own key.
                Some(_) if new.steps.is_empty() => (Written::Deadline, None),
                Some(_) => (Written::Steps, None),
            };
        }
        true
    }

    /// Logs renamed values whole if their old keys are flushed, because a flush comes before the ops.
    pub(super) fn detach_from_flushed(&mut self) {
        for place in 0..self.overlay.states.len() {
            let states = &mut self.overlay.states;
            if states[place].source.is_some_and(|source| states[source].before.is_none()) {
                let state = &mut states[place];
                (state.written, state.source) = (Written::Whole, None);
                self.quota.take(state.current().map_or(0, |value| value.logged_len()));
            }
        }
    }
}
