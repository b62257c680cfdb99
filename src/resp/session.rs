//! The state of one client: its database, queued commands, watched keys and subscriptions.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use super::{
    acl::{log::Refusal, rules::Permissions},
    client::{About, Blocking, Client},
    events::{
        hub::{Inbox, Kind, Mailbox},
        tracking::Mode,
    },
    fail::Fail,
    long_values::{LongReply, PreparedValues},
    redelivery::Ticket,
    sentinel_port,
    shared::Shared,
    wire::{reply::Proto, request::OwnedArgs},
};
use crate::{
    net::budget::Share,
    node::{Lsn, access::Pass, stream::StreamId, traffic::Tally, transaction::Watch},
    placement::Placement,
};

/// The most bytes that one `MULTI` may queue, unless a transaction may write more.
pub(super) const QUEUE_BYTES_MAX: usize = 64 << 20;

/// The state of a connection.
#[derive(Debug)]
pub(super) struct Session {
    pub client: Arc<Client>,
    /// `None`: the client must authenticate first.
    pub pass: Option<Pass>,
    /// Those of the pass.
    pub permissions: Arc<Permissions>,
    pub proto: Proto,
    pub namespace: u16,
    pub queue: Option<Queue>,
    pub watched: Option<Watched>,
    /// The rest of the reply to `EXEC`. It is written step by step, because some commands wait.
    pub rest_of_exec: VecDeque<Executed>,
    pub blocking: Blocking,
    /// While it waits for streams: the id after which each is read.
    pub waits_after: Vec<StreamId>,
    /// The current command has let other clients go first for long enough.
    pub overtakes: bool,
    /// The current command has waited for the throttle of a move.
    pub has_turn: bool,
    /// The current command has run before, and has waited for values of the tier.
    pub rerun: Option<Rerun>,
    /// The values of the current command, if another thread has compressed them.
    pub prepared: Option<PreparedValues>,
    /// The reply to the last command, if it is long and the connection has yet to write it.
    pub due: Option<LongReply>,
    pub channels: BTreeSet<Vec<u8>>,
    pub patterns: BTreeSet<Vec<u8>>,
    pub shards: BTreeSet<Vec<u8>>,
    pub tracked: Option<Box<Tracked>>,
    /// Elements that it has popped, and may not have got yet.
    pub tickets: Vec<Ticket>,
    /// What it has announced with `REPLCONF`, and whether it has sent `SYNC`.
    pub dump: Dump,
    pub monitors: bool,
    /// `CLIENT NO-TOUCH`: its reads do not count for eviction.
    pub no_touch: bool,
    /// In a cluster: it may read from a replica, after `READONLY`.
    pub reads_replica: bool,
    /// The place of this node in its cluster, and the LSN of the configuration that it was read from.
    placement: (Lsn, Option<Arc<Placement>>),
    pub replies: Replies,
    /// The current command gets no reply.
    pub is_silent: bool,
    /// The connection ends after the current command.
    pub closing: bool,
    /// The last reading of the clock. All commands before it are timed.
    pub timed_until: Duration,
    /// The commands since then, which are not timed yet.
    pub tally: Tally,
    /// More requests of the same pipeline run right after the current one.
    pub is_followed: bool,
    mailbox: Option<Mailbox>,
    pub inbox: Option<Inbox>,
}

/// The state that a command keeps while it waits for values of the tier.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rerun {
    /// The uptime when its first script began.
    pub scripts_since: Option<Duration>,
    /// It has waited more than once.
    pub is_repeated: bool,
}

/// Client-side caching.
#[derive(Debug)]
pub(super) struct Tracked {
    pub mode: Mode,
    /// `CLIENT CACHING` applies to the current command.
    pub is_exception: bool,
    /// The current command is `CLIENT CACHING`.
    pub is_announced: bool,
}

/// The steps by which `redis-cli --rdb` asks for a dump file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Dump {
    /// It has sent `REPLCONF`.
    pub has_options: bool,
    /// It reads a file whose length is not known in advance.
    pub reads_mark: bool,
    /// It wants no replication afterwards.
    pub is_only: bool,
    pub is_due: bool,
}

/// Whether replies are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Replies {
    #[default]
    On,
    Off,
    /// Off for the next command only.
    SkipNext,
}

impl Replies {
    /// The setting after one more command.
    pub(super) fn after_one(self) -> Replies {
        if self == Replies::SkipNext { Replies::On } else { self }
    }
}

/// The commands after a `MULTI`.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Each was valid when it arrived.
    pub commands: Vec<OwnedArgs>,
    pub bytes: usize,
    /// Their share of the memory for requests.
    pub share: Share,
    /// One of them was refused, so `EXEC` will run none.
    pub is_broken: bool,
    /// In a cluster: the slot of all their keys.
    pub slot: Option<u16>,
}

impl Queue {
    /// Drops the commands; `EXEC` will refuse to run.
    pub(super) fn abort(&mut self) {
        self.is_broken = true;
        self.commands.clear();
        self.share = Share::default();
    }
}

/// A queued command, after the commands on keys have run.
#[derive(Debug)]
pub(super) enum Executed {
    Replied(Vec<u8>),
    Failed(Fail),
    /// It is on the server, and has yet to run.
    Due(OwnedArgs),
}

/// Keys that must not change before the next `EXEC`.
#[derive(Debug)]
pub(super) struct Watched {
    pub watch: Watch,
    /// Their memory, and its share of that for requests.
    pub bytes: usize,
    pub share: Share,
}

impl Session {
    pub(super) fn new(client: Arc<Client>) -> Session {
        Session {
            client,
            pass: None,
            permissions: Arc::default(),
            proto: Proto::Two,
            namespace: 0,
            queue: None,
            watched: None,
            rest_of_exec: VecDeque::new(),
            blocking: Blocking::No,
            waits_after: Vec::new(),
            overtakes: false,
            has_turn: false,
            rerun: None,
            prepared: None,
            due: None,
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            shards: BTreeSet::new(),
            tracked: None,
            tickets: Vec::new(),
            dump: Dump::default(),
            monitors: false,
            no_touch: false,
            reads_replica: false,
            placement: (Lsn(u64::MAX), None),
            replies: Replies::On,
            is_silent: false,
            closing: false,
            timed_until: Duration::ZERO,
            tally: Tally::default(),
            is_followed: false,
            mailbox: None,
            inbox: None,
        }
    }

    /// Whether the client has access, which ends when its key is revoked or its user is deleted. Updates its permissions.
    #[inline]
    pub(super) fn has_pass(&mut self, shared: &Shared) -> bool {
        if !self.pass.as_ref().is_some_and(|pass| shared.node.access().is_current(pass)) {
            self.renew_pass(shared);
        }
        self.pass.is_some()
    }

    /// Whether the client may stay connected: it has a pass, or it needs none for discovery.
    #[inline]
    pub(super) fn is_admitted(&mut self, shared: &Shared) -> bool {
        self.has_pass(shared) || sentinel_port::is_open(shared) && !self.client.is_killed()
    }

    /// Whether data that was just read may be sent to the client. A replica may have applied it together with a revocation.
    pub(super) fn may_receive(&mut self, shared: &Shared) -> bool {
        self.is_admitted(shared)
            && (shared.is_sentinel || !self.has_outdated_users(shared) && !shared.node.log().was_removed())
    }

    #[inline]
    pub(super) fn has_outdated_users(&self, shared: &Shared) -> bool {
        self.pass.as_ref().is_some_and(|pass| shared.node.access().lacks_users_for(pass))
    }

    fn renew_pass(&mut self, shared: &Shared) {
        let (node, before) = (&shared.node, self.permissions.clone());
        let renewed = self.pass.as_ref().and_then(|pass| node.access().renewed(pass));
        let is_revoked = renewed.is_none() && self.pass.as_ref().is_some_and(Pass::has_key);
        let may_be_default = renewed.is_none() && !is_revoked && !self.client.is_killed();
        self.set_pass(
            shared,
            if may_be_default { node.access().default_pass(self.client.peer.ip()) } else { renewed },
        );
        if is_revoked || self.permissions != before && !self.may_keep_listening() {
            self.set_pass(shared, None);
            self.client.kill();
        }
    }

    /// Whether new permissions cover the messages that the client has asked for.
    fn may_keep_listening(&self) -> bool {
        let has = |name: &Vec<u8>, is_pattern| {
            self.permissions.selectors.iter().any(|selector| selector.has_channel(name, is_pattern))
        };
        !self.monitors
            && self.tracked.is_none()
            && self.channels.iter().chain(&self.shards).all(|name| has(name, false))
            && self.patterns.iter().all(|name| has(name, true))
    }

    pub(super) fn set_pass(&mut self, shared: &Shared, pass: Option<Pass>) {
        let permissions = pass.as_ref().map(|pass| shared.permissions.of(pass));
        let mut about = self.client.about();
        (about.pass, about.permissions) = (pass.clone(), permissions.clone());
        (self.pass, self.permissions) = (pass, permissions.unwrap_or_default());
    }

    /// Adds an entry to `ACL LOG`.
    pub(super) fn log_refusal(&self, shared: &Shared, command: &'static str, refusal: Refusal) {
        self.show(command);
        shared.acl_log.add(refusal, self.client.line(shared.node.uptime()), shared.node.storage().now());
    }

    /// The place of this node in its cluster, if there is one.
    pub(super) fn placement(&mut self, shared: &Shared) -> Option<&Placement> {
        let at = shared.node.topology().placement_lsn();
        if self.placement.0 != at {
            self.placement = (at, shared.node.topology().placement());
        }
        self.known_placement()
    }

    /// The placement as it was when the current command was checked.
    pub(super) fn known_placement(&self) -> Option<&Placement> {
        self.placement.1.as_deref()
    }

    /// A subscribed RESP2 client may only subscribe, unsubscribe, `PING`, `QUIT` and `RESET`.
    pub(super) fn listens_only(&self) -> bool {
        self.proto == Proto::Two && self.subscriptions() > 0
    }

    pub(super) fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len() + self.shards.len()
    }

    pub(super) fn mailbox(&mut self, shared: &Shared) -> Mailbox {
        let mailbox = self.mailbox.get_or_insert_with(|| {
            let (mailbox, inbox) = Mailbox::new(self.client.clone(), shared.settings.output_bytes_max);
            self.inbox = Some(inbox);
            mailbox
        });
        mailbox.clone()
    }

    pub(super) fn names(&mut self, kind: Kind) -> &mut BTreeSet<Vec<u8>> {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
            Kind::Shard => &mut self.shards,
        }
    }

    /// Restores the state of a new connection. The client keeps its id.
    pub(super) fn reset(&mut self, shared: &Shared) {
        self.leave(shared);
        let client = self.client.clone();
        *client.about() = About::default();
        *self = Session {
            tickets: std::mem::take(&mut self.tickets),
            timed_until: self.timed_until,
            tally: self.tally,
            ..Session::new(client)
        };
    }

    pub(super) fn end_tracking(&mut self, shared: &Shared) {
        if self.tracked.take().is_some() {
            shared.changes.tracking.end(self.client.id);
            shared.changes.adjust();
        }
    }

    /// Ends its subscriptions and its tracking.
    pub(super) fn leave(&mut self, shared: &Shared) {
        self.end_tracking(shared);
        for kind in Kind::ALL {
            for name in std::mem::take(self.names(kind)) {
                shared.hub.unsubscribe(kind, &name, &self.client);
            }
        }
        if std::mem::take(&mut self.monitors) {
            shared.hub.end_monitor(&self.client);
        }
    }

    /// Updates what `CLIENT LIST` shows. `command` is the last one.
    pub(super) fn show(&self, command: &'static str) {
        let mut about = self.client.about();
        about.command = command;
        about.last_used = self.timed_until;
        about.database = self.namespace;
        about.channels = self.channels.len();
        about.patterns = self.patterns.len();
        about.shards = self.shards.len();
        about.queued = self.queue.as_ref().map(|queue| queue.commands.len());
        about.watched = self.watched.as_ref().map_or(0, |watched| watched.watch.keys().len());
        about.monitors = self.monitors;
        about.no_touch = self.no_touch;
        about.reads_replica = self.reads_replica;

        about.is_resp3 = self.proto == Proto::Three;
    }
}
