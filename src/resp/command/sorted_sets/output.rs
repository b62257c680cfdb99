//! Where members go: into a reply, or into another sorted set.

use crate::{
    node::{DataType, Element},
    resp::{
        command::keys::Keys,
        fail::Done,
        wire::reply::{Proto, Reply},
    },
};

/// What a reply has for each member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// The name.
    Names,
    /// The name, then the score.
    Flat,
    /// An array of name and score.
    Pairs,
}

impl Layout {
    /// The layout for a command that has the option `WITHSCORES`.
    pub(crate) fn of(with_scores: bool, proto: Proto) -> Layout {
        match (with_scores, proto) {
            (false, _) => Layout::Names,
            (true, Proto::Two) => Layout::Flat,
            (true, Proto::Three) => Layout::Pairs,
        }
    }

    /// Begins an array of `count` members.
    pub(crate) fn begin(self, reply: &mut Reply<'_>, count: usize) {
        reply.array(if self == Layout::Flat { 2 * count } else { count });
    }

    /// Writes members into an array that has begun.
    pub(crate) fn write<'a>(self, reply: &mut Reply<'_>, members: impl IntoIterator<Item = Element<'a>>) {
        for member in members {
            if reply.is_full() {
                break;
            }
            if self == Layout::Pairs {
                reply.array(2);
            }
            reply.bulk(member.name);
            if self != Layout::Names {
                reply.double(member.score);
            }
        }
    }
}

pub(crate) fn score_or_nil(reply: &mut Reply<'_>, score: Option<f64>) {
    match score {
        Some(score) => reply.double(score),
        None => reply.nil(),
    }
}

/// Replaces a key of any type with distinct members, and replies with their number. Without any, it deletes the key.
pub(crate) fn store<'a>(
    keys: &mut Keys<'_, '_>,
    event: &'static str,
    key: &[u8],
    members: impl IntoIterator<Item = Element<'a>>,
    reply: &mut Reply<'_>,
) -> Done {
    let mut members = members.into_iter().peekable();
    let mut count = 0;
    if members.peek().is_none() {
        keys.delete(key);
    } else {
        keys.clear(key);
        let mut editor = keys.edit(key, DataType::SortedSet)?;
        for member in members {
            editor.insert(member);
            count += 1;
        }
        keys.event(event, key);
    }
    reply.int(count);
    Ok(())
}
