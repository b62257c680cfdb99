//! Sends a dump file to `redis-cli --rdb`.

use std::{
    hash::{BuildHasher, RandomState},
    io::{self, BufWriter, Write},
    sync::Arc,
};

use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::{
    node::Node,
    resp::dump::{self, ReadBy},
};

const PIECE_LEN: usize = 256 << 10;

/// The reply to `SYNC` in pieces. After an error it lacks its end, which the client notices.
pub(super) fn pieces(node: Arc<Node>) -> Receiver<Vec<u8>> {
    let (sender, receiver) = channel(2);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = write(&node, BufWriter::with_capacity(PIECE_LEN, Pieces(sender))) {
            tracing::warn!("a dump file was not sent completely: {error}");
        }
    });
    receiver
}

struct Pieces(Sender<Vec<u8>>);

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .blocking_send(bytes.to_vec())
            .map(|()| bytes.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write(node: &Node, mut out: impl Write) -> io::Result<()> {
    let random = RandomState::new();
    let mark = format!("{:020}{:020}", random.hash_one(0), random.hash_one(1));
    write!(out, "$EOF:{mark}\r\n")?;
    let (mut out, _) = dump::write(node, ReadBy::Redis72, out)?;
    out.write_all(mark.as_bytes())?;
    out.flush()
}
