//! Lends the buffers of a connection to another thread, which compresses or decompresses long values. The other connections of this
//! thread are served meanwhile.

use std::{io, mem::take};

use super::{Connection, End};
use crate::resp::{
    long_values::{LongReply, PreparedValues, ValuesAt},
    wire::{reply::Reply, request::Parser},
};

impl Connection {
    /// Compresses the values of the first pending request.
    pub(super) async fn compress(&mut self, at: ValuesAt) -> Result<(), End> {
        let (pending, namespace) = (take(&mut self.pending), self.session.namespace);
        let job = self.shared.node.storage().run_codec(move |storage| {
            let mut parser = Parser::new(usize::MAX >> 1);
            assert!(matches!(parser.next(&pending), Ok(Some(_))), "the request was parsed before");
            Ok((Some(PreparedValues::new(storage, namespace, parser.args(&pending), at)), pending))
        });
        (self.session.prepared, self.pending) = job.await.map_err(io::Error::other)?;
        Ok(())
    }

    /// Counts the compressed values of a request that must wait. If the budget has no room, drops them: the command then compresses.
    pub(super) fn charge_prepared(&mut self) {
        if let Some(prepared) = &mut self.session.prepared
            && !self.shared.requests.extend(&mut self.share, 2 * self.pending.len() as u64)
        {
            *prepared = PreparedValues::default();
        }
    }

    /// Writes the reply to the last command.
    pub(super) async fn write_long(&mut self, reply: LongReply) -> Result<(), End> {
        let (storage, proto, begin) =
            (self.shared.node.storage(), self.session.proto, self.outbox.replies.len());
        // A pipeline shares one sync, and invalidations leave together with the replies.
        let is_last = self.pending.is_empty() && self.backlog.is_none() && self.session.tracked.is_none();
        let done = match reply {
            LongReply::Offloaded(_) => {
                let mut replies = take(&mut self.outbox.replies);
                let job = storage.run_codec(move |storage| {
                    Ok((reply.write(storage, &mut Reply::new(&mut replies, proto)), replies))
                });
                let done;
                (done, self.outbox.replies) = job.await.map_err(io::Error::other)?;
                done
            }
            LongReply::Uncopied(entry) if is_last => match storage.value_of(&entry) {
                Ok(value) => return self.flush_with(value).await,
                Err(error) => Err(error.into()),
            },
            LongReply::Uncopied(_) => reply.write(storage, &mut Reply::new(&mut self.outbox.replies, proto)),
        };
        if let Err(fail) = done {
            self.runner.count_error(&self.shared);
            self.outbox.replies.truncate(begin);
            self.refuse(&fail);
        }
        Ok(())
    }
}
