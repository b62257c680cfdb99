//! Commands on streams. Every change to a consumer group is logged, just like a change to the entries.
//!
//! | file | holds |
//! |---|---|
//! | `id` | ids in arguments and replies |
//! | `entries` | adding and trimming |
//! | `deleting` | deleting, with regard to groups |
//! | `read` | ranges, and `XREAD` with and without a group |
//! | `room` | how many entries fit into a reply |
//! | `groups` | `XGROUP`, and the position of a group |
//! | `pending` | acknowledging, listing and claiming |
//! | `info` | `XINFO` |

mod deleting;
mod entries;
mod groups;
mod id;
mod info;
mod pending;
mod read;
mod room;

use super::{
    key_spec::{KeySpec, ONE_KEY},
    row::{Command, Run, commands},
    subcommand::other_subcommand,
};
use crate::resp::{
    fail::Done,
    wire::{
        reply::{Proto, Reply},
        request::Args,
    },
};

pub(crate) const COMMANDS: &[Command] = commands! {
    "xack" -4 ONE_KEY => Update, "stream" "5.0.0" [Write Fast Consumes] Run::Keys(pending::xack), "Acknowledges entries that a group has delivered.";
    "xackdel" -6 ONE_KEY => Remove, "stream" "8.2.0" [Write Fast Consumes] Run::Keys(|k, a, r| deleting::xdelex(k, a, r, true)), "Acknowledges entries, and deletes them.";
    "xadd" -5 ONE_KEY => Update, "stream" "5.0.0" [Write DenyOom Fast] Run::Keys(entries::xadd), "Appends an entry, and may trim the stream.";
    "xautoclaim" -6 ONE_KEY => Remove, "stream" "6.2.0" [Write Fast Consumes] Run::Keys(pending::xautoclaim), "Gives the entries that have been pending for long to a consumer.";
    "xclaim" -6 ONE_KEY => Update, "stream" "5.0.0" [Write Fast Consumes] Run::Keys(pending::xclaim), "Gives pending entries to a consumer.";
    "xdel" -3 ONE_KEY => Remove, "stream" "5.0.0" [Write Fast] Run::Keys(deleting::xdel), "Deletes entries.";
    "xdelex" -5 ONE_KEY => Remove, "stream" "8.2.0" [Write Fast] Run::Keys(|k, a, r| deleting::xdelex(k, a, r, false)), "Deletes entries, with regard to the groups that need them.";
    "xgroup" -2 KeySpec::Range(2, 2, 1), "stream" "5.0.0" [Write Consumes] Run::Keys(groups::xgroup), "Creates, moves and deletes groups and their consumers.";
    "xinfo" -2 KeySpec::Range(2, 2, 1), "stream" "5.0.0" [ReadOnly] Run::Keys(info::xinfo), "Describes a stream, its groups or their consumers.";
    "xlen" 2 ONE_KEY => Inspect, "stream" "5.0.0" [ReadOnly Fast] Run::Keys(read::xlen), "Counts the entries of a stream.";
    "xnack" -7 ONE_KEY => Update, "stream" "8.8.0" [Write Fast Consumes] Run::Keys(pending::xnack), "Releases pending entries, so that any consumer can claim them at once.";
    "xpending" -3 ONE_KEY => Read, "stream" "5.0.0" [ReadOnly] Run::Keys(pending::xpending), "Lists the entries that a group has not acknowledged.";
    "xrange" -4 ONE_KEY => Read, "stream" "5.0.0" [ReadOnly] Run::Keys(|k, a, r| read::range(k, a, r, false)), "Returns a range of entries.";
    "xread" -4 KeySpec::Streams { from: 1, find: read::keys_at } => Read, "stream" "5.0.0" [ReadOnly Blocking] Run::Keys(|k, a, r| read::xread(k, a, r, false)), "Returns the entries after an id, and may wait for them.";
    "xreadgroup" -7 KeySpec::Streams { from: 4, find: read::keys_at } => Read, "stream" "5.0.0" [Write Blocking Consumes] Run::Keys(|k, a, r| read::xread(k, a, r, true)), "As XREAD, for a consumer of a group.";
    "xrevrange" -4 ONE_KEY => Read, "stream" "5.0.0" [ReadOnly] Run::Keys(|k, a, r| read::range(k, a, r, true)), "Returns a range of entries, the last one first.";
    "xsetid" -3 ONE_KEY => Update, "stream" "5.0.0" [Write DenyOom Fast] Run::Keys(entries::xsetid), "Sets the last id of a stream.";
    "xtrim" -4 ONE_KEY => Remove, "stream" "5.0.0" [Write] Run::Keys(entries::xtrim), "Removes the oldest entries.";
};

/// Refuses a wrong subcommand before it is queued, so that its transaction writes nothing.
pub(crate) fn check_subcommand(command: &Command, args: Args<'_>) -> Done {
    match command.name {
        "xgroup" if !groups::takes(args) => {
            other_subcommand("XGROUP", args, &mut Reply::new(&mut Vec::new(), Proto::Two))
        }
        "xinfo" if !info::takes(args) => {
            other_subcommand("XINFO", args, &mut Reply::new(&mut Vec::new(), Proto::Two))
        }
        _ => Ok(()),
    }
}
