//! Reads and changes of parts of a string, whose cost does not grow with its length.

use super::{DELETE_OVERHEAD, Transaction, overlay::Written};
use crate::{
    engine::{
        ops::apply::OP_OVERHEAD_MAX,
        string_view::StringView,
        value::{Entry, PATCHED_LEN_MIN, Value, Write},
    },
    error::{Error, Result},
    format::{
        collection::{Step, Tag},
        op::{Key, Put},
    },
    index::blob::Blob,
};

impl Transaction<'_> {
    /// The length of a string; `None` if the key is absent. Cheaper than [`peek`](Self::peek) after a patch.
    ///
    /// # Errors
    /// `WrongType`.
    pub fn len(&mut self, key: Key<'_>) -> Result<Option<usize>> {
        let place = self.place(key);
        let state = &self.overlay.states[place];
        match &state.value {
            Some(value) if value.data_type().is_some() => Err(Error::wrong_type()),
            value => Ok(value.as_ref().map(|value| value.raw_len().max(state.patched_len))),
        }
    }

    /// A string, to read parts of it; `None` if the key is absent. `counts`: as an access.
    ///
    /// # Errors
    /// As [`Entry::value`].
    pub fn string(&mut self, key: Key<'_>, counts: bool) -> Result<Option<StringView>> {
        let place = self.place(key);
        if counts {
            self.count_access(key, place);
        }
        self.require_value(place);
        let state = &mut self.overlay.states[place];
        // Each read looks through the recorded patches, until that has cost about as much as a private copy of the string.
        if state.applied == 0
            && (1..4 * state.patched_len.isqrt()).contains(&state.steps.len())
            && let Some(value) = &state.value
        {
            return Ok(Some(StringView::patched(
                Value::shared(value.clone()),
                state.steps.to_vec(),
                state.patched_len,
            )));
        }
        state.current().map(|value| self.core.inflated.for_parts(value).map(StringView::of)).transpose()
    }

    /// As [`string`](Self::string), of an entry that was read before. It locks no key.
    ///
    /// # Errors
    /// As [`Entry::value`].
    pub fn string_of(&self, entry: &Entry) -> Result<StringView> {
        self.core.inflated.for_parts(entry.blob()).map(StringView::of)
    }

    /// As [`put`](Self::put), for a string that is read or changed in parts.
    pub fn put_uncompressed(&mut self, key: Key<'_>, write: &Write<'_>) {
        if self.quota.check(self.core.check_write(key, write)).is_some() && self.quota.refusal.is_none() {
            let content_type = write.content_type.unwrap_or_default().as_bytes();
            self.replace(
                key,
                Blob::new(&Put { content_type, ..Put::plain(key, Tag::String, write.value) }),
                write.value.len(),
                write.expiry,
            );
        }
    }

    /// Replaces bytes of a string at each of these offsets, and extends it with zeros if necessary. It keeps its deadline and its
    /// media type. It stays uncompressed, and the log gets only these bytes of a long string.
    ///
    /// # Errors
    /// `WrongType`; as [`Entry::value`].
    pub fn patch(&mut self, key: Key<'_>, patches: &[(usize, &[u8])]) -> Result<()> {
        let old_len = self.len(key)?.unwrap_or(0);
        let len = patches
            .iter()
            .map(|(offset, bytes)| offset.saturating_add(bytes.len()))
            .fold(old_len, usize::max);
        if self.quota.check(self.core.check_key(key).and(self.core.check_value_len(len))).is_none()
            || self.quota.refusal.is_some()
        {
            return Ok(());
        }
        let place = self.place(key);
        self.require_value(place);
        let state = &self.overlay.states[place];
        let is_raw = state.value.as_ref().is_some_and(|old| old.encoding().is_none());
        if !is_raw || state.written != Written::Whole && len < PATCHED_LEN_MIN {
            self.rewrite_uncompressed(key, place)?;
        }
        let state = &mut self.overlay.states[place];
        let bytes: usize = patches.iter().map(|(_, bytes)| bytes.len() + DELETE_OVERHEAD).sum();
        let overhead = if state.written < Written::Steps { key.bytes.len() + OP_OVERHEAD_MAX } else { 0 };
        // Growth counts too: it takes memory before the commit can refuse it.
        if self.quota.take(overhead + bytes.max(len - old_len)) && state.value.is_some() {
            state.patched_len = len;
            let steps = state.more_steps();
            patches.iter().for_each(|&(offset, bytes)| Step::Patch { offset, bytes }.encode(steps));
        }
        Ok(())
    }

    /// Makes the string of a key a private one that is logged whole. Creates an empty one if the key is absent.
    fn rewrite_uncompressed(&mut self, key: Key<'_>, place: usize) -> Result<()> {
        let old = self.entry(place);
        let value = old.as_ref().map(Entry::value).transpose()?;
        let content_type = old.as_ref().and_then(Entry::content_type);
        let expiry = old.as_ref().and_then(Entry::deadline).into();
        self.put_uncompressed(
            key,
            &Write { content_type, expiry, ..Write::new(value.as_deref().unwrap_or_default()) },
        );
        Ok(())
    }
}
