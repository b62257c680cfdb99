//! The options of a command, and arguments that many commands have.

use std::{ops::Range, time::Duration};

use crate::{
    node::DEADLINE_MAX,
    resp::{
        fail::Fail,
        wire::{
            number,
            request::{Args, is},
        },
    },
};

/// An iterator over the words of a command from a position on.
pub(crate) struct Words<'a> {
    args: Args<'a>,
    at: usize,
}

impl<'a> Words<'a> {
    pub(crate) fn new(args: Args<'a>, at: usize) -> Words<'a> {
        Words { args, at }
    }

    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        let word = self.args.get(self.at)?;
        self.at += 1;
        Some(word)
    }

    /// The value that must follow an option.
    pub(crate) fn value(&mut self) -> Result<&'a [u8], Fail> {
        self.next().ok_or(Fail::SYNTAX)
    }
}

pub(crate) fn int(word: &[u8]) -> Result<i64, Fail> {
    number::integer(word).ok_or(Fail::NOT_AN_INTEGER)
}

/// An integer of at least `min`; anything else is the error `wrong`.
pub(crate) fn at_least(min: usize, word: &[u8], wrong: Fail) -> Result<usize, Fail> {
    number::integer(word)
        .and_then(|number| usize::try_from(number).ok())
        .filter(|number| *number >= min)
        .ok_or(wrong)
}

/// An integer that can be negated.
pub(crate) fn signed(word: &[u8]) -> Result<i64, Fail> {
    const WRONG: &str =
        "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
    Some(int(word)?).filter(|number| *number != i64::MIN).ok_or(Fail::text(WRONG))
}

/// The seconds that a command may block. 0 is `None`: without end.
pub(crate) fn timeout(word: &[u8]) -> Result<Option<Duration>, Fail> {
    let seconds = number::float(word).ok_or(Fail::text("ERR timeout is not a float or out of range"))?;
    match (seconds * 1000.0).ceil() {
        ..0.0 => Err(Fail::text("ERR timeout is negative")),
        0.0 => Ok(None),
        millis if millis >= (i64::MAX as u64 - DEADLINE_MAX) as f64 => {
            Err(Fail::text("ERR timeout is out of range"))
        }
        millis => Ok(Some(Duration::from_millis(millis as u64))),
    }
}

/// The milliseconds that a command may block. 0 is `None`: without end.
pub(crate) fn timeout_millis(word: &[u8]) -> Result<Option<Duration>, Fail> {
    match number::integer(word).ok_or(Fail::text("ERR timeout is not an integer or out of range"))? {
        ..0 => Err(Fail::text("ERR timeout is negative")),
        0 => Ok(None),
        millis if millis as u64 >= i64::MAX as u64 - DEADLINE_MAX => {
            Err(Fail::text("ERR timeout is out of range"))
        }
        millis => Ok(Some(Duration::from_millis(millis as u64))),
    }
}

/// The ranks from `start` to `stop`, both included, that exist among `len`. Negative ones count from the end.
pub(crate) fn ranks(len: usize, start: i64, stop: i64) -> Range<usize> {
    let from_start = |rank: i64| if rank < 0 { rank + len as i64 } else { rank };
    let (start, stop) = (from_start(start).max(0), from_start(stop).min(len as i64 - 1));
    if start <= stop { start as usize..stop as usize + 1 } else { 0..0 }
}

/// `numkeys key… end [COUNT count]` from the argument `at` on. Returns the arguments that are keys, whether the end is the second
/// of `ends`, and the count.
pub(crate) fn mpop(args: Args<'_>, at: usize, ends: [&str; 2]) -> Result<(Range<usize>, bool, usize), Fail> {
    let keys = at + 1
        ..(at + 1).saturating_add(at_least(
            1,
            &args[at],
            Fail::text("ERR numkeys should be greater than 0"),
        )?);
    let mut words = Words::new(args, keys.end);
    let end = words.value()?;
    let end = ends.iter().position(|name| is(end, name)).ok_or(Fail::SYNTAX)?;
    let mut count = None;
    while let Some(word) = words.next() {
        if !is(word, "COUNT") || count.is_some() {
            return Err(Fail::SYNTAX);
        }
        count = Some(at_least(1, words.value()?, Fail::text("ERR count should be greater than 0"))?);
    }
    Ok((keys, end == 1, count.unwrap_or(1)))
}
