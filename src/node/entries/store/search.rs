//! Finds keys by pattern, type and size. Keys have no order, so a search is a scan, of which each request does a bounded part.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use emberkeep_storage::{AckBarrier, Cursor, DataType, Entry, Key, ScanPage};

use crate::{
    error::Result,
    glob,
    node::{Node, run_blocking},
};

/// A request stops scanning after this time, which it checks after every `STEP` keys.
const TIME_MAX: Duration = Duration::from_millis(25);
const STEP: usize = 100;

#[derive(Debug)]
pub(crate) struct Search {
    pub database: u16,
    pub prefix: Vec<u8>,
    pub pattern: Option<Vec<u8>>,
    /// The type to match. `Some(None)` matches strings.
    pub data_type: Option<Option<DataType>>,
    /// Returns the largest keys of the scanned part, instead of the first ones.
    pub largest: bool,
    pub limit: usize,
}

impl Search {
    pub(crate) fn prefix(&self) -> Key<'_> {
        Key { namespace: self.database, bytes: &self.prefix }
    }

    pub(crate) fn matches(&self, entry: &Entry) -> bool {
        self.data_type.is_none_or(|wanted| entry.data_type() == wanted)
            && self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, entry.key().bytes))
    }
}

impl Node {
    /// The reply must wait for the barrier. A page may be empty although more keys follow.
    pub(crate) async fn search(
        self: &Arc<Self>,
        search: Search,
        from: Cursor,
    ) -> Result<(ScanPage, AckBarrier)> {
        self.topology.refuse_fenced()?;
        let (node, mut barrier) = (self.clone(), AckBarrier::default());
        if search.pattern.is_none() && search.data_type.is_none() && !search.largest {
            return Ok((node.scan(from, search.prefix(), search.limit, &mut barrier), barrier));
        }
        run_blocking(move || {
            let (until, mut found) = (
                node.storage.monotonic() + TIME_MAX,
                ScanPage { entries: Vec::new(), next: Some(from), scanned: 0 },
            );
            // A match can take the length of the pattern times that of the key.
            let step = search
                .pattern
                .as_ref()
                .map_or(STEP, |pattern| (glob::PATTERN_LEN_MAX / pattern.len().max(1)).clamp(1, STEP));
            while let Some(cursor) = found.next {
                let step = if search.largest { step } else { step.min(search.limit - found.entries.len()) };
                let page = node.scan(cursor, search.prefix(), step, &mut barrier);
                (found.next, found.scanned) = (page.next, found.scanned + page.scanned);
                found.entries.extend(page.entries.into_iter().filter(|entry| search.matches(entry)));
                if search.largest {
                    found.entries.sort_by_key(|entry| Reverse(entry.value_len()));
                    found.entries.truncate(search.limit);
                }
                if node.storage.monotonic() >= until || !search.largest && found.entries.len() >= search.limit
                {
                    break;
                }
            }
            Ok((found, barrier))
        })
        .await
    }
}
