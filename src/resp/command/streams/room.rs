//! How many entries one command returns. A consumer that is far behind gets those that fit.

use crate::{
    node::stream::Fields,
    resp::{command::keys::Keys, wire::reply::Reply},
};

/// The remaining budget for the entries of all streams of a command.
#[derive(Debug)]
pub(super) struct Room {
    reply_bytes: usize,
    /// Each delivery to a group takes memory, and a part of the transaction.
    deliveries: usize,
    is_used: bool,
}

impl Room {
    /// The budget of a command. `member` is the group and the consumer whose deliveries are recorded.
    pub(super) fn new(keys: &Keys<'_, '_>, reply: &Reply<'_>, member: Option<(&[u8], &[u8])>) -> Room {
        // The rest is for the other commands of a transaction.
        let most_of = |bytes: usize| bytes / 8 * 7;
        let deliveries = member.map_or(usize::MAX, |(group, name)| {
            keys.tx.consumer_share().min(most_of(keys.tx.room()) as u64) as usize
                / (group.len() + name.len() + 64)
        });
        Room { reply_bytes: most_of(reply.room()), deliveries, is_used: false }
    }

    /// Whether an entry fits. The first one always does, because an empty reply would mean that there is none.
    pub(super) fn takes(&mut self, fields: Option<Fields<'_>>) -> bool {
        let len = fields.map_or(0, |fields| fields.packed_len() + 20 * fields.count()) + 64;
        (self.reply_bytes, self.deliveries) =
            (self.reply_bytes.saturating_sub(len), self.deliveries.saturating_sub(1));
        !std::mem::replace(&mut self.is_used, true) || !self.is_full()
    }

    pub(super) fn is_full(&self) -> bool {
        self.reply_bytes == 0 || self.deliveries == 0
    }
}
