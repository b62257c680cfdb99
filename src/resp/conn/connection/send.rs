//! Sends replies, pushed messages and dumps, as fast as the client reads them.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    sync::atomic::Ordering,
    task::Poll,
};

use tokio::io::AsyncWrite;

use super::{Connection, End, Via};
use crate::{
    node::{Role, Value},
    resp::{
        command::pubsub::write_push,
        conn::{
            backlog::{Backlog, Until, poll_send},
            buffers, dump,
            outbox::Outbox,
        },
        events::hub::Push,
        redelivery::{Redelivery, Ticket},
        session::Session,
        wire::reply::Reply,
    },
};

/// Replies are sent when they reach this number of bytes, even in the middle of a batch.
pub(super) const SEND_FROM: usize = 1 << 20;

impl Connection {
    /// Waits until the replies may be released, and sends them.
    pub(super) async fn flush(&mut self, until: Until) -> Result<(), End> {
        let may_go_on = self.release().await;
        self.send(if may_go_on { until } else { Until::Sent }).await?;
        if may_go_on { Ok(()) } else { Err(End::Done) }
    }

    /// Waits until the replies may be released. Returns false if an error has replaced them.
    ///
    /// A client of the primary port gets no reply from a former primary. Clients reconnect after a close, but many give up at
    /// `READONLY`.
    async fn release(&mut self) -> bool {
        let Connection { outbox, shared, group_commit, session, via, stream, .. } = self;
        let is_deposed = || *via != Via::RedisPort && shared.node.log().role() != Role::Primary;
        let may_go_on = !is_deposed() && outbox.release(shared, group_commit, session.proto).await;
        if !may_go_on {
            if is_deposed() {
                outbox.replies.clear();
            }
            // The tickets belong to the replaced replies.
            session.tickets.clear();
        } else if !session.tickets.is_empty() && !outbox.replies.is_empty() && stream.is_read_closed() {
            // The client has given up before its reply, so its close is no delivery.
            session.tickets.retain(|ticket| !ticket.trusts_close());
        }
        may_go_on
    }

    /// As [`flush`](Self::flush), with a string as the last reply. Copies only what the socket does not take at once. There must be
    /// no backlog.
    pub(super) async fn flush_with(&mut self, string: Value) -> Result<(), End> {
        let end = Reply::new(&mut self.outbox.replies, self.session.proto).begin_bulk(string.len());
        if !self.release().await {
            return self.send(Until::Sent).await.and(Err(End::Done));
        }
        let Connection { stream, shared, outbox: Outbox { replies, .. }, .. } = self;
        let mut unsent = &mut [&replies[..], &string, end].map(IoSlice::new)[..];
        while !unsent.is_empty()
            && let Poll::Ready(sent @ 1..) =
                poll_fn(|cx| Poll::Ready(Pin::new(&mut *stream).poll_write_vectored(cx, unsent))).await?
        {
            shared.counters.written_bytes.fetch_add(sent as u64, Ordering::Relaxed);
            IoSlice::advance_slices(&mut unsent, sent);
        }
        let rest = Vec::from_iter(unsent.iter().map(|slice| &slice[..])).concat();
        buffers::take_back(replies);
        *replies = rest;
        // A slow client must not hold the value too.
        drop(string);
        self.send(Until::SentOrAhead).await
    }

    /// Moves `first`, and the messages that have arrived, to the outbox.
    pub(super) fn take_pushes(&mut self, mut first: Option<Push>) -> Result<(), End> {
        let Connection { shared, session, outbox, .. } = self;
        while let Some(push) = first
            .take()
            .or_else(|| session.inbox.as_mut().filter(|_| outbox.replies.len() < SEND_FROM)?.try_next())
        {
            if !session.may_receive(shared) {
                return Err(End::Done);
            }
            outbox.barrier.and(push.barrier());
            write_push(&push, session, &mut outbox.replies);
        }
        Ok(())
    }

    pub(super) async fn send_dump(&mut self) -> Result<(), End> {
        let mut pieces = dump::pieces(self.shared.node.clone());
        while let Some(piece) = pieces.recv().await
            && self.session.may_receive(&self.shared)
        {
            self.outbox.replies = piece;
            self.send(Until::Sent).await?;
        }
        Ok(())
    }

    /// Notes that the replies with popped elements have left, unless some still wait.
    pub(super) fn settle(&mut self) {
        self.popped_at = None;
        if self.backlog.is_none() {
            // The next write commits the deletes.
            _ = Redelivery::settle(&self.shared.node, &mut self.session.tickets);
        }
    }

    /// Notes that the client itself has ended the connection. It keeps the jobs whose replies have left.
    pub(super) fn settle_at_close(&mut self) {
        let Connection { shared, session: Session { tickets, .. }, backlog, .. } = self;
        tickets.retain(Ticket::trusts_close);
        if backlog.is_none() && !tickets.is_empty() {
            // No later request of this client would commit the deletes.
            shared.node.log().request(Redelivery::settle(&shared.node, tickets));
        }
    }

    /// Sends the replies, as fast as the client reads them.
    pub(super) async fn send(&mut self, until: Until) -> Result<(), End> {
        let Connection { stream, shared, session, outbox: Outbox { replies, .. }, .. } = self;
        shared.counters.written_bytes.fetch_add(replies.len() as u64, Ordering::Relaxed);
        let backlog = match &mut self.backlog {
            Some(backlog) => {
                backlog.add(replies);
                backlog
            }
            none => {
                let mut sent = 0;
                if poll_fn(|cx| Poll::Ready(poll_send(stream, replies, &mut sent, cx))).await?.is_ready() {
                    buffers::take_back(replies);
                    return Ok(());
                }
                none.insert(Box::new(Backlog::new(
                    shared.clone(),
                    session.client.clone(),
                    std::mem::take(replies),
                    sent,
                )))
            }
        };
        // Boxed: otherwise the future of every connection has the size of this one.
        let sending = Box::pin(backlog.send(stream, until, session.pass.is_some()));
        tokio::select! {
            biased;
            () = session.client.killed() => return Err(End::Stalled),
            sent = sending => sent.map_err(|e| if e.kind() == io::ErrorKind::TimedOut { End::Stalled } else { End::Io(e) })?,
        }
        self.backlog.take_if(|backlog| backlog.is_empty());
        Ok(())
    }
}
