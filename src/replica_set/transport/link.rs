//! A connection to another member, which carries many requests at a time.
//!
//! A task connects, sends requests in order, and matches answers to them by number. So a caller may stop waiting at any time,
//! and the connection stays intact. The queue of the task holds one request; the others stay with their callers, so abandoned
//! requests to a silent member use no memory.
//!
//! When the connection fails, all of its calls fail at once, and the next call makes a new one. Nothing is sent twice. A
//! connection on which the other side reads nothing for 10 s is closed by the system (`emberkeep_client`).
//!
//! Not here: retries.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use emberkeep_client::internal::{Address, PeerKey};
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader},
    sync::{mpsc, oneshot},
    task::AbortHandle,
    time::{Instant, timeout_at},
};

use super::{
    body::Body,
    message,
    message::{ANSWERED, BODY_LEN_MAX, Message, PROTOCOL},
};
use crate::{replica_set::timing::CONNECT_DEADLINE, replication::peer::Peer, sync::Mutex};

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkError {
    /// The other member did not get the request.
    NotSent(String),
    /// It may have got the request, and may still handle it.
    Lost(String),
    /// It answered with this error.
    Refused(String),
}
use LinkError::{Lost, NotSent, Refused};

impl fmt::Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (NotSent(why) | Lost(why) | Refused(why)) = self;
        f.write_str(why)
    }
}

impl std::error::Error for LinkError {}

/// A connection to another member. It is made when it is first needed, and again after it broke. Clones share it.
#[derive(Clone, Debug)]
pub struct Link(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    address: Address,
    /// The route, which names the member that the connection is for.
    route: String,
    peer_key: Option<PeerKey>,
    /// The last connection; it may have ended.
    connection: Mutex<Option<Connection>>,
}

/// A handle to the task of a connection.
#[derive(Clone, Debug)]
struct Connection {
    requests: mpsc::Sender<Request>,
    /// Why it has ended. Set before its calls fail.
    end: Arc<OnceLock<String>>,
    /// When a part of a long answer last arrived.
    progress: Arc<Mutex<Instant>>,
    task: AbortHandle,
}

/// A request on its way to the task.
#[derive(Debug)]
struct Request {
    kind: u8,
    body: Body,
    answer: oneshot::Sender<Message>,
}

/// Requests that were sent and have no answer yet, by number.
type Waiting = Mutex<HashMap<u64, oneshot::Sender<Message>>>;

impl Link {
    /// A link to the node at `address`, with TLS if the address says so. `route` names the member: another node that has this
    /// address by now refuses the connection. `peer_key` is proven if the node asks for it.
    pub fn new(address: Address, route: String, peer_key: Option<PeerKey>) -> Link {
        Link(Arc::new(Shared { address, route, peer_key, connection: Mutex::default() }))
    }

    /// Sends a request and waits for the answer. Calls may overlap; the other side handles them in the order in which they
    /// were sent. `within` begins anew with each part of a long answer, so a slow link is no error.
    ///
    /// Must be called in a runtime of `tokio`. The runtime of the call that connects also drives the connection.
    ///
    /// # Errors
    /// [`LinkError`] says whether the request may have arrived.
    pub async fn call(&self, kind: u8, request: Vec<u8>, within: Duration) -> Result<Bytes, LinkError> {
        self.call_with(kind, request.into(), within).await
    }

    /// As [`call`](Self::call), with a request in pieces.
    pub(crate) async fn call_with(
        &self,
        kind: u8,
        request: Body,
        within: Duration,
    ) -> Result<Bytes, LinkError> {
        if request.len() > BODY_LEN_MAX {
            return Err(NotSent(message::too_long(request.len())));
        }
        let mut deadline = Instant::now() + within;
        let too_late = || format!("{} has not answered in time, within={within:?}", self.0.address);
        let Connection { requests, end, progress, .. } = self.connection();
        let why =
            || end.get().cloned().unwrap_or_else(|| "the runtime of the connection has ended".to_owned());
        let (answer, mut answered) = oneshot::channel();
        match timeout_at(deadline, requests.send(Request { kind, body: request, answer })).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(NotSent(why())),
            Err(_) => return Err(NotSent(too_late())),
        }
        loop {
            match timeout_at(deadline, &mut answered).await {
                Ok(Ok(Message { tag: ANSWERED, body, .. })) => return Ok(body),
                Ok(Ok(Message { body, .. })) => {
                    return Err(Refused(String::from_utf8_lossy(&body).into_owned()));
                }
                Ok(Err(_)) => return Err(Lost(why())),
                Err(_) => deadline = *progress.lock() + within,
            }
            if deadline <= Instant::now() {
                return Err(Lost(too_late()));
            }
        }
    }

    /// Connects, unless there is a connection.
    pub(crate) fn connect(&self) {
        self.connection();
    }

    /// Closes the connection. Its calls fail.
    pub(crate) fn reset(&self) {
        if let Some(connection) = self.0.connection.lock().take() {
            connection.end.get_or_init(|| format!("the connection to {} was stuck", self.0.address));
            connection.task.abort();
        }
    }

    /// The connection; a new one if the last has ended.
    fn connection(&self) -> Connection {
        let mut connection = self.0.connection.lock();
        if let Some(connection) = connection.as_ref().filter(|last| !last.requests.is_closed()) {
            return connection.clone();
        }
        let (requests, queue) = mpsc::channel(1);
        // Keeps the queue full while the task connects. If it cannot, all calls made meanwhile fail as not sent.
        let connected = requests.clone().try_reserve_owned().expect("the queue is new");
        let end = Arc::<OnceLock<String>>::default();
        let peer = Peer::new(self.0.address.clone(), self.0.peer_key.clone())
            .with_connect_deadline(CONNECT_DEADLINE);
        let progress = Arc::new(Mutex::new(Instant::now()));
        let task =
            tokio::spawn(run(peer, self.0.route.clone(), connected, queue, end.clone(), progress.clone()));
        connection.insert(Connection { requests, end, progress, task: task.abort_handle() }).clone()
    }
}

/// Names the id, not only the address: a node with an emptied disk has lost its votes, and must not count as the old member.
pub(crate) fn route_to(id: u64) -> String {
    format!("/v1/set/link?to={id}")
}

/// The task of a connection.
async fn run(
    peer: Peer,
    route: String,
    connected: mpsc::OwnedPermit<Request>,
    mut queue: mpsc::Receiver<Request>,
    end: Arc<OnceLock<String>>,
    progress: Arc<Mutex<Instant>>,
) {
    let waiting = Waiting::default();
    let why = match peer.upgrade(&route, PROTOCOL).await {
        Ok(io) => {
            drop(connected);
            let (from, to) = tokio::io::split(io);
            let why = tokio::select! {
                why = send_requests(to, &mut queue, &waiting) => why,
                why = take_answers(from, &waiting, &progress) => why,
            };
            format!("the connection to {} was lost: {why}", peer.address())
        }
        Err(no_reply) => no_reply.to_string(),
    };
    end.get_or_init(|| why);
    // All calls that are left fail when `queue` and `waiting` are dropped here.
}

/// Returns why it has ended.
async fn send_requests(
    mut to: impl AsyncWrite + Unpin,
    queue: &mut mpsc::Receiver<Request>,
    waiting: &Waiting,
) -> String {
    for number in 0.. {
        let Some(Request { kind, body, answer }) = queue.recv().await else { break };
        if answer.is_closed() {
            continue;
        }
        waiting.lock().insert(number, answer);
        if let Err(error) = message::send(&mut to, kind, number, body).await {
            return error.to_string();
        }
    }
    "the link was dropped".to_owned()
}

/// Returns why it has ended.
async fn take_answers(from: impl AsyncRead + Unpin, waiting: &Waiting, progress: &Mutex<Instant>) -> String {
    let mut from = BufReader::new(from);
    let receiving = |_| *progress.lock() = Instant::now();
    loop {
        let answer = match message::receive(&mut from, None, receiving).await {
            Ok(answer) => answer,
            Err(error) => return error.to_string(),
        };
        let caller = waiting.lock().remove(&answer.number);
        // A caller that has stopped waiting is no error, an answer without a request is one.
        match caller {
            Some(caller) => drop(caller.send(answer)),
            None => return "an answer came without a request".to_owned(),
        }
    }
}
