//! `ACL LOG`: the last refusals on this node.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicUsize, Ordering},
};

use crate::{node::UnixMillis, resp::wire::reply::Reply, sync::Mutex};

/// A repeated refusal is added to an earlier entry if that is this recent, and among the last `GROUPED_AMONG` entries.
const GROUPED_MS: u64 = 60_000;
const GROUPED_AMONG: usize = 10;
const NAME_LEN_MAX: usize = 1024;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub reason: &'static str,
    pub context: &'static str,
    pub object: Vec<u8>,
    pub user: Vec<u8>,
}

/// A name from a client, cut to the length that the log keeps.
pub(crate) fn kept(name: &[u8]) -> Vec<u8> {
    name[..name.len().min(NAME_LEN_MAX)].to_vec()
}

#[derive(Debug)]
struct Entry {
    refusal: Refusal,
    client: String,
    id: u64,
    count: u64,
    created: u64,
    updated: u64,
}

#[derive(Debug)]
pub(crate) struct AclLog {
    /// The entries, newest first, and the next id.
    entries: Mutex<(VecDeque<Entry>, u64)>,
    pub len_max: AtomicUsize,
}

impl Default for AclLog {
    fn default() -> AclLog {
        AclLog { entries: Mutex::default(), len_max: AtomicUsize::new(128) }
    }
}

impl AclLog {
    /// Records a refusal. `client` is the client's line in `CLIENT LIST`.
    pub(crate) fn add(&self, refusal: Refusal, client: String, UnixMillis(now): UnixMillis) {
        let (entries, next_id) = &mut *self.entries.lock();
        let same = entries
            .iter()
            .take(GROUPED_AMONG)
            .position(|old| old.refusal == refusal && now < old.updated + GROUPED_MS);
        let entry = match same.and_then(|at| entries.remove(at)) {
            Some(old) => Entry { client, count: old.count + 1, updated: now, ..old },
            None => Entry {
                refusal,
                client,
                id: std::mem::replace(next_id, *next_id + 1),
                count: 1,
                created: now,
                updated: now,
            },
        };
        entries.push_front(entry);
        entries.truncate(self.len_max.load(Ordering::Relaxed));
    }

    pub(crate) fn reset(&self) {
        self.entries.lock().0.clear();
    }

    pub(crate) fn write(&self, count: usize, now: UnixMillis, reply: &mut Reply<'_>) {
        let entries = &self.entries.lock().0;
        reply.array(entries.len().min(count));
        for Entry { refusal, client, id, count, created, updated } in entries.iter().take(count) {
            reply.map(10);
            reply.bulk(b"count");
            reply.int(count.cast_signed());
            reply.bulks(["reason", refusal.reason, "context", refusal.context]);
            [b"object", &refusal.object[..], b"username", &refusal.user, b"age-seconds"]
                .iter()
                .for_each(|word| reply.bulk(word));
            reply.double(now.0.saturating_sub(*updated) as f64 / 1000.0);
            reply.bulks(["client-info", client.trim_end()]);
            for (name, number) in
                [("entry-id", id), ("timestamp-created", created), ("timestamp-last-updated", updated)]
            {
                reply.bulk(name.as_bytes());
                reply.int(number.cast_signed());
            }
        }
    }
}
