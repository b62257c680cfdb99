//! Commands on sorted sets.

pub(super) mod add;
mod combine;
mod interval;
mod members;
pub(super) mod output;
mod pop;
mod range;

use super::row::{Command, NO_KEYS, ONE_KEY, Run, commands};

pub const COMMANDS: &[Command] = commands! {
    "bzmpop" -5 NO_KEYS, "sorted-set" "7.0.0" ["write" "blocking" "movablekeys"] Run::Keys(pop::bzmpop), "Pops members from the first sorted set that has any, or waits for one.";
    "bzpopmax" -3 (1, -2, 1), "sorted-set" "5.0.0" ["write" "blocking" "fast"] Run::Keys(pop::bzpopmax), "Pops the member with the highest score, or waits for one.";
    "bzpopmin" -3 (1, -2, 1), "sorted-set" "5.0.0" ["write" "blocking" "fast"] Run::Keys(pop::bzpopmin), "Pops the member with the lowest score, or waits for one.";
    "zadd" -4 ONE_KEY, "sorted-set" "1.2.0" ["write" "denyoom" "fast"] Run::Keys(add::zadd), "Adds members to a sorted set, or changes their scores.";
    "zcard" 2 ONE_KEY, "sorted-set" "1.2.0" ["readonly" "fast"] Run::Keys(members::zcard), "Counts the members of a sorted set.";
    "zcount" 4 ONE_KEY, "sorted-set" "2.0.0" ["readonly" "fast"] Run::Keys(range::zcount), "Counts the members between two scores.";
    "zdiff" -3 NO_KEYS, "sorted-set" "6.2.0" ["readonly" "movablekeys"] Run::Keys(combine::zdiff), "Returns the members of the first sorted set that no other has.";
    "zdiffstore" -4 ONE_KEY, "sorted-set" "6.2.0" ["write" "denyoom" "movablekeys"] Run::Keys(combine::zdiffstore), "Stores the members of the first sorted set that no other has.";
    "zincrby" 4 ONE_KEY, "sorted-set" "1.2.0" ["write" "denyoom" "fast"] Run::Keys(add::zincrby), "Adds to the score of a member.";
    "zinter" -3 NO_KEYS, "sorted-set" "6.2.0" ["readonly" "movablekeys"] Run::Keys(combine::zinter), "Returns the members that all sorted sets have.";
    "zintercard" -3 NO_KEYS, "sorted-set" "7.0.0" ["readonly" "movablekeys"] Run::Keys(combine::zintercard), "Counts the members that all sorted sets have.";
    "zinterstore" -4 ONE_KEY, "sorted-set" "2.0.0" ["write" "denyoom" "movablekeys"] Run::Keys(combine::zinterstore), "Stores the members that all sorted sets have.";
    "zlexcount" 4 ONE_KEY, "sorted-set" "2.8.9" ["readonly" "fast"] Run::Keys(range::zlexcount), "Counts the members between two names.";
    "zmpop" -4 NO_KEYS, "sorted-set" "7.0.0" ["write" "movablekeys"] Run::Keys(pop::zmpop), "Pops members from the first sorted set that has any.";
    "zmscore" -3 ONE_KEY, "sorted-set" "6.2.0" ["readonly" "fast"] Run::Keys(members::zmscore), "Returns the scores of several members.";
    "zpopmax" -2 ONE_KEY, "sorted-set" "5.0.0" ["write" "fast"] Run::Keys(pop::zpopmax), "Pops the members with the highest scores.";
    "zpopmin" -2 ONE_KEY, "sorted-set" "5.0.0" ["write" "fast"] Run::Keys(pop::zpopmin), "Pops the members with the lowest scores.";
    "zrandmember" -2 ONE_KEY, "sorted-set" "6.2.0" ["readonly"] Run::Keys(members::zrandmember), "Picks members of a sorted set at random.";
    "zrange" -4 ONE_KEY, "sorted-set" "1.2.0" ["readonly"] Run::Keys(range::zrange), "Returns the members between two ranks, scores or names.";
    "zrangebylex" -4 ONE_KEY, "sorted-set" "2.8.9" ["readonly"] Run::Keys(range::zrangebylex), "Returns the members between two names.";
    "zrangebyscore" -4 ONE_KEY, "sorted-set" "1.0.5" ["readonly"] Run::Keys(range::zrangebyscore), "Returns the members between two scores.";
    "zrangestore" -5 (1, 2, 1), "sorted-set" "6.2.0" ["write" "denyoom"] Run::Keys(range::zrangestore), "Stores the members between two ranks, scores or names.";
    "zrank" -3 ONE_KEY, "sorted-set" "2.0.0" ["readonly" "fast"] Run::Keys(members::zrank), "Returns the rank of a member, from the lowest score.";
    "zrem" -3 ONE_KEY, "sorted-set" "1.2.0" ["write" "fast"] Run::Keys(members::zrem), "Removes members from a sorted set.";
    "zremrangebylex" 4 ONE_KEY, "sorted-set" "2.8.9" ["write"] Run::Keys(range::zremrangebylex), "Removes the members between two names.";
    "zremrangebyrank" 4 ONE_KEY, "sorted-set" "2.0.0" ["write"] Run::Keys(range::zremrangebyrank), "Removes the members between two ranks.";
    "zremrangebyscore" 4 ONE_KEY, "sorted-set" "1.2.0" ["write"] Run::Keys(range::zremrangebyscore), "Removes the members between two scores.";
    "zrevrange" -4 ONE_KEY, "sorted-set" "1.2.0" ["readonly"] Run::Keys(range::zrevrange), "Returns the members between two ranks, from the highest score.";
    "zrevrangebylex" -4 ONE_KEY, "sorted-set" "2.8.9" ["readonly"] Run::Keys(range::zrevrangebylex), "Returns the members between two names, backwards.";
    "zrevrangebyscore" -4 ONE_KEY, "sorted-set" "2.2.0" ["readonly"] Run::Keys(range::zrevrangebyscore), "Returns the members between two scores, backwards.";
    "zrevrank" -3 ONE_KEY, "sorted-set" "2.0.0" ["readonly" "fast"] Run::Keys(members::zrevrank), "Returns the rank of a member, from the highest score.";
    "zscan" -3 ONE_KEY, "sorted-set" "2.8.0" ["readonly"] Run::Keys(members::zscan), "Lists members and their scores, a page at a time.";
    "zscore" 3 ONE_KEY, "sorted-set" "1.2.0" ["readonly" "fast"] Run::Keys(members::zscore), "Returns the score of a member.";
    "zunion" -3 NO_KEYS, "sorted-set" "6.2.0" ["readonly" "movablekeys"] Run::Keys(combine::zunion), "Returns the members that any of the sorted sets has.";
    "zunionstore" -4 ONE_KEY, "sorted-set" "2.0.0" ["write" "denyoom" "movablekeys"] Run::Keys(combine::zunionstore), "Stores the members that any of the sorted sets has.";
};
