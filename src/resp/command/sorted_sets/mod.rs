//! Commands on sorted sets.

pub(super) mod add;
mod combine;
mod interval;
mod members;
pub(super) mod output;
mod pop;
mod range;

use super::{
    key_spec::{KeySpec, ONE_KEY},
    row::{Command, Run, commands},
};

pub(super) const COMMANDS: &[Command] = commands! {
    "bzmpop" -5 KeySpec::Counted { at: 2, step: 1 } => Take, "sorted-set" "7.0.0" [Write Blocking Consumes] Run::Keys(pop::bzmpop), "Pops members from the first sorted set that has any, or waits for one.";
    "bzpopmax" -3 KeySpec::Range(1, -2, 1) => Take, "sorted-set" "5.0.0" [Write Blocking Fast Consumes] Run::Keys(pop::bzpopmax), "Pops the member with the highest score, or waits for one.";
    "bzpopmin" -3 KeySpec::Range(1, -2, 1) => Take, "sorted-set" "5.0.0" [Write Blocking Fast Consumes] Run::Keys(pop::bzpopmin), "Pops the member with the lowest score, or waits for one.";
    "zadd" -4 ONE_KEY => Update, "sorted-set" "1.2.0" [Write DenyOom Fast] Run::Keys(add::zadd), "Adds members to a sorted set, or changes their scores.";
    "zcard" 2 ONE_KEY => Inspect, "sorted-set" "1.2.0" [ReadOnly Fast] Run::Keys(members::zcard), "Counts the members of a sorted set.";
    "zcount" 4 ONE_KEY => Read, "sorted-set" "2.0.0" [ReadOnly Fast] Run::Keys(range::zcount), "Counts the members between two scores.";
    "zdiff" -3 KeySpec::Counted { at: 1, step: 1 } => Read, "sorted-set" "6.2.0" [ReadOnly] Run::Keys(combine::zdiff), "Returns the members of the first sorted set that no other has.";
    "zdiffstore" -4 KeySpec::DestinationAndCounted => Replace Read, "sorted-set" "6.2.0" [Write DenyOom] Run::Keys(combine::zdiffstore), "Stores the members of the first sorted set that no other has.";
    "zincrby" 4 ONE_KEY => Change, "sorted-set" "1.2.0" [Write DenyOom Fast] Run::Keys(add::zincrby), "Adds to the score of a member.";
    "zinter" -3 KeySpec::Counted { at: 1, step: 1 } => Read, "sorted-set" "6.2.0" [ReadOnly] Run::Keys(combine::zinter), "Returns the members that all sorted sets have.";
    "zintercard" -3 KeySpec::Counted { at: 1, step: 1 } => Read, "sorted-set" "7.0.0" [ReadOnly] Run::Keys(combine::zintercard), "Counts the members that all sorted sets have.";
    "zinterstore" -4 KeySpec::DestinationAndCounted => Replace Read, "sorted-set" "2.0.0" [Write DenyOom] Run::Keys(combine::zinterstore), "Stores the members that all sorted sets have.";
    "zlexcount" 4 ONE_KEY => Read, "sorted-set" "2.8.9" [ReadOnly Fast] Run::Keys(range::zlexcount), "Counts the members between two names.";
    "zmpop" -4 KeySpec::Counted { at: 1, step: 1 } => Take, "sorted-set" "7.0.0" [Write Consumes] Run::Keys(pop::zmpop), "Pops members from the first sorted set that has any.";
    "zmscore" -3 ONE_KEY => Read, "sorted-set" "6.2.0" [ReadOnly Fast] Run::Keys(members::zmscore), "Returns the scores of several members.";
    "zpopmax" -2 ONE_KEY => Take, "sorted-set" "5.0.0" [Write Fast Consumes] Run::Keys(pop::zpopmax), "Pops the members with the highest scores.";
    "zpopmin" -2 ONE_KEY => Take, "sorted-set" "5.0.0" [Write Fast Consumes] Run::Keys(pop::zpopmin), "Pops the members with the lowest scores.";
    "zrandmember" -2 ONE_KEY => Read, "sorted-set" "6.2.0" [ReadOnly] Run::Keys(members::zrandmember), "Picks members of a sorted set at random.";
    "zrange" -4 ONE_KEY => Read, "sorted-set" "1.2.0" [ReadOnly] Run::Keys(range::zrange), "Returns the members between two ranks, scores or names.";
    "zrangebylex" -4 ONE_KEY => Read, "sorted-set" "2.8.9" [ReadOnly] Run::Keys(range::zrangebylex), "Returns the members between two names.";
    "zrangebyscore" -4 ONE_KEY => Read, "sorted-set" "1.0.5" [ReadOnly] Run::Keys(range::zrangebyscore), "Returns the members between two scores.";
    "zrangestore" -5 KeySpec::Range(1, 2, 1) => Replace Read, "sorted-set" "6.2.0" [Write DenyOom] Run::Keys(range::zrangestore), "Stores the members between two ranks, scores or names.";
    "zrank" -3 ONE_KEY => Read, "sorted-set" "2.0.0" [ReadOnly Fast] Run::Keys(members::zrank), "Returns the rank of a member, from the lowest score.";
    "zrem" -3 ONE_KEY => Remove, "sorted-set" "1.2.0" [Write Fast Consumes] Run::Keys(members::zrem), "Removes members from a sorted set.";
    "zremrangebylex" 4 ONE_KEY => Remove, "sorted-set" "2.8.9" [Write] Run::Keys(range::zremrangebylex), "Removes the members between two names.";
    "zremrangebyrank" 4 ONE_KEY => Remove, "sorted-set" "2.0.0" [Write] Run::Keys(range::zremrangebyrank), "Removes the members between two ranks.";
    "zremrangebyscore" 4 ONE_KEY => Remove, "sorted-set" "1.2.0" [Write] Run::Keys(range::zremrangebyscore), "Removes the members between two scores.";
    "zrevrange" -4 ONE_KEY => Read, "sorted-set" "1.2.0" [ReadOnly] Run::Keys(range::zrevrange), "Returns the members between two ranks, from the highest score.";
    "zrevrangebylex" -4 ONE_KEY => Read, "sorted-set" "2.8.9" [ReadOnly] Run::Keys(range::zrevrangebylex), "Returns the members between two names, backwards.";
    "zrevrangebyscore" -4 ONE_KEY => Read, "sorted-set" "2.2.0" [ReadOnly] Run::Keys(range::zrevrangebyscore), "Returns the members between two scores, backwards.";
    "zrevrank" -3 ONE_KEY => Read, "sorted-set" "2.0.0" [ReadOnly Fast] Run::Keys(members::zrevrank), "Returns the rank of a member, from the highest score.";
    "zscan" -3 ONE_KEY => Read, "sorted-set" "2.8.0" [ReadOnly] Run::Keys(members::zscan), "Lists members and their scores, a page at a time.";
    "zscore" 3 ONE_KEY => Read, "sorted-set" "1.2.0" [ReadOnly Fast] Run::Keys(members::zscore), "Returns the score of a member.";
    "zunion" -3 KeySpec::Counted { at: 1, step: 1 } => Read, "sorted-set" "6.2.0" [ReadOnly] Run::Keys(combine::zunion), "Returns the members that any of the sorted sets has.";
    "zunionstore" -4 KeySpec::DestinationAndCounted => Replace Read, "sorted-set" "2.0.0" [Write DenyOom] Run::Keys(combine::zunionstore), "Stores the members that any of the sorted sets has.";
};
