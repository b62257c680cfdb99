//! The waits of a command: for the lease, for elements, for its own result, or for the cause of a failure to end.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::{
    net::TcpStream,
    time::{Instant, timeout_at},
};

use super::{Connection, End};
use crate::{
    node::{Key, READY_WAIT, messages::Reception},
    resp::{
        client::Blocking,
        command::{admin::link::expects_users, row::Waits},
        conn::blocked::Blocked,
        fail::{Block, Fail},
        wire::{
            reply::Reply,
            request::{OwnedArgs, Parser, is},
        },
    },
};

/// The interval between two checks for the owner of a key.
const OWNER_POLL: Duration = Duration::from_millis(1);
/// The interval between two checks whether the users have arrived.
const USERS_POLL: Duration = Duration::from_millis(100);
/// How long a write leaves the elements of its keys to clients that have waited for them.
const BEHIND_MAX: Duration = Duration::from_millis(100);

impl Connection {
    /// Holds back the requests that have arrived, while this node may have been replaced as the primary without knowing it,
    /// or has just started or become the primary.
    pub(super) async fn check_lease(&mut self) -> Result<(), End> {
        let node = &self.shared.node;
        if node.access().holds_requests() && !self.shared.is_sentinel {
            Box::pin(node.access().hold_request()).await;
        }
        if !self.shared.is_sentinel && node.log().replication().leader_lease().is_running() {
            self.session.client.expects_primary.store(true, Ordering::Relaxed);
            if !node.log().has_lease() {
                tokio::select! {
                    () = node.log().wait_for_lease() => {}
                    () = self.session.client.killed() => return Err(End::Done),
                }
            }
        }
        Ok(())
    }

    /// Checks that requests may still run, after other tasks have run.
    pub(super) async fn resume(&mut self) -> Result<(), End> {
        if self.session.client.is_killed() { Err(End::Done) } else { self.check_lease().await }
    }

    /// Lets the first pending request wait for elements.
    pub(super) fn block(&mut self, block: Block) {
        let mut parser = Parser::new(usize::MAX >> 1);
        if let Ok(Some(_)) = parser.next(&self.pending) {
            self.blocked =
                Some(Blocked::new(&self.shared, &self.session, parser.args(&self.pending), &block));
            self.session.waits_after = block.after;
            self.session.blocking = Blocking::Waiting;
        }
    }

    /// Runs a command that waits for its result, such as `SAVE`.
    pub(super) async fn wait_for(&mut self, waits: Waits, args: OwnedArgs) -> Result<(), End> {
        let begin = self.outbox.replies.len();
        let mut reply = Reply::new(&mut self.outbox.replies, self.session.proto);
        // The other commands end by themselves, and must not stop halfway.
        let (may_block, client) =
            (["WAIT", "WAITAOF"].iter().any(|name| is(&args.args()[0], name)), self.session.client.clone());
        let done = tokio::select! {
            biased;
            done = waits(&self.shared, &mut self.session, args.args(), &mut reply) => done,
            () = client.killed(), if may_block => return Err(End::Done),
        };
        if let Err(fail) = done {
            self.runner.count_error(&self.shared);
            self.shared.refuse(&fail, &self.session.client, begin, &mut reply);
        }
        if self.session.is_silent {
            self.outbox.replies.truncate(begin);
        }
        Ok(())
    }

    /// Waits until the cause of a failure may have ended, or refuses the command.
    pub(super) async fn wait_out(&mut self, fail: Fail) -> Result<(), End> {
        match fail {
            Fail::NoRoom(bytes) => self.wait_for_room(bytes).await,
            Fail::Throttled(bytes) => Box::pin(self.wait_for_turn(bytes)).await?,
            Fail::AwaitsUsers => Box::pin(self.wait_for_users()).await?,
            Fail::Connecting => self.wait_for_other_nodes().await,
            Fail::Paused => Box::pin(self.wait_for_unpause()).await?,
            _ => self.wait_for_owner().await,
        }
        Ok(())
    }

    /// Waits briefly for the blocked clients that were woken. A stuck one delays this client by [`BEHIND_MAX`] at most.
    pub(super) async fn let_others_go_first(&mut self, key: Option<&[u8]>) {
        let (deadline, ended) = (
            *self.no_room_since.get_or_insert_with(Instant::now) + BEHIND_MAX,
            self.shared.turn_ended.notified(),
        );
        if self.shared.node.is_awaited(key.map(|bytes| Key { namespace: self.session.namespace, bytes })) {
            timeout_at(deadline, ended).await.ok();
        }
        self.session.overtakes = Instant::now() >= deadline;
    }

    /// Waits until the pause may be over. A client that has given up meanwhile must not have its command run.
    async fn wait_for_unpause(&mut self) -> Result<(), End> {
        tokio::select! {
            biased;
            () = self.session.client.killed() => return Err(End::Done),
            () = until_closed(self.stream.socket()) => return Err(End::Done),
            () = self.shared.pause.changed() => {}
        }
        self.check_lease().await
    }

    /// Waits for the throttle of a move. The write of a client that has given up must not overtake its retry.
    async fn wait_for_turn(&mut self, bytes: usize) -> Result<(), End> {
        tokio::select! {
            biased;
            () = self.shared.node.topology().throttle().pass(bytes) => {}
            () = until_closed(self.stream.socket()) => return Err(End::Done),
            () = self.session.client.killed() => return Err(End::Done),
        }
        self.session.has_turn = true;
        self.check_lease().await
    }

    /// Waits until the current command can run again, or refuses it if that takes too long.
    async fn wait_for_room(&mut self, bytes: usize) {
        let room = self.shared.node.log().room_for_retry(bytes).await;
        // The wait for a long write on a slow link does not count.
        if self.shared.node.log().is_replicating() {
            self.no_room_since = None;
        }
        let since = *self.no_room_since.get_or_insert_with(Instant::now);
        let refusal = match room {
            Err(error) => Some(error.into()),
            // The log has room, but the cache has none.
            Ok(()) if since.elapsed() >= READY_WAIT => {
                Some(Fail::text("ERR overloaded: the cache had no room for this write in time, try again"))
            }
            Ok(()) => None,
        };
        if let Some(fail) = refusal {
            self.no_room_since = None;
            self.refuse_next(fail);
        }
    }

    /// Waits a moment before the next command runs again, or refuses it if its key has had no owner for too long.
    async fn wait_for_owner(&mut self) {
        let since = *self.no_room_since.get_or_insert_with(Instant::now);
        if since.elapsed() < READY_WAIT {
            return tokio::time::sleep(OWNER_POLL).await;
        }
        self.no_room_since = None;
        self.refuse_next(Fail::Moving);
    }

    /// Holds a login back while this member copies the data, which has the users.
    async fn wait_for_users(&mut self) -> Result<(), End> {
        while expects_users(&self.shared.node) {
            tokio::select! {
                biased;
                () = self.session.client.killed() => return Err(End::Done),
                () = self.session.client.stopping() => return Err(End::Done),
                () = tokio::time::sleep(USERS_POLL) => {}
            }
            if self.stream.is_read_closed() {
                return Err(End::Done);
            }
        }
        self.check_lease().await
    }

    async fn wait_for_other_nodes(&self) {
        let mut reception = self.shared.node.messages.reception.subscribe();
        // The node owns the sender, so the channel stays open.
        Box::pin(reception.wait_for(|reception| *reception != Reception::Connecting)).await.ok();
    }
}

/// Returns when the client has left without sending more.
async fn until_closed(socket: &TcpStream) {
    if let Ok(1..) = socket.peek(&mut [0]).await {
        std::future::pending().await
    }
}
