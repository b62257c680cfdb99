//! Explains why a key is present or absent.
//!
//! The answer comes from the log, so it is the same after a restart and on every copy of the data set. It covers only the part of
//! the log that is not pruned yet.

use emberkeep_storage::{
    Lsn, UnixMillis,
    internal::{Change, Explanation, Limit, Reason, What},
};

use crate::{
    date::time,
    error::{Error, Result},
    node::{Key, Node, run_blocking},
};

const REMOVED_ELSEWHERE: &str =
    "The key was removed while another replica set served it, or while this request ran.";
const NO_LOG: &str = "The key does not exist. With --memory-only this node keeps no log that could say why.";

/// The state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The key exists.
    Present,
    /// The key's deadline has passed.
    Expired,
    /// The key was evicted because of this limit.
    Evicted(Limit),
    /// A client has deleted the key, the last element of its collection, or the whole database.
    Deleted,
    /// The log has no change of this key.
    NeverSeen,
}

/// The explanation for a key.
#[derive(Clone, Debug)]
pub struct Explained {
    /// The state of the key.
    pub state: State,
    /// The state of the key as a sentence for people.
    pub text: String,
    /// The last change of the key, and when it happened.
    pub last: Option<(Lsn, UnixMillis)>,
    /// The log has all changes after this LSN, which was written at about this time. `None`: the log was not searched.
    pub since: Option<(Lsn, UnixMillis)>,
}

impl Node {
    /// Explains the state of a key. Searches the log if the key is absent, for one request at a time.
    ///
    /// # Errors
    /// `InvalidKey`, `KeyTooLarge`; `InvalidArgument` if this node keeps no log and the key is absent; `Recovering`, `Io`.
    pub async fn explain(&self, key: &[u8]) -> Result<Explained> {
        self.explain_in(key.into()).await
    }

    /// As [`Node::explain`], in any database.
    pub(crate) async fn explain_in(&self, key: Key<'_>) -> Result<Explained> {
        if let Some(entry) = self.peek_in(key).await? {
            let until =
                entry.deadline().map_or("never expires".to_owned(), |at| format!("expires at {}", time(at)));
            let holds = match entry.data_type().zip(self.length_of(&entry)) {
                Some((data_type, length)) => format!("is a {} of length {length}, ", data_type.as_str()),
                None => String::new(),
            };
            return Ok(Explained {
                state: State::Present,
                text: format!("The key exists: it {holds}has version {} and {until}.", entry.version()),
                last: None,
                since: None,
            });
        }
        if self.storage.is_memory_only() && !self.storage.is_member_without_disk() {
            return Ok(Explained {
                state: State::NeverSeen,
                text: NO_LOG.to_owned(),
                last: None,
                since: None,
            });
        }
        // Otherwise a delete that was just confirmed could be missing in the log.
        self.log().wait_for(self.log().barrier_now()).await?;
        let turn = self.explaining.clone().lock_owned().await;
        let (engine, searched) = (self.engine.clone(), key.bytes.to_vec());
        let namespace = key.namespace;
        let found = run_blocking(move || {
            // Held until the search ends, even if the client has gone.
            let _turn = turn;
            engine.explain(namespace, &searched).map_err(Error::from_engine)
        })
        .await?;
        let explained = explained(&found, self.storage().now());
        if explained.state == State::Present && self.peek_in(key).await?.is_none() {
            let text = REMOVED_ELSEWHERE.to_owned();
            return Ok(Explained { state: State::Deleted, text, last: None, ..explained });
        }
        Ok(explained)
    }
}

fn explained(found: &Explanation, now: UnixMillis) -> Explained {
    let since = (found.since, found.since_at);
    let Some(Change { place, at, what }) = &found.last else {
        let text = format!(
            "The log has no change of this key since {} (LSN {}): it was never written, or it was removed before.",
            time(found.since_at),
            found.since
        );
        return Explained { state: State::NeverSeen, text, last: None, since: Some(since) };
    };
    let when = time(*at);
    let (state, text) = match what {
        What::Put(written) => still_there(written.deadline, now),
        What::Touch(_, deadline) => still_there(*deadline, now),
        What::Delete(_) => (State::Deleted, format!("A client deleted the key at {when}.")),
        What::Flush => (
            State::Deleted,
            format!("A client deleted all keys of the database at {when} (FLUSHDB or FLUSHALL)."),
        ),
        What::Remove(_, Reason::Expired) => {
            (State::Expired, format!("The lifetime of the key had ended, so it was removed at {when}."))
        }
        What::Remove(_, Reason::Evicted(limit)) => evicted(*limit, &when),
        // The log does not report these to clients.
        What::Remove(_, Reason::Elsewhere) => (State::Deleted, REMOVED_ELSEWHERE.to_owned()),
        What::EvictBefore(_) => evicted(Limit::AtStart, &when),
    };
    Explained { state, text, last: Some((place.lsn, *at)), since: Some(since) }
}

/// Explains an absent key whose last change was no removal: it has expired and is not removed yet, or it was written a moment ago.
fn still_there(deadline: Option<UnixMillis>, now: UnixMillis) -> (State, String) {
    match deadline.filter(|deadline| *deadline <= now) {
        Some(deadline) => (State::Expired, format!("The key expired at {}.", time(deadline))),
        None => (State::Present, "The key was written while this request ran.".to_owned()),
    }
}

fn evicted(limit: Limit, when: &str) -> (State, String) {
    let why = match limit {
        Limit::Bytes => "the cache was full (--max-memory)",
        Limit::Items => "the cache had its maximum number of entries (--max-items)",
        Limit::AtStart => "the server was started with less memory than its data needed (--max-memory)",
    };
    (State::Evicted(limit), format!("The key was evicted at {when}, because {why}."))
}

#[cfg(test)]
mod tests {
    use emberkeep_storage::internal::ChangePlace;

    use super::*;

    fn state(what: Option<What>) -> (State, String) {
        let place = ChangePlace { lsn: Lsn(7), taken: None };
        let last = what.map(|what| Change { place, at: UnixMillis(1000), what });
        let found = Explanation { last, since: Lsn(3), since_at: UnixMillis(500) };
        let explained = explained(&found, UnixMillis(2000));
        (explained.state, explained.text)
    }

    #[test]
    fn each_cause_of_a_missing_key_has_a_state_and_an_explanation() {
        let key = || b"k".to_vec();
        let reason = |limit| What::Remove(key(), Reason::Evicted(limit));
        for (what, expected, says) in [
            (None, State::NeverSeen, "LSN 3"),
            (Some(What::Delete(key())), State::Deleted, "1970-01-01T00:00:01.000Z"),
            (Some(What::Flush), State::Deleted, "all keys"),
            (Some(What::Remove(key(), Reason::Expired)), State::Expired, "lifetime"),
            (Some(What::Touch(key(), Some(UnixMillis(1500)))), State::Expired, "00:00:01.500Z"),
            (Some(What::Touch(key(), None)), State::Present, "while"),
            (Some(reason(Limit::Items)), State::Evicted(Limit::Items), "--max-items"),
            (Some(What::EvictBefore(Lsn(9))), State::Evicted(Limit::AtStart), "started"),
        ] {
            let (state, text) = state(what);
            assert_eq!(state, expected, "{text}");
            assert!(text.contains(says), "{text}");
        }
    }
}
