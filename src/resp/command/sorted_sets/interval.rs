//! The part of a sorted set between two ranks, scores or names.

use std::ops::Range;

use crate::{
    node::Collection,
    resp::{command::options, fail::Fail},
};

/// The kind of an interval's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Name,
}

/// The members between two bounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Interval<'a> {
    /// Two inclusive ranks. Negative ones count from the end.
    Ranks(i64, i64),
    Between(Cut<'a>, Cut<'a>),
}

/// A position between two members.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Cut<'a> {
    Start,
    Score { score: f64, is_after: bool },
    Name { name: &'a [u8], is_after: bool },
    End,
}

impl<'a> Interval<'a> {
    pub(super) fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Interval<'a>, Fail> {
        let (cuts, error) = match by {
            By::Rank => return Ok(Interval::Ranks(options::int(min)?, options::int(max)?)),
            By::Score => (Cut::score(min, false).zip(Cut::score(max, true)), "ERR min or max is not a float"),
            By::Name => (
                Cut::name(min, false).zip(Cut::name(max, true)),
                "ERR min or max not valid string range item",
            ),
        };
        cuts.map(|(from, to)| Interval::Between(from, to)).ok_or(Fail::text(error))
    }

    /// The ranks of the members in the interval. With `is_reversed`, bounds that are ranks count from the highest score.
    pub(super) fn ranks(self, set: Collection<'_>, is_reversed: bool) -> Range<usize> {
        match self {
            Interval::Ranks(start, stop) => {
                let (len, ranks) = (set.len(), options::ranks(set.len(), start, stop));
                if is_reversed { len - ranks.end..len - ranks.start } else { ranks }
            }
            Interval::Between(from, to) => {
                let start = from.rank(set);
                start..to.rank(set).max(start)
            }
        }
    }
}

impl<'a> Cut<'a> {
    fn score(word: &[u8], is_max: bool) -> Option<Cut<'a>> {
        let excluded = word.strip_prefix(b"(");
        // Unlike a score, a bound may be empty, or too large or too small for a double.
        let score = match excluded.unwrap_or(word) {
            [] => 0.0,
            text => str::from_utf8(text).ok()?.parse().ok().filter(|score: &f64| !score.is_nan())?,
        };
        Some(Cut::Score { score, is_after: is_max != excluded.is_some() })
    }

    fn name(word: &'a [u8], is_max: bool) -> Option<Cut<'a>> {
        match word {
            b"-" => Some(Cut::Start),
            b"+" => Some(Cut::End),
            [b'[', name @ ..] => Some(Cut::Name { name, is_after: is_max }),
            [b'(', name @ ..] => Some(Cut::Name { name, is_after: !is_max }),
            _ => None,
        }
    }

    /// The number of members before the cut.
    fn rank(self, set: Collection<'_>) -> usize {
        match self {
            Cut::Start => 0,
            Cut::Score { score, is_after } => set.count_below_score(score, is_after),
            Cut::Name { name, is_after } => count_below_name(set, name, is_after),
            Cut::End => set.len(),
        }
    }
}

/// Counts the members below a name. Lexical ranges are meant for sets with a single score, but clients also rely on them
/// when the names ascend with the scores.
fn count_below_name(set: Collection<'_>, name: &[u8], or_equal: bool) -> usize {
    let score_at = |rank| set.at(rank).map(|member| member.score);
    if score_at(0) == score_at(set.len().saturating_sub(1)) {
        return set.count_below_name(name, or_equal);
    }
    let (mut low, mut high) = (0, set.len());
    while low < high {
        let middle = low.midpoint(high);
        if set.at(middle).is_some_and(|member| member.name < name || (or_equal && member.name == name)) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

/// The option `LIMIT`. A negative offset selects nothing, a negative count all the rest.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    pub offset: i64,
    pub count: i64,
}

impl Limit {
    pub(super) const NONE: Limit = Limit { offset: 0, count: -1 };

    /// The ranks that the limit selects. With `is_reversed` it counts from their end.
    pub(super) fn apply(self, ranks: Range<usize>, is_reversed: bool) -> Range<usize> {
        let at_most = |number: i64, max: usize| usize::try_from(number).map_or(max, |number| number.min(max));
        let skipped = at_most(self.offset, ranks.len());
        let count = at_most(self.count, ranks.len() - skipped);
        let start = if is_reversed { ranks.end - skipped - count } else { ranks.start + skipped };
        start..start + count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parenthesis_makes_a_bound_exclusive() {
        let cuts = |by, min: &'static str, max: &'static str| match Interval::parse(
            by,
            min.as_bytes(),
            max.as_bytes(),
        ) {
            Ok(Interval::Between(from, to)) => [from, to],
            other => panic!("{other:?}"),
        };
        let score = |score, is_after| Cut::Score { score, is_after };
        assert_eq!(cuts(By::Score, "1", "2.5"), [score(1.0, false), score(2.5, true)]);
        assert_eq!(cuts(By::Score, "(", "(1e999"), [score(0.0, true), score(f64::INFINITY, false)]);
        let name = |name, is_after| Cut::Name { name, is_after };
        assert_eq!(cuts(By::Name, "[a", "[b"), [name(b"a", false), name(b"b", true)]);
        assert_eq!(cuts(By::Name, "(", "(b"), [name(b"", true), name(b"b", false)]);
        assert_eq!(cuts(By::Name, "+", "-"), [Cut::End, Cut::Start]);
    }

    #[test]
    fn malformed_bounds_are_refused() {
        for word in ["nan", "(nan", "((1", "[1", " 1", "1 ", "x"] {
            assert!(Interval::parse(By::Score, b"0", word.as_bytes()).is_err(), "{word:?}");
        }
        for word in ["", "a", "+a", "-inf"] {
            assert!(Interval::parse(By::Name, word.as_bytes(), b"+").is_err(), "{word:?}");
        }
    }

    #[test]
    fn a_limit_stays_within_the_ranks() {
        let both = |offset, count| {
            [false, true].map(|is_reversed| Limit { offset, count }.apply(10..20, is_reversed))
        };
        assert_eq!(both(2, 3), [12..15, 15..18]);
        assert_eq!(both(2, -7), [12..20, 10..18]);
        assert_eq!(both(8, i64::MAX), [18..20, 10..12]);
        for (offset, count) in [(-1, 5), (i64::MIN, -1), (10, 1), (i64::MAX, i64::MAX), (0, 0)] {
            assert!(both(offset, count).iter().all(Range::is_empty), "{offset} {count}");
        }
    }
}
