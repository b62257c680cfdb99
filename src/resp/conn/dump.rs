//! The dump file for `redis-cli --rdb`. As in an export, each key is whole, but the file is not of one moment.

use std::{
    collections::HashSet,
    hash::{BuildHasher, RandomState},
    io::{self, BufWriter, Write},
    sync::Arc,
};

use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::{
    node::{Cursor, DATABASES, Element, Entry, Key, Node},
    rdb::{
        Writer,
        collection::{Dialect, Encoder},
    },
};

const PIECE_LEN: usize = 256 << 10;
/// Entries of one page of the scan. They are shared with the cache, not copied.
const PAGE: usize = 64;

/// The reply to `SYNC` in pieces. After an error it lacks its end, which the client notices.
pub fn pieces(node: Arc<Node>) -> Receiver<Vec<u8>> {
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
    let (engine, random) = (node.engine(), RandomState::new());
    let standing = || node.placement().map(|placement| placement.served());
    let (before, mark) = (standing(), format!("{:020}{:020}", random.hash_one(0), random.hash_one(1)));
    write!(out, "$EOF:{mark}\r\n")?;
    let mut file = Writer::new(out)?;
    for namespace in 0..DATABASES {
        let count = engine.count(namespace).map_err(io::Error::other)?;
        let (mut next, mut seen) = ((count > 0).then_some(Cursor::START), HashSet::new());
        if next.is_some() {
            file.database(namespace.into(), count, 0)?;
        }
        while let Some(cursor) = next {
            let page =
                engine.scan(cursor, Key { namespace, bytes: b"" }, PAGE).wait().map_err(io::Error::other)?;
            // Redis refuses a file with the same key twice. One that is written again comes in the same part of the index.
            let names = || page.entries.iter().map(|entry| entry.key().bytes.to_vec());
            for (entry, _) in engine
                .load_each(page.entries.clone())
                .zip(names())
                .filter(|(_, name)| seen.insert(name.clone()))
            {
                add(node, &mut file, &entry.map_err(io::Error::other)?)?;
            }
            if page.next.is_some_and(Cursor::is_restart) {
                return Err(io::Error::other("this node has reloaded its data meanwhile"));
            }
            if page.next.is_some_and(|next| next.part() != cursor.part()) {
                seen = names().collect();
            }
            next = page.next;
        }
    }
    if standing() != before {
        return Err(io::Error::other("slots have moved meanwhile"));
    }
    let mut out = file.finish()?;
    out.write_all(mark.as_bytes())?;
    out.flush()
}

fn add(node: &Node, file: &mut Writer<impl Write>, entry: &Entry) -> io::Result<()> {
    let (moment, key) = (node.engine().moment(), entry.key().bytes);
    let expires = entry.deadline().map(|at| moment.to_system(at).0);
    let Some(collection) = entry.collection(moment.engine_now()) else {
        return file.entry(key, &entry.value().map_err(io::Error::other)?, expires);
    };
    let elements = collection
        .iter()
        .map(|element| Element { deadline: element.deadline.map(|at| moment.to_system(at)), ..element });
    let mut encoder = Encoder::new(collection.data_type(), Dialect::Redis);
    elements.clone().for_each(|element| encoder.count(&element));
    // All fields of a hash may have expired.
    if encoder.len == 0 {
        return Ok(());
    }
    file.collection(key, &encoder, expires)?;
    elements.into_iter().try_for_each(|element| file.element(&mut encoder, &element))?;
    file.end_collection(&mut encoder)
}
