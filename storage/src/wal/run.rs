//! Runs: which LSNs a primary may assign to its frames.
//!
//! A *run* is what one primary writes between its start and its end. Its first frame is synced alone and
//! carries a random id. Only that frame may leave a gap in the LSNs, or raise their term.
//!
//! An LSN never names two contents, because of two rules:
//!
//! * The same node starts again: it continues its term, and skips more LSNs than a crash can have lost.
//! * An operator makes a copy writable (a promotion, a restored backup): that begins a term. The other copy may
//!   still be writing in the old one. An operator may do this to several copies of the same data, so the term is at
//!   least the hours since 2026: two promotions an hour apart get different terms. Closer ones are distinguished by
//!   their run ids, and neither node follows the other.
//!
//! A data set without a disk forgets which LSNs it has used, but its clients do not. So its runs begin at a random number.
//!
//! Not here: elections. There the term comes from the vote.

use crate::{
    clock::UnixMillis,
    error::{Error, ErrorKind, Result},
    format::{manifest::Run, payload::RunStart},
    lsn::Lsn,
    random::Random,
};

/// Runs that a snapshot lists: some 32 KiB of the MANIFEST.
pub(super) const RUNS_MAX: usize = 1000;
/// A start behind this number within its term begins a new one, so that no run comes to the end of a term.
const WITHIN_TERM_MAX: u64 = 1 << 43;
/// LSNs stay below this: half a million terms.
const LSN_MAX: u64 = 1 << 63;
/// 2026-01-01, since when the hours are counted.
const HOURS_SINCE: UnixMillis = UnixMillis(1_767_225_600_000);

/// The first LSN after a restart of the same node, whose log ends at `last`. Skips `lost_max` LSNs that
/// may have been assigned and lost; 0 after a clean stop.
///
/// # Errors
/// `Unsupported` if all LSNs are used up.
pub(crate) fn first_after_restart(last: Lsn, lost_max: u64, now: UnixMillis) -> Result<Lsn> {
    let next = Lsn(last.0.saturating_add(lost_max).saturating_add(1));
    if next.term() == last.term() && next.within_term() <= WITHIN_TERM_MAX {
        return Ok(next);
    }
    first_of_new_term(last, now)
}

/// The first LSN after an operator has made a copy writable that ends at `last`.
///
/// # Errors
/// `Unsupported` if all terms are used up.
pub(crate) fn first_of_new_term(last: Lsn, now: UnixMillis) -> Result<Lsn> {
    let hours = now.since(HOURS_SINCE).as_secs() / 3600;
    let term = (last.term() + 1).max(hours);
    if term > Lsn(LSN_MAX - 1).term() {
        return Err(Error::new(ErrorKind::Unsupported, format!("the log has used up its LSNs, last={last}")));
    }
    Ok(Lsn::first_of(term))
}

/// The first LSN of a term in a data set without a disk. A version from before a restart matches with a chance of 2^-42.
pub(crate) fn first_without_disk(term: u64, random: &mut Random) -> Lsn {
    Lsn(Lsn::first_of(term).0 + random.below(WITHIN_TERM_MAX / 2))
}

/// Notes in `runs` that a run has begun with the frame `first`.
pub(crate) fn begin(runs: &mut Vec<Run>, start: &RunStart, first: u64) {
    if let Some(before) = runs.last_mut() {
        before.last = start.prev_lsn;
    }
    if runs.len() == RUNS_MAX {
        runs.remove(0);
    }
    runs.push(Run { id: start.run_id, first, last: first });
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::random::Random;

    const HOUR: u64 = 3_600_000;
    /// Frames that a crash may lose. The rule is the same for any number.
    const LOST_MAX: u64 = 20;

    /// Returns the LSN of a run's first frame.
    type Rule = fn(last: Lsn, begins: Begins, now: UnixMillis) -> Lsn;

    #[derive(Clone, Copy)]
    enum Begins {
        Restart,
        /// An operator makes a copy writable.
        Promotion,
        /// By an election in this term, which is higher than that of any earlier one.
        Election(u64),
    }

    fn rule(last: Lsn, begins: Begins, now: UnixMillis) -> Lsn {
        match begins {
            Begins::Restart => first_after_restart(last, LOST_MAX, now).unwrap(),
            Begins::Promotion => first_of_new_term(last, now).unwrap(),
            Begins::Election(term) => Lsn::first_of(term),
        }
    }

    /// The rule before LSNs had a term: every run began behind the frames that can have been lost.
    fn rule_without_terms(last: Lsn, _: Begins, _: UnixMillis) -> Lsn {
        Lsn(last.0 + LOST_MAX + 1)
    }

    /// A copy of the data set: its frames (LSN, content), and how many of them are durable.
    #[derive(Clone, Default)]
    struct Node {
        log: Vec<(Lsn, u64)>,
        durable: usize,
        writes: bool,
    }

    impl Node {
        fn last(&self) -> Lsn {
            self.log.last().map_or(Lsn::ZERO, |frame| frame.0)
        }
    }

    /// Four copies write, crash, follow each other, and are made primaries, by elections and by an operator,
    /// while others still write. Returns an LSN that has named two contents.
    fn number_used_twice(rule: Rule, seed: u64) -> Option<Lsn> {
        let mut random = Random::from_seed(std::array::from_fn(|at| (seed >> (at % 8 * 8)) as u8));
        let mut below = |n: usize| (random.next_u64() % n as u64) as usize;
        let mut now = UnixMillis(HOURS_SINCE.0 + 5000 * HOUR);
        let mut nodes = vec![Node::default(); 4];
        let mut contents = HashMap::new();
        let (mut content, mut term) = (0, 0);
        for _ in 0..200 {
            now.0 += HOUR;
            let (at, other) = (below(4), below(4));
            let begins = match below(10) {
                // Another copy follows this one: it copies some of the durable frames.
                0..4 if !nodes[other].writes && is_beginning(&nodes[other], &nodes[at]) => {
                    let len = nodes[other].log.len() + below(1 + nodes[at].durable - nodes[other].log.len());
                    nodes[other].log = nodes[at].log[..len].to_vec();
                    nodes[other].durable = len;
                    continue;
                }
                4 => Begins::Restart,
                5 => Begins::Promotion,
                6 => {
                    term = nodes.iter().map(|node| node.last().term()).max().unwrap().max(term) + 1;
                    Begins::Election(term)
                }
                _ if nodes[at].writes => {
                    let count = below(LOST_MAX as usize / 2);
                    for _ in 0..count {
                        let next = nodes[at].last().next();
                        content += 1;
                        if contents.insert(next, content).is_some() {
                            return Some(next);
                        }
                        nodes[at].log.push((next, content));
                    }
                    // At most LOST_MAX frames are not durable at any time.
                    nodes[at].durable = nodes[at].log.len() - below(count + 1);
                    continue;
                }
                _ => continue,
            };
            let node = &mut nodes[at];
            let is_first = node.log.is_empty();
            if matches!(begins, Begins::Restart) && !node.writes && !is_first {
                // A replica remains a replica.
                continue;
            }
            node.log.truncate(node.durable);
            // Only one node begins the data set; the others are copies of it.
            if is_first && content > 0 {
                continue;
            }
            let first = rule(node.last(), begins, now);
            content += 1;
            if contents.insert(first, content).is_some() {
                return Some(first);
            }
            node.log.push((first, content));
            node.durable = node.log.len();
            node.writes = true;
        }
        None
    }

    /// Whether the log of `copy` is a prefix of the durable log of `source`.
    fn is_beginning(copy: &Node, source: &Node) -> bool {
        source.log[..source.durable].starts_with(&copy.log)
    }

    #[test]
    fn a_number_never_names_two_contents_whoever_becomes_primary() {
        for seed in 0..3000 {
            assert_eq!(number_used_twice(rule, seed), None, "seed={seed}");
        }
    }

    #[test]
    fn without_terms_two_primaries_give_one_number_two_contents() {
        let failed = (0..3000).filter(|seed| number_used_twice(rule_without_terms, *seed).is_some()).count();
        assert!(failed > 1000, "failed={failed}");
    }

    #[test]
    fn a_restart_stays_in_its_term_until_half_of_its_numbers_are_used() {
        let now = UnixMillis(HOURS_SINCE.0 + 10 * HOUR);
        let first = |last, lost| first_after_restart(Lsn(last), lost, now).unwrap();
        assert_eq!(first(0, 0), Lsn(1));
        assert_eq!(first(41, 0), Lsn(42));
        assert_eq!(first(41, 100), Lsn(142));
        assert_eq!(first(WITHIN_TERM_MAX, 100), Lsn::first_of(10));
        assert_eq!(first(Lsn::first_of(10).0 + WITHIN_TERM_MAX, 0), Lsn::first_of(11));
        assert!(first_of_new_term(Lsn(LSN_MAX - 1), now).is_err());
    }

    #[test]
    fn of_very_many_runs_the_last_ones_are_listed() {
        let mut runs = Vec::new();
        for number in 1..=1500 {
            let start =
                RunStart { run_id: [1; 16], node_id: [2; 16], prev_lsn: 10 * number - 5, prev_crc: 0 };
            begin(&mut runs, &start, 10 * number);
        }
        assert_eq!(runs.len(), RUNS_MAX);
        assert_eq!(runs[0], Run { id: [1; 16], first: 5010, last: 5015 });
        assert_eq!(runs[RUNS_MAX - 1].first, 15_000);
    }
}
