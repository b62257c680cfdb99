//! Answers the requests of other members, in separate threads: client load must not delay a heartbeat.
//!
//! The requests of one connection are answered one after the other, in the order in which they were sent. Connections do not
//! wait for each other. So a caller uses one for heartbeats and another one for long requests.

use std::{fmt, io, pin::Pin, sync::Arc};

use bytes::Bytes;
use emberkeep_client::internal::Address;
use emberkeep_storage::Lsn;
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader},
    runtime::{Handle, Runtime},
    sync::Semaphore,
};

use super::{
    message,
    message::{ANSWERED, Message, REFUSED},
};
use crate::{error::Error, export::ExportName};

/// One thread may be busy with a long request: freeing 256 MiB alone took 150 ms. Heartbeats then use the other one.
#[cfg(test)]
const THREADS: usize = 2;

/// Ends with the answer to a request, or with the text of an error.
pub(crate) type Answering<'a> = Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send + 'a>>;

/// A change of the members, or why it was not made.
pub(crate) type Changing<'a> = Pin<Box<dyn Future<Output = crate::error::Result<()>> + Send + 'a>>;

/// What a member reports, in JSON.
pub(crate) type Reporting<'a> = Pin<Box<dyn Future<Output = serde_json::Value> + Send + 'a>>;

/// Answers the requests of a connection.
pub(crate) trait Respond: Send + Sync + 'static {
    /// Answers a request; `kind` is the one of [`Link::call`](crate::replica_set::link::Link::call). Runs to its end even if the caller
    /// has gone, unless the process stops.
    ///
    /// Connections share threads, so this must not block.
    fn answer(&self, kind: u8, request: Bytes) -> Answering<'_>;

    /// A part of a long request of this kind has arrived.
    fn receiving(&self, _kind: u8) {}
}

/// The requests that a member answers: those of other members, and those of this node.
pub(crate) trait Answer: Respond {
    /// The id of this member.
    fn id(&self) -> u64;

    /// The members, the leader, and the state of each member. If the leader does not answer: as far as this member knows.
    fn status(&self) -> Reporting<'_> {
        Box::pin(async { serde_json::Value::Null })
    }

    /// Adds the node at this address. It replaces the member of the given name, else the one with the same name or address.
    /// Returns when it has the data and votes.
    fn add(&self, _node: Address, _replaces: Option<String>) -> Changing<'_> {
        no_leader()
    }

    /// As [`add`](Self::add), but gives up if the member `dead` turns out to be alive.
    fn replace_dead(&self, spare: Address, dead: String) -> Changing<'_> {
        self.add(spare, Some(dead))
    }

    /// Spares that have begun to join this set, and replace no member at the moment. No other set can use them.
    fn own_spares(&self) -> Vec<Address> {
        vec![]
    }

    /// Removes the node of this name.
    fn remove(&self, _name: String) -> Changing<'_> {
        no_leader()
    }

    /// Hands the leadership to the node of this name.
    fn transfer(&self, _name: String) -> Changing<'_> {
        no_leader()
    }

    /// The names of the members that have not answered this leader for a while.
    fn silent(&self) -> Vec<String> {
        vec![]
    }

    /// The members that a spare may replace: the silent ones, and a damaged one that has given up its vote and not returned.
    fn replaceable(&self) -> Vec<String> {
        self.silent()
    }

    /// Waits until everything that this leader has now is durable and visible on all voters.
    fn reach_all(&self) -> Changing<'_> {
        no_leader()
    }

    /// Lets the followers apply all committed writes at once.
    fn announce_commit(&self) {}

    /// The term in which this member leads.
    fn leads(&self) -> Option<u64> {
        None
    }

    /// Asks a majority whether this member still leads in this term. If so, it had every committed write when the call began.
    fn confirm(&self, _term: u64) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        Box::pin(async { false })
    }

    /// Fails if another member has a newer export of this name than this one. With `needs_all`, also if one does not answer.
    fn check_export(&self, _name: ExportName, _needs_all: bool) -> Changing<'_> {
        no_leader()
    }

    /// Makes the LSNs of all later writes greater than this one, which is of another data set.
    fn number_above(&self, _lsn: Lsn) -> Changing<'_> {
        no_leader()
    }
}

fn no_leader<'a>() -> Changing<'a> {
    Box::pin(async { Err(Error::invalid("this member does not lead")) })
}

/// Serves the connections of other members. If it has threads of its own, dropping it closes them and aborts running requests.
pub(crate) struct Members {
    answer: Arc<dyn Answer>,
    /// The memory for long requests.
    memory: Arc<Semaphore>,
    /// Runs the connections.
    handle: Handle,
    /// `None` if the threads are those of the member.
    runtime: Option<Runtime>,
}

impl Members {
    /// Starts the threads.
    ///
    /// # Errors
    /// If the system refuses them.
    #[cfg(test)]
    pub(crate) fn start(answer: Arc<dyn Answer>) -> io::Result<Members> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("set")
            .enable_all()
            .build()?;
        Ok(Members {
            answer,
            memory: message::memory(),
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    /// Uses the thread of the member, which saves two context switches per message. The connections end with it.
    pub(crate) fn on(handle: Handle, answer: Arc<dyn Answer>) -> Members {
        Members { answer, memory: message::memory(), handle, runtime: None }
    }

    /// The handlers of this member, for callers in this process.
    pub(crate) fn own(&self) -> &dyn Answer {
        &*self.answer
    }

    /// Serves a connection until it is closed. `open` returns it, and is called in the runtime that then drives it.
    pub(crate) fn serve<C: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        open: impl FnOnce() -> io::Result<C> + Send + 'static,
    ) {
        self.serve_by(self.answer.clone(), open);
    }

    /// As [`serve`](Self::serve), with other handlers.
    pub(crate) fn serve_by<C: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        answer: Arc<dyn Respond>,
        open: impl FnOnce() -> io::Result<C> + Send + 'static,
    ) {
        let memory = self.memory.clone();
        let serve = async move {
            let Err(why) = async { answer_all(open()?, &*answer, &memory).await }.await;
            tracing::debug!("the connection of a member has ended: {why}");
        };
        self.handle.spawn(serve);
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        // Does not wait: the last owner may be a task, which must not block.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Members")
    }
}

/// Answers all requests of a connection. `memory` is shared by long ones.
///
/// # Errors
/// Always: why the connection has ended.
pub(crate) async fn answer_all(
    io: impl AsyncRead + AsyncWrite + Unpin,
    answer: &dyn Respond,
    memory: &Arc<Semaphore>,
) -> io::Result<!> {
    let mut io = BufReader::new(io);
    loop {
        let Message { tag: kind, number, body, memory: _memory } =
            message::receive(&mut io, Some(memory), |kind| answer.receiving(kind)).await?;
        let (status, body) = match answer.answer(kind, body).await {
            Ok(body) => (ANSWERED, body),
            Err(why) => (REFUSED, why.into_bytes()),
        };
        message::send(&mut io, status, number, body.into()).await?;
    }
}
