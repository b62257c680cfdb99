//! Runs the requests that have arrived, until one must wait or the batch is long enough.

use std::{sync::atomic::Ordering, time::Duration};

use super::{Connection, refusals::refuse_broken, send::SEND_FROM};
use crate::{
    error::VALUE_SETTING,
    net::budget::Share,
    resp::{
        client::Blocking,
        command::{control::Control, row::Waits, table::find},
        conn::{buffers, prefetch, run::Next, transaction},
        fail::Fail,
        long_values::{LongReply, OFFLOADED_MIN, ValuesAt, is_slow_to_compress},
        wire::{
            reply::Reply,
            request::{Broken, OwnedArgs},
        },
    },
};

/// A batch ends after this time, so that other connections run, and the lease is checked again.
const BATCH_MAX: Duration = Duration::from_millis(20);

/// Why a batch has stopped.
pub(super) enum Pause {
    /// The next request is incomplete, or there is none.
    NeedsMore,
    /// The replies have reached [`SEND_FROM`].
    Full,
    /// The batch has taken [`BATCH_MAX`].
    Slow,
    /// The next request runs again when the cause of this failure has ended.
    Again(Fail),
    Wait(Waits, OwnedArgs),
    /// The next request runs when its long values are compressed.
    Compress(ValuesAt),
    /// The reply to the last request needs these long values.
    LongReply(LongReply),
    /// The connection ends.
    Close,
    /// The next bytes are not a request.
    Broken,
}

impl Connection {
    /// Runs commands until there is a reason to stop.
    pub(super) fn batch(&mut self) -> Pause {
        buffers::lend_for_replies(&mut self.outbox.replies);
        // The limit may have risen since this client connected.
        self.parser.set_arg_len_max(self.shared.node.engine().max_value_bytes() + super::ARG_SLACK);
        let mut at = 0;
        let mut commands = 0;
        let (mut ahead, mut ends_at) = (0, Duration::MAX);
        let pause = loop {
            if !self.session.rest_of_exec.is_empty()
                && let Some((waits, args)) = self.resume_exec()
            {
                break Pause::Wait(waits, args);
            }
            if self.session.closing {
                break Pause::Close;
            }
            if self.outbox.replies.len() >= SEND_FROM {
                break Pause::Full;
            }
            let rest = &self.pending[at..];
            let len = match self.parser.next(rest) {
                Ok(Some(len)) => len,
                Ok(None) if rest.len() > self.shared.message_len_max() => {
                    let what =
                        format!("too big a request, max={} {VALUE_SETTING}", self.shared.message_len_max());
                    refuse_broken(&Broken::Protocol(what), &mut self.outbox.replies);
                    break Pause::Broken;
                }
                Ok(None) => break Pause::NeedsMore,
                Err(broken) => {
                    refuse_broken(&broken, &mut self.outbox.replies);
                    break Pause::Broken;
                }
            };
            if ahead == 0 {
                let is_alone = len == rest.len();
                ahead = if is_alone {
                    1
                } else {
                    prefetch::fetch(&self.shared.node, self.session.namespace, rest)
                };
                self.read_clock();
                ends_at = ends_at.min(self.session.timed_until + BATCH_MAX);
            }
            ahead -= 1;
            self.session.is_followed = ahead > 0;
            let args = self.parser.args(&self.pending[at..]);
            if args.len() == 0 {
                at += len;
                continue;
            }
            if len >= OFFLOADED_MIN
                && self.session.prepared.is_none()
                && self.session.queue.is_none()
                && let Some(command) = self.shared.redis_conf.renames.resolve(&args[0]).and_then(find)
                && let Some(values) = command.values
                && is_slow_to_compress(args, self.shared.node.storage().settings())
            {
                break Pause::Compress(values);
            }
            commands += 1;
            match self.runner.run(&self.shared, &mut self.session, args, &mut self.outbox) {
                Next::Go => {
                    at += len;
                    (self.no_room_since, self.blocked, self.session.blocking) = (None, None, Blocking::No);
                    (self.session.rerun, self.session.prepared) = (None, None);
                    // A stuck client delays a pipeline only once.
                    self.session.overtakes &= at < self.pending.len();
                    if let Some(reply) = self.session.due.take() {
                        break Pause::LongReply(reply);
                    }
                    if self.session.timed_until > ends_at
                        && at < self.pending.len()
                        && self.session.rest_of_exec.is_empty()
                    {
                        break Pause::Slow;
                    }
                }
                // The request stays in `pending` and is parsed again.
                Next::Again(fail) => {
                    commands -= 1;
                    break Pause::Again(fail);
                }
                Next::Wait(waits) => {
                    let args =
                        self.shared.redis_conf.renames.restore(args).unwrap_or_else(|| OwnedArgs::of(args));
                    at += len;
                    break Pause::Wait(waits, args);
                }
            }
        };
        self.pending.drain(..at);
        if self.pending.is_empty() {
            buffers::take_back(&mut self.pending);
        }
        if at > 0 {
            self.begun = None;
            self.share = Share::default();
        }
        if !self.session.tally.is_empty() {
            // The batch ended before its last commands were timed.
            self.read_clock();
        }
        if commands > 0 {
            self.shared.counters.commands.fetch_add(commands, Ordering::Relaxed);
        }
        if commands > 0 || matches!(pause, Pause::Again(_)) {
            self.session.show(self.runner.last_command());
        }
        pause
    }

    fn resume_exec(&mut self) -> Option<(Waits, OwnedArgs)> {
        let Connection { shared, session, outbox, .. } = self;
        let (begin, mut reply) = (outbox.replies.len(), Reply::new(&mut outbox.replies, session.proto));
        let next = transaction::resume_exec(
            &mut Control { shared, session, barrier: &mut outbox.barrier },
            &mut reply,
        );
        if session.is_silent {
            reply.truncate(begin);
        }
        next
    }

    /// Ends the timing of the last commands, and begins that of the next one.
    fn read_clock(&mut self) {
        let now = self.shared.node.uptime();
        let took = now.saturating_sub(self.session.timed_until);
        self.session.timed_until = now;
        self.shared.counters.by_command.add(&mut self.session.tally, took);
    }
}
