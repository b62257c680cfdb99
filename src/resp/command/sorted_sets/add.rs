//! Adds members and changes scores: `ZADD` and `ZINCRBY`.

use std::collections::HashMap;

use super::output;
use crate::{
    node::{DataType, Element},
    resp::{
        command::keys::Keys,
        fail::{Done, Fail},
        wire::{
            number,
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// The options of `ZADD`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AddOptions {
    pub only_new: bool,
    pub only_existing: bool,
    pub only_greater: bool,
    pub only_less: bool,
    /// The reply also counts members whose score changed.
    pub counts_changed: bool,
    pub increments: bool,
}

impl AddOptions {
    /// Takes one of the options that `GEOADD` has too. Returns whether the word is one.
    pub(crate) fn take_common(&mut self, word: &[u8]) -> bool {
        match word {
            _ if is(word, "nx") => self.only_new = true,
            _ if is(word, "xx") => self.only_existing = true,
            _ if is(word, "ch") => self.counts_changed = true,
            _ => return false,
        }
        true
    }

    fn take(&mut self, word: &[u8]) -> bool {
        match word {
            _ if is(word, "gt") => self.only_greater = true,
            _ if is(word, "lt") => self.only_less = true,
            _ if is(word, "incr") => self.increments = true,
            _ => return self.take_common(word),
        }
        true
    }

    fn check(self, members: usize) -> Done {
        if self.only_new && self.only_existing {
            Err(Fail::text("ERR XX and NX options at the same time are not compatible"))
        } else if u8::from(self.only_new) + u8::from(self.only_greater) + u8::from(self.only_less) > 1 {
            Err(Fail::text("ERR GT, LT, and/or NX options at the same time are not compatible"))
        } else if self.increments && members > 1 {
            Err(Fail::text("ERR INCR option supports a single increment-element pair"))
        } else {
            Ok(())
        }
    }

    /// The score that a member gets. `None`: a condition does not hold.
    fn score(self, before: Option<f64>, given: f64) -> Result<Option<f64>, Fail> {
        let Some(before) = before else { return Ok((!self.only_existing).then_some(given)) };
        if self.only_new {
            return Ok(None);
        }
        let after = if self.increments { before + given } else { given };
        if after.is_nan() {
            return Err(Fail::text("ERR resulting score is not a number (NaN)"));
        }
        let is_refused = (self.only_greater && after <= before) || (self.only_less && after >= before);
        Ok((!is_refused).then_some(after))
    }
}

pub(crate) fn zadd(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    parse_and_add(keys, args, reply, AddOptions::default())
}

pub(crate) fn zincrby(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    parse_and_add(keys, args, reply, AddOptions { increments: true, ..AddOptions::default() })
}

fn parse_and_add(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    mut options: AddOptions,
) -> Done {
    let pairs = args.from(2 + args.from(2).iter().take_while(|word| options.take(word)).count());
    if pairs.len() == 0 || !pairs.len().is_multiple_of(2) {
        return Err(Fail::SYNTAX);
    }
    options.check(pairs.len() / 2)?;
    let mut members = Vec::with_capacity(pairs.len() / 2);
    for at in (0..pairs.len()).step_by(2) {
        members.push(Element::scored(&pairs[at + 1], number::double(&pairs[at]).ok_or(Fail::NOT_A_FLOAT)?));
    }
    add(keys, &args[1], members, options, reply)
}

/// Adds members one after the other, and writes the reply of `ZADD`.
pub(crate) fn add(
    keys: &mut Keys<'_, '_>,
    key: &[u8],
    mut members: Vec<Element<'_>>,
    options: AddOptions,
    reply: &mut Reply<'_>,
) -> Done {
    let mut editor = keys.edit(key, DataType::SortedSet)?;
    // All reads come before the first write, after which they would copy parts of the set. A member may be named twice.
    let set = editor.view();
    let mut pending = HashMap::new();
    let (mut added, mut changed, mut last_score) = (0, 0, None);
    for at in 0..members.len() {
        let Element { name, score: given, .. } = members[at];
        let before = pending.get(name).copied().or_else(|| set.get(name).map(|member| member.score));
        last_score = options.score(before, given)?;
        let Some(score) = last_score.filter(|_| last_score != before) else { continue };
        if at + 1 < members.len() {
            pending.insert(name, score);
        }
        members[changed] = Element::scored(name, score);
        changed += 1;
        added += usize::from(before.is_none());
    }
    members[..changed].iter().for_each(|&member| editor.insert(member));
    if changed > 0 {
        keys.event(if options.increments { "zincr" } else { "zadd" }, key);
    }
    if options.increments {
        output::score_or_nil(reply, last_score);
    } else {
        reply.int(if options.counts_changed { changed } else { added } as i64);
    }
    Ok(())
}
