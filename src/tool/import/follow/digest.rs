//! Digests of keys that are equal on Redis and here if their contents are. The payloads of `DUMP` are not. Collections are read in pages.

use std::hash::{DefaultHasher, Hash, Hasher};

use emberkeep_client::internal::resp::Value as Reply;
use emberkeep_storage::internal::limits::DEADLINE_MAX;

use crate::{
    node::skew::Skew,
    replies::marks::REPLY_TOO_LONG,
    tool::import::{
        connection::{Connection, Trouble},
        refusal::is_temporary,
        stream::{bytes, field, items},
    },
};

/// Elements in one reply.
const PAGE: usize = 500;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    /// The reply to `TYPE`.
    kind: String,
    /// The sum of the hashes of the key's parts, so that their order does not matter.
    content: u64,
    deadline: Option<i64>,
    /// The hash of the name, and the deadline, of each field or member that has one. Sums would not do, because each may differ a little.
    field_deadlines: Vec<(u64, i64)>,
    /// The sum of the delivery counts of pending entries. It only shows that a stream has changed.
    deliveries: i64,
    /// The earliest deadline of the key and its fields.
    pub earliest_deadline: Option<i64>,
}

impl Digest {
    /// How the key on the target differs from this one on the source.
    pub(super) fn difference(&self, target: &Digest) -> Option<Difference> {
        // A new primary reports deadlines by its own clock.
        let is_far =
            |(own, other): (i64, i64)| u128::from(own.abs_diff(other)) > Skew::BETWEEN_NODES_MAX.as_millis();
        let [own, other] = [self, target]
            .map(|of| of.field_deadlines.iter().map(|(_, at)| *at).chain([of.deadline.unwrap_or(0)]));
        let has_other_ttl = own.zip(other).any(is_far);
        Some(match (&*self.kind, &*target.kind) {
            ("none", "none") => return None,
            (_, "none") => Difference::Missing,
            ("none", _) => Difference::Extra,
            (own, other) if own != other => Difference::Other("another type"),
            _ if self.content != target.content => Difference::Other("other contents"),
            _ if has_other_ttl => Difference::Other("another TTL"),
            _ => return None,
        })
    }

    fn add(&mut self, part: impl Hash) {
        self.content = self.content.wrapping_add(hash(part));
    }

    fn note_deadline(&mut self, reply: &Reply) -> Option<i64> {
        let Reply::Int(at @ 0..) = *reply else { return None };
        self.earliest_deadline = Some(self.earliest_deadline.map_or(at, |earliest| earliest.min(at)));
        Some(at.min(DEADLINE_MAX.cast_signed()))
    }
}

fn hash(part: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    part.hash(&mut hasher);
    hasher.finish()
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Difference {
    Missing,
    Extra,
    Other(&'static str),
}

/// A request about a key.
#[derive(Debug)]
enum Step {
    Type,
    Deadline,
    String,
    /// Compares a HyperLogLog by its count, because equal registers have several encodings. Holds the value in case it is
    /// an ordinary string.
    Count(Vec<u8>),
    List(usize),
    SortedSet(usize),
    Set(Vec<u8>),
    Hash(Vec<u8>),
    FieldDeadlines(Vec<Vec<u8>>),
    MemberDeadlines(Vec<Vec<u8>>),
    Stream,
    Entries(Vec<u8>),
    Groups,
    Pending {
        group: Vec<u8>,
        from: Vec<u8>,
    },
}

impl Step {
    fn stage(&self, connection: &mut Connection, key: &[u8], page: usize) {
        let number = |number: usize| number.to_string().into_bytes();
        let count = &number(page);
        match self {
            Step::Type => connection.stage(&[b"TYPE", key]),
            Step::Deadline => connection.stage(&[b"PEXPIRETIME", key]),
            Step::String => connection.stage(&[b"GET", key]),
            Step::Count(_) => connection.stage(&[b"PFCOUNT", key]),
            Step::List(from) => connection.stage(&[b"LRANGE", key, &number(*from), &number(from + page - 1)]),
            Step::SortedSet(from) => {
                connection.stage(&[b"ZRANGE", key, &number(*from), &number(from + page - 1), b"WITHSCORES"])
            }
            Step::Set(cursor) => connection.stage(&[b"SSCAN", key, cursor, b"COUNT", count]),
            Step::Hash(cursor) => connection.stage(&[b"HSCAN", key, cursor, b"COUNT", count]),
            Step::FieldDeadlines(names) | Step::MemberDeadlines(names) => {
                let count = number(names.len());
                let [command, word]: [&[u8]; 2] = match self {
                    Step::FieldDeadlines(_) => [b"HPEXPIRETIME", b"FIELDS"],
                    _ => [b"SPEXPIRETIME", b"MEMBERS"],
                };
                connection.stage(&Vec::from_iter(
                    [command, key, word, &count].into_iter().chain(names.iter().map(Vec::as_slice)),
                ));
            }
            Step::Stream => connection.stage(&[b"XINFO", b"STREAM", key]),
            Step::Entries(from) => connection.stage(&[b"XRANGE", key, from, b"+", b"COUNT", count]),
            Step::Groups => connection.stage(&[b"XINFO", b"GROUPS", key]),
            Step::Pending { group, from } => connection.stage(&[b"XPENDING", key, group, from, b"+", count]),
        }
    }

    /// Adds a reply to the digest, and returns the next steps. `None` if it has another form, because the key has changed.
    fn take(self, reply: &Reply, page: usize, digest: &mut Digest) -> Option<Vec<Step>> {
        let mut next = Vec::new();
        // For lists of entries that begin with an id: where the next page begins.
        let after = || Some([b"(", bytes(items(items(reply)?.get(page - 1)?)?.first()?)?].concat());
        match (self, reply) {
            (Step::Type, Reply::Simple(kind)) => {
                digest.kind.clone_from(kind);
                next = match &**kind {
                    "string" => vec![Step::String],
                    "list" => vec![Step::List(0)],
                    "zset" => vec![Step::SortedSet(0)],
                    "set" => vec![Step::Set(b"0".into())],
                    "hash" => vec![Step::Hash(b"0".into())],
                    "stream" => vec![Step::Stream, Step::Entries(b"-".into()), Step::Groups],
                    _ => return Some(next),
                };
                next.push(Step::Deadline);
            }
            (Step::Deadline, _) => digest.deadline = digest.note_deadline(reply),
            (Step::String, Reply::Bulk(value)) if value.starts_with(b"HYLL") => {
                next.push(Step::Count(value.clone()))
            }
            (Step::String, Reply::Bulk(value)) => digest.add(value),
            (Step::Count(_), Reply::Int(count)) => digest.add(count),
            (Step::Count(value), _) => digest.add(value),
            (Step::List(from), Reply::Array(elements)) => {
                (from..).zip(elements).for_each(|(rank, element)| digest.add((rank, bytes(element))));
                next.extend((elements.len() == page).then_some(Step::List(from + page)));
            }
            (Step::SortedSet(from), Reply::Array(words)) => {
                for [member, score] in words.as_chunks().0 {
                    let score: f64 = str::from_utf8(bytes(score)?).ok()?.parse().ok()?;
                    digest.add((bytes(member), (score + 0.0).to_bits()));
                }
                next.extend((words.len() == 2 * page).then_some(Step::SortedSet(from + page)));
            }
            (step @ (Step::Set(_) | Step::Hash(_)), Reply::Array(parts)) => {
                let (cursor, words, is_hash) =
                    (bytes(parts.first()?)?.to_vec(), texts(parts.get(1)?)?, matches!(step, Step::Hash(_)));
                words.chunks(1 + usize::from(is_hash)).for_each(|element| digest.add(element));
                let names =
                    Vec::from_iter(words.iter().step_by(1 + usize::from(is_hash)).map(|name| name.to_vec()));
                if !names.is_empty() {
                    next.push(if is_hash {
                        Step::FieldDeadlines(names)
                    } else {
                        Step::MemberDeadlines(names)
                    });
                }
                next.extend((cursor != b"0").then_some(if is_hash {
                    Step::Hash(cursor)
                } else {
                    Step::Set(cursor)
                }));
            }
            // Older servers lack the command.
            (Step::FieldDeadlines(names) | Step::MemberDeadlines(names), _) => {
                for (name, reply) in names.iter().zip(items(reply).unwrap_or_default()) {
                    if let Some(at) = digest.note_deadline(reply) {
                        digest.add(name);
                        digest.field_deadlines.push((hash(name), at));
                    }
                }
            }
            (Step::Stream, _) => digest.add(bytes(field(reply, "last-generated-id")?)),
            (Step::Entries(_), Reply::Array(entries)) => {
                for entry in entries {
                    let [id, fields] = items(entry)? else { return None };
                    digest.add((bytes(id), texts(fields)));
                }
                next.extend(after().map(Step::Entries));
            }
            (Step::Groups, Reply::Array(groups)) => {
                for group in groups {
                    let name = bytes(field(group, "name")?)?;
                    digest.add((name, bytes(field(group, "last-delivered-id")?)));
                    next.push(Step::Pending { group: name.to_vec(), from: b"-".into() });
                }
            }
            // Redis does not replicate every change of the time and the count of deliveries.
            (Step::Pending { group, .. }, Reply::Array(entries)) => {
                for entry in entries {
                    let [id, consumer, _, Reply::Int(deliveries)] = items(entry)? else { return None };
                    digest.deliveries = digest.deliveries.wrapping_add(*deliveries);
                    digest.add((&group, bytes(id), bytes(consumer)));
                }
                next.extend(after().map(|from| Step::Pending { group, from }));
            }
            _ => return None,
        }
        Some(next)
    }
}

pub(super) fn texts(reply: &Reply) -> Option<Vec<&[u8]>> {
    items(reply)?.iter().map(bytes).collect()
}

/// Computes the digests of keys in the selected database. If a key changes meanwhile, its digest matches either nothing or an
/// earlier state.
pub(super) fn read(connection: &mut Connection, keys: &[&[u8]]) -> Result<Vec<Digest>, Trouble> {
    let mut digests = vec![Digest::default(); keys.len()];
    let mut steps = Vec::from_iter((0..keys.len()).map(|at| (at, Step::Type, PAGE)));
    while !steps.is_empty() {
        let is_about_members = |(_, step, _): &(usize, Step, usize)| matches!(step, Step::MemberDeadlines(_));
        if steps.iter().any(is_about_members) && !connection.may_have_timed_members()? {
            steps.retain(|step| !is_about_members(step));
        }
        steps.iter().for_each(|(at, step, page)| step.stage(connection, keys[*at], *page));
        connection.flush()?;
        for (at, step, page) in std::mem::take(&mut steps) {
            match connection.reply()? {
                Reply::Error(text) if text.starts_with(REPLY_TOO_LONG) && page > 1 => {
                    steps.push((at, step, page / 2))
                }
                Reply::Error(text) if is_temporary(&text) => {
                    return Err(Trouble::Lost(format!("{} refuses: {text}", connection.name)));
                }
                Reply::Error(text)
                    if text.starts_with("NOPERM") || matches!(step, Step::Type | Step::Deadline) =>
                {
                    return Err(connection.refused(&text));
                }
                reply => match step.take(&reply, page, &mut digests[at]) {
                    Some(next) => steps.extend(next.into_iter().map(|step| (at, step, page))),
                    None => digests[at].add(&connection.name),
                },
            }
        }
    }
    digests.iter_mut().for_each(|digest| digest.field_deadlines.sort_unstable());
    Ok(digests)
}
