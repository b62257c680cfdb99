//! Lua's patterns. Lua's own matcher recurses without a limit, and no time limit can interrupt it.

use std::ops::Range;

use mlua::Result;

use super::wrong;
use crate::resp::lua::guard::Guard;

const CAPTURES_MAX: usize = 32;
/// The recursion limit. Each repetition and each capture in a pattern takes one level.
const DEPTH_MAX: usize = 200;

#[derive(Clone, Debug)]
pub(super) enum Capture {
    /// A capture that begins at this offset, and is not closed yet.
    Open(usize),
    Text(Range<usize>),
    /// A position capture, `()`.
    Position(usize),
}

pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    guard: &'a Guard,

    /// The captures of the last match.
    pub captures: Vec<Capture>,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(text: &'a [u8], pattern: &'a [u8], guard: &'a Guard) -> Matcher<'a> {
        Matcher { text, pattern, guard, captures: Vec::new() }
    }

    /// The end of a match that begins at `at`.
    pub(super) fn match_at(&mut self, at: usize) -> Result<Option<usize>> {
        self.captures.clear();
        self.rest(at, self.pattern, 0)
    }

    fn rest(&mut self, mut at: usize, mut pattern: &'a [u8], depth: usize) -> Result<Option<usize>> {
        if depth > DEPTH_MAX {
            return wrong("pattern too complex");
        }
        loop {
            self.guard.check()?;
            let step = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest, depth),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => {
                    self.balanced(at, *open, *close)?.map(|end| (end, rest))
                }
                [b'%', b'b', ..] => return wrong("unbalanced pattern"),
                [b'%', b'f', rest @ ..] if rest.starts_with(b"[") => {
                    let (set, rest) = split_item(self.guard, rest)?;
                    self.guard.check()?;
                    let has = |at: Option<usize>| {
                        matches(set, at.and_then(|at| self.text.get(at)).map_or(0, |byte| *byte))
                    };
                    (!has(at.checked_sub(1)) && has(Some(at))).then_some((at, rest))
                }
                [b'%', b'f', ..] => return wrong("missing '[' after '%f' in pattern"),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => self.repeated(at, *digit)?.map(|end| (end, rest)),
                _ => match split_item(self.guard, pattern)? {
                    (item, [b'*', rest @ ..]) => return self.longest(at, item, 0..usize::MAX, rest, depth),
                    (item, [b'+', rest @ ..]) => return self.longest(at, item, 1..usize::MAX, rest, depth),
                    (item, [b'?', rest @ ..]) => return self.longest(at, item, 0..2, rest, depth),
                    (item, [b'-', rest @ ..]) => return self.shortest(at, item, rest, depth),
                    (item, rest) => self.has(at, item)?.then_some((at + 1, rest)),
                },
            };
            let Some(next) = step else { return Ok(None) };
            (at, pattern) = next;
        }
    }

    fn has(&mut self, at: usize, item: &[u8]) -> Result<bool> {
        self.guard.check()?;
        Ok(self.text.get(at).is_some_and(|byte| matches(item, *byte)))
    }

    fn longest(
        &mut self,
        at: usize,
        item: &[u8],
        counts: Range<usize>,
        rest: &'a [u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        let mut most = 0;
        while most + 1 < counts.end && self.has(at + most, item)? {
            most += 1;
        }
        for count in (counts.start..=most).rev() {
            if let Some(end) = self.rest(at + count, rest, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(
        &mut self,
        mut at: usize,
        item: &[u8],
        rest: &'a [u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        loop {
            let end = self.rest(at, rest, depth + 1)?;
            if end.is_some() || !self.has(at, item)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &'a [u8], depth: usize) -> Result<Option<usize>> {
        if self.captures.len() == CAPTURES_MAX {
            return wrong("too many captures");
        }
        self.captures.push(capture);
        let end = self.rest(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &'a [u8], depth: usize) -> Result<Option<usize>> {
        let open = |(number, capture): (usize, &Capture)| {
            if let Capture::Open(start) = capture { Some((number, *start)) } else { None }
        };
        let Some((number, start)) = self.captures.iter().enumerate().rev().find_map(open) else {
            return wrong("invalid pattern capture");
        };
        self.captures[number] = Capture::Text(start..at);
        let end = self.rest(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures[number] = Capture::Open(start);
        }
        Ok(end)
    }

    /// Matches a balanced pair, `%b`.
    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut level = 1;
        for end in at + 1..self.text.len() {
            self.guard.check()?;
            match self.text[end] {
                byte if byte == close && level == 1 => return Ok(Some(end + 1)),
                byte if byte == close => level -= 1,
                byte => level += usize::from(byte == open),
            }
        }
        Ok(None)
    }

    /// Matches a back-reference, `%1` to `%9`.
    fn repeated(&mut self, at: usize, digit: u8) -> Result<Option<usize>> {
        match digit.checked_sub(b'1').and_then(|number| self.captures.get(usize::from(number))).cloned() {
            Some(Capture::Text(range)) => {
                self.guard.check()?;
                Ok(self.text[at..].starts_with(&self.text[range.clone()]).then_some(at + range.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => wrong("invalid capture index"),
        }
    }
}

/// Splits off the item that matches one byte: a literal, `.`, a class or a set.
fn split_item<'a>(guard: &Guard, pattern: &'a [u8]) -> Result<(&'a [u8], &'a [u8])> {
    let len = match pattern {
        [b'%'] => return wrong("malformed pattern (ends with '%')"),
        [b'%', ..] => 2,
        [b'[', ..] => {
            // The first member may be `]`.
            let mut at = 1 + usize::from(pattern.get(1) == Some(&b'^'));
            loop {
                guard.check()?;
                let Some(byte) = pattern.get(at) else { return wrong("malformed pattern (missing ']')") };
                at += 1 + usize::from(*byte == b'%');
                if pattern.get(at) == Some(&b']') {
                    break at + 1;
                }
            }
        }
        _ => 1,
    };
    Ok(pattern.split_at(len))
}

fn matches(item: &[u8], byte: u8) -> bool {
    match item {
        [b'.'] => true,
        [b'%', class] => is_in_class(*class, byte),
        [b'[', b'^', members @ .., b']'] => !is_in_set(members, byte),
        [b'[', members @ .., b']'] => is_in_set(members, byte),
        literal => literal == [byte],
    }
}

fn is_in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let is_member;
        (is_member, members) = match members {
            [] => return false,
            [b'%', class, rest @ ..] => (is_in_class(*class, byte), rest),
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if is_member {
            return true;
        }
    }
}

fn is_in_class(class: u8, byte: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, 9..=13 | b' '),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_member == class.is_ascii_lowercase()
}
