//! The error replies to requests that do not run, and to clients that are not served.

use std::time::Duration;

use super::Connection;
use crate::{
    net::stream::{Stream, send_all},
    resp::{
        client::Blocking,
        command::admin::client::wrong_door,
        conn::transaction,
        fail::Fail,
        session::Replies,
        wire::{
            reply::{Proto, Reply},
            request::{Broken, Parser},
        },
    },
};

impl Connection {
    /// Replies with an error to the first pending request, without running it.
    pub(super) fn refuse_next(&mut self, fail: Fail) {
        let mut parser = Parser::new(usize::MAX >> 1);
        if let Ok(Some(len)) = parser.next(&self.pending) {
            let fail = transaction::refused(&mut self.session, parser.args(&self.pending), fail);
            self.pending.drain(..len);
            (self.begun, self.share, self.blocked, self.loaded, self.session.rerun) = Default::default();
            (self.session.blocking, self.session.prepared) = (Blocking::No, None);
            if self.session.replies == Replies::On {
                self.refuse(&fail);
            }
            self.session.replies = self.session.replies.after_one();
        }
    }

    pub(super) fn refuse(&mut self, fail: &Fail) {
        let begin = self.outbox.replies.len();
        let reply = &mut Reply::new(&mut self.outbox.replies, self.session.proto);
        self.shared.refuse(fail, &self.session.client, begin, reply);
    }
}

/// Writes the reply to bytes that are not a request.
pub(crate) fn refuse_broken(broken: &Broken, out: &mut Vec<u8>) {
    match broken {
        Broken::Http => out.extend_from_slice(wrong_door().as_bytes()),
        broken => Reply::new(out, Proto::Two).error(&format!("ERR {broken}")),
    }
}

/// Refuses a client with this reply.
pub(crate) async fn turn_away(mut stream: Stream, text: &[u8]) {
    // The connection ends even if this fails.
    send_all(&mut stream, text, Duration::from_secs(1)).await.ok();
}
