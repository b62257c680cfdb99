//! Unions, intersections and differences. An input may also be a set, whose members have the score 1.

use std::cmp::Ordering;

use foldhash::{HashMap, HashMapExt};

use super::output::{self, Layout};
use crate::{
    node::{Collection, DataType, Element},
    resp::{
        command::{
            keys::{Found, Keys},
            options,
        },
        fail::{Done, Fail},
        wire::{
            number,
            reply::Reply,
            request::{Args, is},
        },
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// What becomes of the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Reply,
    Store,
    Count,
}

/// How the scores of a member in several inputs become one.
#[derive(Clone, Copy, Debug, Default)]
enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn parse(word: &[u8]) -> Result<Aggregate, Fail> {
        match word {
            _ if is(word, "sum") => Ok(Aggregate::Sum),
            _ if is(word, "min") => Ok(Aggregate::Min),
            _ if is(word, "max") => Ok(Aggregate::Max),
            _ => Err(Fail::SYNTAX),
        }
    }

    fn apply(self, so_far: f64, next: f64) -> f64 {
        match self {
            Aggregate::Sum => or_zero(so_far + next),
            Aggregate::Min if next < so_far => next,
            Aggregate::Max if next > so_far => next,
            Aggregate::Min | Aggregate::Max => so_far,
        }
    }
}

/// Infinity minus infinity, and infinity times zero, count as zero.
fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

#[derive(Debug, Default)]
struct Options {
    /// One weight for each input; empty without `WEIGHTS`.
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The count at which to stop; 0 for no limit.
    limit: usize,
}

impl Options {
    fn parse(words: Args<'_>, inputs: usize, operation: Operation, target: Target) -> Result<Options, Fail> {
        let merges_scores = operation != Operation::Difference && target != Target::Count;
        let (mut options, mut words) = (Options::default(), words.iter());
        while let Some(word) = words.next() {
            if merges_scores && is(word, "weights") && words.len() >= inputs {
                let weights: Option<_> = words.by_ref().take(inputs).map(number::double).collect();
                options.weights = weights.ok_or(Fail::text("ERR weight value is not a float"))?;
            } else if merges_scores && is(word, "aggregate") {
                options.aggregate = Aggregate::parse(words.next().ok_or(Fail::SYNTAX)?)?;
            } else if target == Target::Reply && is(word, "withscores") {
                options.with_scores = true;
            } else if target == Target::Count && is(word, "limit") {
                let limit = words.next().ok_or(Fail::SYNTAX)?;
                options.limit = options::at_least(0, limit, Fail::text("ERR LIMIT can't be negative"))?;
            } else {
                return Err(Fail::SYNTAX);
            }
        }
        Ok(options)
    }
}

/// A set or a sorted set, with its weight.
#[derive(Clone, Copy, Debug)]
struct Input<'a> {
    set: Collection<'a>,
    weight: f64,
}

impl<'a> Input<'a> {
    /// The weighted score of a member of this input. The result may be NaN.
    fn weigh(self, member: Element<'_>) -> f64 {
        if self.set.data_type() == DataType::Set { self.weight } else { self.weight * member.score }
    }

    fn members(self) -> impl Iterator<Item = Element<'a>> {
        self.set.iter().map(move |member| Element::scored(member.name, or_zero(self.weigh(member))))
    }
}

pub(super) fn zunion(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    combine(keys, args, reply, "zunion", Operation::Union, Target::Reply)
}

pub(super) fn zunionstore(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    combine(keys, args, reply, "zunionstore", Operation::Union, Target::Store)
}

pub(super) fn zinter(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    combine(keys, args, reply, "zinter", Operation::Intersection, Target::Reply)
}

pub(super) fn zinterstore(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    combine(keys, args, reply, "zinterstore", Operation::Intersection, Target::Store)
}

pub(super) fn zintercard(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    combine(keys, args, reply, "zintercard", Operation::Intersection, Target::Count)
}

pub(super) fn zdiff(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    combine(keys, args, reply, "zdiff", Operation::Difference, Target::Reply)
}

pub(super) fn zdiffstore(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    combine(keys, args, reply, "zdiffstore", Operation::Difference, Target::Store)
}

fn combine(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    command: &'static str,
    operation: Operation,
    target: Target,
) -> Done {
    let words = args.from(if target == Target::Store { 2 } else { 1 });
    let found = read_inputs(keys, words, command)?;
    let options = Options::parse(words.from(1 + found.len()), found.len(), operation, target)?;
    let weight = |at: usize| options.weights.get(at).copied().unwrap_or(1.0);
    let mut inputs: Vec<_> =
        found.iter().enumerate().map(|(at, found)| Input { set: found.view(), weight: weight(at) }).collect();
    if operation != Operation::Difference {
        // An intersection iterates over the smallest input. The order also affects rounding, so a union uses Redis's order too.
        inputs.sort_by_key(|input| input.set.len());
    }
    if target == Target::Count {
        let limit = if options.limit == 0 { usize::MAX } else { options.limit };
        reply.int(intersection(&inputs, options.aggregate).take(limit).count() as i64);
        return Ok(());
    }
    let mut members = match operation {
        Operation::Union => union(&inputs, options.aggregate),
        Operation::Intersection => intersection(&inputs, options.aggregate).collect(),
        Operation::Difference => difference(inputs[0], &inputs[1..]),
    };
    members.sort_unstable_by(|a, b| {
        (a.score, a.name).partial_cmp(&(b.score, b.name)).unwrap_or(Ordering::Equal)
    });
    if target == Target::Store {
        return output::store(keys, command, &args[1], members, reply);
    }
    let layout = Layout::of(options.with_scores, reply.proto());
    layout.begin(reply, members.len());
    layout.write(reply, members);
    Ok(())
}

/// Reads the keys that follow their number, of which there is at least one.
fn read_inputs(keys: &mut Keys<'_, '_>, words: Args<'_>, command: &str) -> Result<Vec<Found>, Fail> {
    let count = options::int(&words[0])?;
    if count < 1 {
        return Err(Fail::Text(format!("ERR at least 1 input key is needed for '{command}' command").into()));
    }
    let count = usize::try_from(count).ok().filter(|&count| count < words.len()).ok_or(Fail::SYNTAX)?;
    let read = |key| {
        let is_set = keys.peek(key).is_some_and(|entry| entry.data_type() == Some(DataType::Set));
        keys.read(key, if is_set { DataType::Set } else { DataType::SortedSet })
    };
    words.range(1, 1 + count).iter().map(read).collect()
}

fn union<'a>(inputs: &[Input<'a>], aggregate: Aggregate) -> Vec<Element<'a>> {
    let mut scores = HashMap::with_capacity(inputs.last().map_or(0, |largest| largest.set.len()));
    for Element { name, score, .. } in inputs.iter().flat_map(|input| input.members()) {
        scores.entry(name).and_modify(|so_far| *so_far = aggregate.apply(*so_far, score)).or_insert(score);
    }
    scores.into_iter().map(|(name, score)| Element::scored(name, score)).collect()
}

fn intersection<'a>(inputs: &[Input<'a>], aggregate: Aggregate) -> impl Iterator<Item = Element<'a>> {
    inputs[0].members().filter_map(move |Element { name, score, .. }| {
        let merge =
            |so_far, other: &Input<'_>| Some(aggregate.apply(so_far, other.weigh(other.set.get(name)?)));
        Some(Element::scored(name, inputs[1..].iter().try_fold(score, merge)?))
    })
}

fn difference<'a>(first: Input<'a>, others: &[Input<'a>]) -> Vec<Element<'a>> {
    // Each other set costs at most its own size or that of `rest`, whichever is smaller, so many small sets stay cheap.
    let mut rest: HashMap<_, _> = first.members().map(|member| (member.name, member.score)).collect();
    for Input { set, .. } in others {
        if set.len() < rest.len() {
            for member in set.iter() {
                rest.remove(member.name);
            }
        } else if !rest.is_empty() {
            rest.retain(|name, _| set.get(name).is_none());
        }
    }
    rest.into_iter().map(|(name, score)| Element::scored(name, score)).collect()
}
