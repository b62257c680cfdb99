//! Writes a collection that is too large for one command, with one transaction for each of its parts.
//!
//! Until its last part the key has a deadline in the year 9892. So every run can tell an unfinished copy from a key of the target's
//! own, even without a state file, and replaces it. A target with `--max-age` shortens that deadline, so the state also *claims*
//! the key before its first part: a claimed key with any deadline is unfinished.
//!
//! A part can be repeated: the length of a list or a stream then shows whether it is there.

use std::borrow::Cow;

use emberkeep_client::internal::resp::Value as Reply;
use emberkeep_storage::{DataType, Element};

use super::{
    connection::{Connection, Trouble},
    refusal::Refusal,
    stream,
    target::{NO_OWNER, Node, Stored, Target},
};
use crate::export::Part;

/// The deadline of an unfinished key.
const UNFINISHED: u64 = 250_000_000_000_000;
/// The tolerance for that deadline, because each node reports it by its own clock.
const DRIFT_MAX: u64 = 30 * 86_400_000;

/// Why a key is incomplete. It is not deleted, as it may hold what a client has written.
pub(crate) const CHANGED: &str = "it was evicted or changed in the target during its copy";

/// One part on its way to the target.
pub(crate) struct Upload<'p> {
    pub part: &'p Part,
    /// The elements of the part that have not expired.
    pub elements: Vec<Element<'p>>,
    /// No earlier part was written.
    pub is_first: bool,
    pub is_claimed: bool,
    /// The part was sent before, and may have arrived.
    pub is_repeated: bool,
    pub overwrite: bool,
}

/// The result of an attempt, or the reason why another one is needed.
type Tried = Result<Result<Stored, String>, Trouble>;

/// What the target has under a key.
struct Found {
    exists: bool,
    expires: bool,
    is_marked: bool,
    len: u64,
}

impl Target {
    /// Adds a part to its key. Calls `claim` before it writes the first one.
    ///
    /// # Errors
    /// As [`Target::store`].
    pub(super) fn upload(
        &mut self,
        upload: &Upload<'_>,
        mut claim: impl FnMut() -> Result<(), Trouble>,
    ) -> Result<Stored, Trouble> {
        let Upload { part, is_first, mut is_claimed, mut is_repeated, overwrite, .. } = *upload;
        // The elements that make the key longer, and the command that counts them.
        let (appended, count): (_, &[u8]) = match part.elements.data_type() {
            DataType::List => (part.elements.len() as u64, b"LLEN"),
            DataType::Stream => (stream::entries(&upload.elements), b"XLEN"),
            _ => (0, b"LLEN"),
        };
        let appends = appended > 0;
        self.watching(part.database, (&part.key, count), |node, found| {
            if found.exists && !found.is_unfinished(is_claimed) && !(is_first && overwrite) {
                return Ok(Ok(Stored::AlreadyThere));
            }
            if part.has_deadlines() {
                node.admit_deadlines()?;
            }
            if is_first {
                claim()?;
            } else if appends && is_repeated && found.len.checked_sub(part.offset) == Some(appended) {
                // Only the reply was lost.
                return Ok(Ok(Stored::Copied));
            } else if !found.exists || appends && found.len != part.offset {
                return Ok(Ok(Stored::Refused(CHANGED.to_owned())));
            }
            let tried = node.transact(&part.key, |connection| upload.stage(connection))?;
            if tried.as_ref().is_err_and(|why| Refusal::of(why) == Refusal::OutcomeUnknown) {
                (is_claimed, is_repeated) = (true, true);
            }
            Ok(tried)
        })
    }

    /// Deletes a claimed key if it is an unfinished copy.
    ///
    /// # Errors
    /// `Lost` or `Fatal`.
    pub(super) fn discard(&mut self, db: u32, key: &[u8]) -> Result<(), Trouble> {
        let stored = self.watching(db, (key, b"LLEN"), |node, found| match found.is_unfinished(true) {
            true => node.transact(key, |connection| connection.stage(&[b"DEL", key])),
            false => Ok(Ok(Stored::AlreadyThere)),
        })?;
        let Stored::Refused(why) = stored else { return Ok(()) };
        Err(Trouble::fatal(format!(
            "cannot delete the unfinished key \"{}\" in the target: {why}",
            key.escape_ascii()
        )))
    }

    /// Looks at a key on its primary and calls `work`, until neither a redirect nor another client comes in between.
    fn watching(
        &mut self,
        db: u32,
        (key, count): (&[u8], &[u8]),
        mut work: impl FnMut(&mut Node, Found) -> Tried,
    ) -> Result<Stored, Trouble> {
        self.rerouting(|target| {
            let Some(place) = target.owner(key) else { return Ok(Err(NO_OWNER.to_owned())) };
            let node = target.node(&place)?;
            node.select(db)?;
            node.connection.stage(&[b"WATCH", key]);
            node.connection.stage(&[b"PEXPIRETIME", key]);
            node.connection.stage(&[count, key]);
            let tried = match &node.connection.send()?[..] {
                [Reply::Simple(_), Reply::Int(end), len] if !is_passing(len) => {
                    work(node, Found::of(*end, len))?
                }
                replies => node.failure(replies)?,
            };
            node.connection.ask(&[b"UNWATCH"])?;
            Ok(tried.map_err(|why| format!("target {} refuses: {why}", place.authority())))
        })
    }
}

impl Found {
    fn is_unfinished(&self, is_claimed: bool) -> bool {
        self.is_marked || is_claimed && self.expires
    }

    fn of(end: i64, len: &Reply) -> Found {
        Found {
            exists: end != -2,
            expires: end >= 0,
            is_marked: end.unsigned_abs().abs_diff(UNFINISHED) <= DRIFT_MAX,
            len: if let Reply::Int(len) = len { len.unsigned_abs() } else { 0 },
        }
    }
}

impl Node {
    fn transact(&mut self, key: &[u8], stage: impl FnOnce(&mut Connection)) -> Tried {
        self.connection.stage(&[b"MULTI"]);
        stage(&mut self.connection);
        self.connection.stage(&[b"EXEC"]);
        let replies = self.connection.send()?;
        match replies.last() {
            Some(Reply::Array(results)) if results.iter().any(is_error) => {
                let failure = self.failure(results)?;
                // The other commands have run, so a refused key is half written.
                if failure.is_ok() {
                    self.connection.ask(&[b"DEL", key])?;
                }
                Ok(failure)
            }
            Some(Reply::Array(_)) => Ok(Ok(Stored::Copied)),
            Some(Reply::Nil | Reply::NilArray) => Ok(Err("another client keeps changing a key".to_owned())),
            _ => self.failure(&replies),
        }
    }

    /// What the first error among these replies means.
    fn failure(&self, replies: &[Reply]) -> Tried {
        match replies.iter().find(|reply| is_error(reply)) {
            Some(reply @ Reply::Error(text)) if is_passing(reply) => Ok(Err(text.clone())),
            Some(reply) => self.stored(reply.clone()).map(Ok),
            None => Err(self.connection.unexpected("a transaction", &Reply::Array(replies.to_vec()))),
        }
    }
}

fn is_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_))
}

fn is_passing(reply: &Reply) -> bool {
    let Reply::Error(text) = reply else { return false };
    // An `EXEC` has the reason of its refusal at the end.
    let text = text.split_once("because of: ").map_or(&**text, |(_, why)| why);
    Refusal::of(text).is_rerouted()
}

impl Upload<'_> {
    fn stage(&self, connection: &mut Connection) {
        let (key, data_type) = (&self.part.key[..], self.part.elements.data_type());
        if self.is_first {
            connection.stage(&[b"DEL", key]);
        }
        match data_type {
            DataType::Stream => stream::stage(connection, key, self.part.offset, &self.elements),
            _ => stage_elements(connection, key, data_type, &self.elements),
        }
        match if self.part.has_more { Some(UNFINISHED) } else { self.part.deadline.map(|at| at.0) } {
            Some(at) => connection.stage(&[b"PEXPIREAT", key, at.to_string().as_bytes()]),
            None => connection.stage(&[b"PERSIST", key]),
        }
    }
}

/// Stages the commands that add elements to a list, a hash, a set or a sorted set.
pub(crate) fn stage_elements(
    connection: &mut Connection,
    key: &[u8],
    data_type: DataType,
    elements: &[Element<'_>],
) {
    let command: &[u8] = match data_type {
        DataType::Stream => unreachable!("a stream has commands of its own"),
        DataType::List => b"RPUSH",
        DataType::Hash => b"HSET",
        DataType::Set => b"SADD",
        DataType::SortedSet => b"ZADD",
    };
    let mut words = vec![Cow::Borrowed(command), key.into()];
    for element in elements {
        match data_type {
            DataType::List | DataType::Set | DataType::Stream => words.push(element.name.into()),
            DataType::Hash => words.extend([element.name.into(), element.value.into()]),
            DataType::SortedSet => {
                words.extend([format!("{:?}", element.score).into_bytes().into(), element.name.into()]);
            }
        }
    }
    if !elements.is_empty() {
        connection.stage(&words.iter().map(|word| &**word).collect::<Vec<_>>());
    }
    for fields in elements.chunk_by(|one, next| one.deadline == next.deadline) {
        let Some(at) = fields[0].deadline else { continue };
        let (at, count) = (at.0.to_string(), fields.len().to_string());
        let mut words = vec![&b"HPEXPIREAT"[..], key, at.as_bytes(), b"FIELDS", count.as_bytes()];
        words.extend(fields.iter().map(|field| field.name));
        connection.stage(&words);
    }
}
