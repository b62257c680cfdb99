//! The replication link to a primary of the source. A thread receives into queues.
//!
//! The link always acknowledges the same offset. A primary counts an up-to-date replica for `WAIT`, and makes it the successor in
//! a `FAILOVER`, which would leave the source without a primary.

use std::{
    io::ErrorKind,
    net::{Shutdown, TcpStream},
    sync::{Arc, OnceLock},
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::internal::resp::Value as Reply;

use super::queue::Queue;
use crate::tool::import::{
    address::Address,
    connection::{Connection, Trouble},
};

/// A primary drops a silent replica. It may also miss the first acknowledgement after a dump, and then holds its stream back.
const ACK_EVERY: Duration = Duration::from_millis(200);
/// A primary sends a ping every 10 seconds.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A replication link. It ends when only its own thread holds a reference to it.
#[derive(Debug)]
pub(super) struct Link {
    pub primary: Address,
    socket: TcpStream,
    /// The replication id.
    pub history: String,
    /// Set if the source sends a dump: the offset that it ends at.
    pub dump_offset: Option<u64>,
    pub dump: Queue,
    pub stream: Queue,
    /// The fixed offset that the link acknowledges.
    constant: &'static [u8],
    /// Why the link has ended. Set before the queues end early.
    pub end: OnceLock<Trouble>,
}

impl Link {
    /// Asks for the stream behind an offset of a history, or else for a dump. `head` is the primary's offset.
    pub(super) fn open(
        primary: &Address,
        head: u64,
        after: Option<(&str, u64)>,
    ) -> Result<Arc<Link>, Trouble> {
        let mut connection = Connection::open("source", primary)?;
        if let Reply::Error(text) = connection.call(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])? {
            return Err(refusal(&connection, &text));
        }
        // Valkey gives an older replica no dump that has fields with a TTL. Redis refuses the option.
        connection.call(&[b"REPLCONF", b"version", b"9.0.0"])?;
        let (history, next) =
            after.map_or(("?", "-1".to_owned()), |(history, offset)| (history, (offset + 1).to_string()));
        connection.stage(&[b"PSYNC", history.as_bytes(), next.as_bytes()]);
        // A new replica counts as having offset 0, which is the current one of an idle primary that never had a replica. That
        // offset never becomes 1, because no command is so short.
        let constant: &[u8] = if head == 0 { b"1" } else { b"0" };
        connection.stage(&[b"REPLCONF", b"ACK", constant]);
        connection.flush()?;
        let answer = connection.line()?;
        let (history, dump_offset) = match Vec::from_iter(answer.split(' '))[..] {
            ["+CONTINUE", history] if after.is_some() => (history, None),
            ["+FULLRESYNC", history, offset] if let Ok(offset) = offset.parse() => (history, Some(offset)),
            _ => return Err(refusal(&connection, answer.trim_start_matches('-'))),
        };
        let link = Arc::new(Link {
            primary: primary.clone(),
            socket: connection.socket.stream().try_clone().map_err(|e| connection.broken(&e))?,
            history: history.to_owned(),
            dump_offset,
            dump: Queue::default(),
            stream: Queue::default(),
            constant,
            end: OnceLock::new(),
        });
        let own = link.clone();
        thread::spawn(move || {
            if let Err(trouble) =
                own.receive_dump(&mut connection).and_then(|()| own.receive_stream(&mut connection))
            {
                own.end.get_or_init(|| trouble);
            }
            own.dump.close();
            own.stream.close();
        });
        Ok(link)
    }

    /// Ends the link to a replaced primary, which may hang or keep its role for a while.
    pub(super) fn leave(&self) {
        self.end.get_or_init(|| Trouble::Lost(format!("source {} is no longer the primary", self.primary)));
        self.socket.shutdown(Shutdown::Both).ok();
    }

    fn is_wanted(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 1
    }

    /// Why the link has ended, if it has.
    pub(super) fn trouble(&self) -> Option<Trouble> {
        self.end.get().map(|trouble| match trouble {
            Trouble::Lost(why) => Trouble::Lost(why.clone()),
            Trouble::Fatal(error) => Trouble::Fatal(error.clone()),
        })
    }

    /// Receives a dump, which has a length or ends with a mark. Nothing follows a mark until the first acknowledgement.
    fn receive_dump(self: &Arc<Self>, connection: &mut Connection) -> Result<(), Trouble> {
        if self.dump_offset.is_none() {
            return Ok(());
        }
        let header = connection.line()?;
        let (mark, mut left) = match (header.strip_prefix("$EOF:"), header.strip_prefix('$').map(str::parse))
        {
            (Some(mark), _) => (mark.as_bytes(), usize::MAX),
            (_, Some(Ok(len))) => (&b""[..], len),
            _ => return Err(refusal(connection, &header)),
        };
        while self.is_wanted() {
            let bytes = connection.socket.received();
            let (len, is_marked) =
                (bytes.len().saturating_sub(mark.len()).min(left), !mark.is_empty() && bytes.ends_with(mark));
            self.dump.push(&bytes[..len]).map_err(Trouble::no_scratch)?;
            connection.socket.take(len + if is_marked { mark.len() } else { 0 });
            left -= len;
            if is_marked || left == 0 {
                break;
            }
            connection.socket.receive().map_err(|e| connection.broken(&e))?;
        }
        self.dump.close();
        Ok(())
    }

    fn receive_stream(self: &Arc<Self>, connection: &mut Connection) -> Result<(), Trouble> {
        connection.socket.stream().set_read_timeout(Some(ACK_EVERY)).map_err(|e| connection.broken(&e))?;
        let (mut heard_at, mut acknowledged_at) = (Instant::now(), None::<Instant>);
        while self.is_wanted() {
            let len = connection.socket.received().len();
            self.stream.push(connection.socket.received()).map_err(Trouble::no_scratch)?;
            connection.socket.take(len);
            if acknowledged_at.is_none_or(|at| at.elapsed() >= ACK_EVERY) {
                connection.stage(&[b"REPLCONF", b"ACK", self.constant]);
                connection.flush()?;
                acknowledged_at = Some(Instant::now());
            }
            match connection.socket.receive() {
                Ok(()) => heard_at = Instant::now(),
                Err(e) if e.kind() == ErrorKind::WouldBlock && heard_at.elapsed() < SILENCE_MAX => {}
                Err(e) => return Err(connection.broken(&e)),
            }
        }
        Ok(())
    }
}

fn refusal(connection: &Connection, text: &str) -> Trouble {
    match connection.refused(text) {
        Trouble::Fatal(_) => Trouble::fatal(format!(
            "{} refuses PSYNC: {text}\nits user needs +psync and +replconf. If the service forbids them, make a paused copy: stop the \
             writes, and run `emberkeep import` without --follow (docs/from-redis.md)",
            connection.name
        )),
        lost => lost,
    }
}
