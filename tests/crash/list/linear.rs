//! Checks the history of one list for linearizability.
//!
//! The check goes through requests and replies in order of time, and keeps every possibility: what the list holds, and which of the
//! operations in flight have happened. An operation without a reply may happen at any later time, or never.

use std::collections::{HashSet, VecDeque};

/// Beyond this the check fails, instead of running for hours.
const POSSIBILITIES_MAX: usize = 200_000;

/// Elements are numbers, and no number is pushed twice.
pub type List = VecDeque<u64>;

/// An operation with its reply. A push or a pop whose outcome is unknown has `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// The element, and the length after it.
    Push(u64, Option<usize>),
    Pop(Option<Option<u64>>),
    Length(usize),
    Contents(List),
}

#[derive(Clone, Debug)]
pub struct Call {
    pub op: Op,
    pub asked: u64,
    pub answered: u64,
}

impl Op {
    pub fn is_unknown(&self) -> bool {
        matches!(self, Op::Push(_, None) | Op::Pop(None))
    }

    /// The element in the reply of a pop.
    pub fn popped(&self) -> Option<u64> {
        if let Op::Pop(reply) = self { reply.flatten() } else { None }
    }

    /// The list afterwards, if the reply is possible on this list.
    fn after(&self, list: &List) -> Option<List> {
        let mut list = list.clone();
        let fits = match self {
            Op::Push(element, len) => {
                list.push_back(*element);
                len.is_none_or(|len| len == list.len())
            }
            Op::Pop(reply) => {
                let popped = list.pop_front();
                reply.is_none_or(|reply| reply == popped)
            }
            Op::Length(len) => *len == list.len(),
            Op::Contents(contents) => *contents == list,
        };
        fits.then_some(list)
    }
}

/// A list, and the calls in flight that have happened, sorted.
type Possible = (List, Vec<usize>);

/// Fails with the index of the first call whose reply no order explains.
pub fn check(start: &List, calls: &[Call]) -> Result<(), usize> {
    let calls = &without_unseen_names(calls);
    let requests = calls.iter().enumerate().map(|(n, call)| (call.asked, false, n));
    let replies = calls.iter().enumerate().filter(|(_, call)| !call.op.is_unknown());
    let mut events: Vec<_> = requests.chain(replies.map(|(n, call)| (call.answered, true, n))).collect();
    events.sort_unstable();
    let popped = calls.iter().filter_map(|call| call.op.popped()).collect();
    let mut open = Vec::new();
    let mut possible = HashSet::from([(start.clone(), Vec::new())]);
    for (_, is_reply, call) in events {
        if !is_reply {
            open.push(call);
            continue;
        }
        possible = with_call(possible, call, &open, calls, &popped);
        if possible.is_empty() {
            return Err(call);
        }
        open.retain(|other| *other != call);
    }
    Ok(())
}

/// Gives one name to the elements that may have been pushed and that no client has seen, so that their order does not count.
fn without_unseen_names(calls: &[Call]) -> Vec<Call> {
    let mut seen: HashSet<u64> = HashSet::new();
    for call in calls {
        match &call.op {
            Op::Pop(Some(Some(element))) => seen.extend([*element]),
            Op::Contents(contents) => seen.extend(contents.iter().copied()),
            _ => {}
        }
    }
    let rename = |call: &Call| match call.op {
        Op::Push(element, None) if !seen.contains(&element) => Call { op: Op::Push(u64::MAX, None), ..*call },
        _ => call.clone(),
    };
    calls.iter().map(rename).collect()
}

/// All ways in which `call` has happened, after any of the others in flight.
fn with_call(
    mut seen: HashSet<Possible>,
    call: usize,
    open: &[usize],
    calls: &[Call],
    popped: &HashSet<u64>,
) -> HashSet<Possible> {
    let mut todo: Vec<Possible> = seen.iter().cloned().collect();
    let mut found = HashSet::new();
    while let Some((list, mut done)) = todo.pop() {
        if let Ok(place) = done.binary_search(&call) {
            done.remove(place);
            found.insert((list, done));
            continue;
        }
        assert!(seen.len() < POSSIBILITIES_MAX, "the history has too many possible orders to check");
        // Equal calls without a reply are interchangeable, so only the first of them is tried.
        let mut tried: Vec<&Op> = Vec::new();
        for next in open {
            let Err(place) = done.binary_search(next) else { continue };
            let op = &calls[*next].op;
            if op.is_unknown() && tried.contains(&op) {
                continue;
            }
            tried.push(op);
            // A pop without a reply has not taken what another pop returns, and on an empty list it may as well not happen.
            if *op == Op::Pop(None) && list.front().is_none_or(|first| popped.contains(first)) {
                continue;
            }
            let Some(list) = op.after(&list) else { continue };
            let mut done = done.clone();
            done.insert(place, *next);
            if seen.insert((list.clone(), done.clone())) {
                todo.push((list, done));
            }
        }
    }
    found
}

#[test]
fn only_replies_that_fit_one_order_pass() {
    use Op::*;
    let popped = |element| Pop(Some(Some(element)));
    let (empty_pop, unknown_pop) = (Pop(Some(None)), Pop(None));
    // The list begins as [1]. Each call has the instants of its request and its reply.
    let histories = [
        ("overlapping calls", vec![(0, 9, Push(2, Some(1))), (1, 2, popped(1)), (3, 4, Length(0))], Ok(())),
        (
            "a pop without a reply happens",
            vec![(0, 1, unknown_pop.clone()), (2, 3, empty_pop.clone())],
            Ok(()),
        ),
        ("or it does not", vec![(0, 1, unknown_pop.clone()), (2, 3, popped(1))], Ok(())),
        ("popped twice", vec![(0, 2, popped(1)), (1, 3, popped(1))], Err(1)),
        ("lost", vec![(0, 1, Push(2, Some(2))), (2, 3, popped(1)), (4, 5, empty_pop.clone())], Err(2)),
        ("out of order", vec![(0, 1, Push(2, Some(2))), (2, 3, popped(2))], Err(1)),
        ("a stale length", vec![(0, 1, popped(1)), (2, 3, Length(1))], Err(1)),
        ("a failover takes a pop back", vec![(0, 1, popped(1)), (2, 3, Contents([1].into()))], Err(1)),
        (
            "an empty pop saw a pop that a failover takes back",
            vec![(0, 1, unknown_pop), (2, 3, empty_pop), (4, 5, popped(1))],
            Err(1),
        ),
        (
            "a length saw a push that a failover takes back",
            vec![(0, 1, Push(2, None)), (2, 3, Length(2)), (4, 5, Contents([1].into()))],
            Err(2),
        ),
    ];
    for (what, history, verdict) in histories {
        let calls: Vec<Call> =
            history.into_iter().map(|(asked, answered, op)| Call { op, asked, answered }).collect();
        assert_eq!(check(&[1].into(), &calls), verdict, "{what}");
    }
}

/// Each failover leaves such calls, and a push and a pop together change no length.
#[test]
fn calls_without_a_reply_do_not_multiply_the_orders() {
    let unknown = (100..112).flat_map(|element| [Op::Push(element, None), Op::Pop(None)]);
    let pushes = (1..=20).map(|len| Op::Push(len as u64, Some(len)));
    let pops = (1..=20).map(|element| Op::Pop(Some(Some(element))));
    let ops = unknown.chain(pushes).chain(pops).zip(0..);
    let calls: Vec<Call> = ops.map(|(op, at)| Call { op, asked: at, answered: at }).collect();
    assert_eq!(check(&List::new(), &calls), Ok(()));
}
