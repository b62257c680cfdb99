//! Sends the messages of this node to another one.

use std::{
    hash::{BuildHasher, RandomState},
    io,
    sync::{Arc, LazyLock},
};

use tokio::{
    io::{AsyncWrite, AsyncWriteExt, BufWriter},
    time::{Instant, timeout_at},
};

use super::{HEARTBEAT, LOST, NO_MESSAGE, Reader};
use crate::{
    error::{Code, Error, Result},
    node::{
        Node,
        messages::{Audience, Message, Reception},
    },
};

/// The number of messages that are read at once.
const BATCH: usize = 256;

static PROCESS: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0) | 1);

/// The request of a reader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    reader: Reader,
    /// The number of the reader's first message; `None`: the next one.
    from: Option<u64>,
}

impl Wanted {
    /// `after` is `PROCESS-NUMBER`. A reader that knew another process gets all messages of this one.
    ///
    /// # Errors
    /// `InvalidArgument`; `NoMember` if this is not the node that it looks for.
    pub(crate) fn parse(
        node: &Node,
        reader: Option<&str>,
        of: Option<&str>,
        after: Option<&str>,
    ) -> Result<Wanted> {
        let known = [Reader::Replica, Reader::Member, Reader::OtherSet]
            .into_iter()
            .find(|known| Some(known.as_str()) == reader);
        let reader = known.ok_or_else(|| Error::invalid("reader must be replica, member or set"))?;
        if of != Some(&reader.realm(node)) {
            return Err(Error::new(Code::NoMember, "a node with other data has this address now"));
        }
        let position = |text: &str| {
            let (process, number) = text.split_once('-')?;
            Some(if process.parse::<u64>().ok()? == *PROCESS { number.parse().ok()? } else { 0 })
        };
        let from = after
            .map(|text| position(text).ok_or_else(|| Error::invalid("after must be two numbers")))
            .transpose()?;
        Ok(Wanted { reader, from })
    }

    fn has(&self, message: &Message, is_own: bool) -> bool {
        match self.reader {
            Reader::Replica => true,
            Reader::Member => is_own,
            Reader::OtherSet => is_own && message.audience == Audience::Cluster,
        }
    }
}

/// Serves a reader until its connection ends.
pub(crate) async fn serve(node: Arc<Node>, io: impl AsyncWrite, wanted: Wanted) -> io::Result<()> {
    let (messages, out) = (&node.messages, &mut std::pin::pin!(BufWriter::new(io)));
    messages.keep();
    let mut reception = messages.reception.subscribe();
    if wanted.reader == Reader::Replica {
        messages.receive();
        reception.wait_for(|reception| *reception != Reception::Connecting).await.ok();
    }
    let (mut changes, mut next) = (messages.changes(), wanted.from.unwrap_or_else(|| messages.end()));
    let (mut heartbeat_at, mut losses) = (Instant::now(), messages.losses());
    // A replica must not take silence for a quiet primary.
    while wanted.reader != Reader::Replica || *reception.borrow() != Reception::CutOff {
        let has_missed =
            wanted.reader == Reader::Replica && std::mem::replace(&mut losses, messages.losses()) != losses;
        let Some(batch) = messages.read(next, BATCH).filter(|_| !has_missed) else {
            next = messages.end();
            write(out, next, LOST, [&[], &[]]).await?;
            continue;
        };
        if node.access().refuses_peers() {
            break;
        }
        for (message, is_own) in &batch {
            next += 1;
            // After an error the write that the message follows may be lost.
            if wanted.has(message, *is_own) && node.log().wait_for(message.barrier).await.is_ok() {
                write(out, next, message.audience as u8, [&message.channel, &message.payload]).await?;
            }
        }
        if heartbeat_at <= Instant::now() {
            heartbeat_at = Instant::now() + HEARTBEAT;
            write(out, next, NO_MESSAGE, [&[], &[]]).await?;
        }
        out.flush().await?;
        if batch.len() < BATCH {
            timeout_at(heartbeat_at, changes.changed()).await.ok();
        }
    }
    Ok(())
}

async fn write(
    out: &mut (impl AsyncWrite + Unpin),
    next: u64,
    kind: u8,
    parts: [&[u8]; 2],
) -> io::Result<()> {
    let [channel_len, payload_len] = parts.map(|part| (part.len() as u32).to_be_bytes());
    for bytes in [
        &PROCESS.to_be_bytes()[..],
        &next.to_be_bytes(),
        &[kind],
        &channel_len,
        &payload_len,
        parts[0],
        parts[1],
    ] {
        out.write_all(bytes).await?;
    }
    Ok(())
}
