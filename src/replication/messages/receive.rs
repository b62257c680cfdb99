//! Reads the messages of the other nodes, in a thread of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use emberkeep_client::internal::{Address, PeerKey};
use futures_util::FutureExt;
use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, BufReader},
    task::AbortHandle,
    time::{Instant, sleep, timeout},
};

use super::{LOST, NO_MESSAGE, PROTOCOL, Reader};
use crate::{
    node::{
        AckBarrier, Node, Role,
        messages::{Audience, Message, Reception},
    },
    replication::peer::Peer,
    sync::Mutex,
};

/// The interval of looking for new nodes, and of connecting again.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The interval of checking the connections while a subscriber waits for them.
const LOOK_SOON: Duration = Duration::from_millis(5);
/// The interval of looking for new nodes before the first subscriber.
const LOOK_SELDOM: Duration = Duration::from_secs(1);
/// The first subscriber waits this long for a node that does not answer.
const CONNECTING_MAX: Duration = Duration::from_secs(2);
/// A connection without a byte for this long is replaced. A replica without its primary for this long is cut off.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Starts the thread.
///
/// # Errors
/// If the system cannot start a thread.
pub(crate) fn start(node: Arc<Node>, key: Option<PeerKey>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    node.messages.connect();
    let run = move || node.clone().run_thread(|| runtime.block_on(run(node, key).boxed_local()));
    std::thread::Builder::new().name("messages".to_owned()).spawn(run).map(drop)
}

/// The connection to one node.
struct Link {
    task: AbortHandle,
    /// `None` until the first attempt has ended.
    is_up: Arc<Mutex<Option<bool>>>,
}

impl Link {
    fn is_up(&self) -> Option<bool> {
        *self.is_up.lock()
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The nodes to read, each with the kind of reader that this node is for it.
fn sources(node: &Node) -> BTreeSet<(String, Reader)> {
    let (set, placement) = (node.log().replica_set(), node.topology().placement());
    let members = set
        .members
        .iter()
        .filter(|(id, _)| **id != set.own)
        .map(|(_, member)| (&member.http, Reader::Member));
    let sets = placement
        .iter()
        .flat_map(|placement| placement.map.sets.iter().filter(|(number, _)| **number != placement.own));
    let others = sets.flat_map(|(_, set)| &set.nodes).map(|other| (&other.http, Reader::OtherSet));
    match node.log().upstream().filter(|_| !node.log().is_member()) {
        Some(upstream) => [(upstream.primary.to_string(), Reader::Replica)].into(),
        None => members.chain(others).map(|(at, reader)| (at.to_string(), reader)).collect(),
    }
}

async fn run(node: Arc<Node>, key: Option<PeerKey>) {
    let (messages, mut links) = (&node.messages, BTreeMap::<(String, Reader), Link>::new());
    let (mut changes, mut connecting_since, mut reached_at) =
        (messages.reception.subscribe(), None, None::<Instant>);
    loop {
        let (reception, mut sources, now) = (*changes.borrow_and_update(), sources(&node), Instant::now());
        if node.log().is_member() || !sources.is_empty() {
            messages.keep();
        }
        messages.trim();
        if reception == Reception::Off {
            timeout(LOOK_SELDOM, changes.changed()).await.ok();
            continue;
        }
        let is_first = connecting_since.is_none();
        let is_upstream = |(_, reader): &&(String, Reader)| *reader == Reader::Replica;
        if !is_first && sources.iter().find(is_upstream) != links.keys().find(is_upstream) {
            messages.missed("this node has another primary");
        }
        links.retain(|source, _| sources.remove(source));
        for (at, reader) in sources {
            let Ok(address) = at.parse::<Address>() else { continue };
            let (peer, is_up) =
                (Peer::new(address, key.clone()).with_connect_deadline(CONNECTING_MAX), Arc::default());
            // A node that has joined later may have published already.
            let after = (!is_first && reader != Reader::Replica).then_some((0, 0));
            let task = tokio::spawn(read(node.clone(), peer, reader, after, Arc::clone(&is_up)).boxed())
                .abort_handle();
            links.insert((at, reader), Link { task, is_up });
        }
        let is_connecting = reception == Reception::Connecting
            && now - *connecting_since.get_or_insert(now) < CONNECTING_MAX
            && links.values().any(|link| link.is_up().is_none());
        connecting_since.get_or_insert(now);
        if is_connecting {
            sleep(LOOK_SOON).await;
            continue;
        }
        let primary = node.log().upstream().map(|upstream| upstream.primary.to_string());
        let is_primary = |((at, _), link): (&(String, Reader), &Link)| {
            Some(at) == primary.as_ref() && link.is_up() == Some(true)
        };
        // An election is no reason to refuse the first subscriber.
        if node.log().role() == Role::Primary
            || links.iter().any(is_primary)
            || primary.is_none() && reached_at.is_none()
        {
            reached_at = Some(now);
        }
        let next = if reached_at.is_some_and(|at| now - at < SILENCE_MAX) {
            Reception::On
        } else {
            Reception::CutOff
        };
        if next != reception {
            messages.reception.send_replace(next);
            if next == Reception::CutOff {
                messages.missed("this node does not reach its primary");
            }
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Reads the messages of one node, over one connection after the other.
async fn read(
    node: Arc<Node>,
    peer: Peer,
    reader: Reader,
    mut after: Option<(u64, u64)>,
    is_up: Arc<Mutex<Option<bool>>>,
) {
    let report = |state| *is_up.lock() = Some(state);
    loop {
        let mut target = format!("/v1/messages?reader={}&of={}", reader.as_str(), reader.realm(&node));
        target.extend(after.map(|(process, next)| format!("&after={process}-{next}")));
        if let Ok(io) = peer.upgrade(&target, PROTOCOL).await {
            let mut io = BufReader::new(io);
            while let Ok(position) = take(&node, &mut io).await {
                after = Some(position);
                report(true);
            }
        }
        report(false);
        after.get_or_insert((0, 0));
        sleep(LOOK_EVERY).await;
    }
}

/// Reads a record and delivers its message. Returns the position after it.
async fn take(node: &Node, io: &mut (impl AsyncBufRead + Unpin)) -> io::Result<(u64, u64)> {
    let head = async {
        Ok::<_, io::Error>((
            io.read_u64().await?,
            io.read_u64().await?,
            io.read_u8().await?,
            io.read_u32().await?,
            io.read_u32().await?,
        ))
    };
    let (process, next, kind, channel_len, payload_len) = timeout(SILENCE_MAX, head).await??;
    let (channel, payload) = (bytes(io, channel_len as usize).await?, bytes(io, payload_len as usize).await?);
    match [Audience::Cluster, Audience::Set, Audience::Shard]
        .into_iter()
        .find(|audience| *audience as u8 == kind)
    {
        Some(audience) => {
            _ = node
                .messages
                .publish(Message { audience, channel, payload, barrier: AckBarrier::default() }, false)
        }
        None if kind == LOST => node.messages.missed("messages of another node were missed"),
        None if kind == NO_MESSAGE => {}
        None => return Err(io::ErrorKind::InvalidData.into()),
    }
    Ok((process, next))
}

/// Memory grows with the bytes that arrive, and the timeout begins anew with each.
async fn bytes(io: &mut (impl AsyncBufRead + Unpin), len: usize) -> io::Result<Arc<[u8]>> {
    let mut bytes = Vec::new();
    while bytes.len() < len {
        let arrived = timeout(SILENCE_MAX, io.fill_buf()).await??;
        let count = Some(arrived.len().min(len - bytes.len()))
            .filter(|count| *count > 0)
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        bytes.extend_from_slice(&arrived[..count]);
        io.consume(count);
    }
    Ok(bytes.into())
}
