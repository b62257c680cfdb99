//! A bare server on loopback, which shows what sockets, syncs and the load generator cost on this machine.
//!
//! ```text
//! floor serve PORT [--log FILE] [--follower PORT]   GET and SET over RESP or HTTP, in one thread
//! floor follow PORT [--log FILE]                    syncs what it receives, and acknowledges it
//! floor relay PORT --to PORT                        passes bytes on, without parsing them
//! floor delay PORT --to PORT --ms DELAY             the same, later: a long link
//! floor tokio PORT --resp PORT [--log FILE]                                  writes, on tokio and axum
//! floor raft-lead PORT --resp PORT --first PORT --second PORT [--log FILE]   the leader of a set on openraft and axum
//! floor raft-follow PORT --id 1|2 [--log FILE]                               one of its two followers
//! ```
//!
//! It has no checksums, expiry, eviction, recovery or elections. `serve` has one follower, which applies nothing: the least that a
//! quorum of three needs. It has one group in flight, so with many clients another design could be faster. `quorum.py` runs it.

#![expect(clippy::disallowed_methods, reason = "it measures the real disk")]

mod clients;
mod delay;
mod raft;
mod wire;

use std::{
    collections::HashMap,
    fs::File,
    io::{self, BufReader, ErrorKind, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    os::{fd::AsRawFd, unix::fs::FileExt},
    time::Duration,
};

use mio::{Events, Interest, Poll, Token, unix::SourceFd};
use wire::Request;

/// The log is a ring buffer: it overwrites blocks that are already allocated.
const LOG_LEN: u64 = 64 << 20;
const BLOCK_LEN: usize = 4096;
const READ_LEN: usize = 64 << 10;

fn main() -> io::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let flag = |name: &str| args.iter().skip_while(|arg| *arg != name).nth(1);
    let port = |name: &str| flag(name).and_then(|port| port.parse::<u16>().ok());
    let mut log = flag("--log").map(|path| Log::create(path)).transpose()?;
    let listen = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    if let (Some(own), Some(to), Some(ms)) = (port("delay"), port("--to"), port("--ms")) {
        return delay::serve(&listen(own)?, || connect(to), Duration::from_millis(ms.into()));
    }
    if let (Some(http), Some(resp)) = (port("tokio"), port("--resp")) {
        let sync =
            move |group: &mut _| std::future::ready(log.iter_mut().try_for_each(|log| log.sync(group)));
        return clients::serve(listen(http)?, listen(resp)?, sync);
    }
    if let [Some(http), Some(resp), Some(first), Some(second)] =
        ["raft-lead", "--resp", "--first", "--second"].map(port)
    {
        return raft::lead(listen(http)?, listen(resp)?, [first, second], log);
    }
    if let (Some(own), Some(id @ 1..=2)) = (port("raft-follow"), port("--id")) {
        return raft::follow(listen(own)?, id.into(), log);
    }
    match (port("serve"), port("follow"), port("relay").zip(port("--to"))) {
        (Some(own), ..) => {
            let follower = port("--follower").map(connect).transpose()?;
            serve(Sockets::new(listen(own)?)?, log, follower)
        }
        (_, Some(own), _) => follow(&listen(own)?, log),
        (.., Some((own, to))) => relay(Sockets::new(listen(own)?)?, to),
        _ => Err(io::Error::other(
            "the first arguments are serve, follow, relay, delay, tokio, raft-lead or raft-follow, and a port",
        )),
    }
}

fn connect(port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_nodelay(true).map(|()| stream)
}

/// Answers all requests that have arrived after one sync, which overlaps that of the follower.
fn serve(mut sockets: Sockets, mut log: Option<Log>, mut follower: Option<TcpStream>) -> io::Result<()> {
    let mut map = Map::default();
    let (mut group, mut ready) = (Vec::new(), Vec::new());
    let is_logged = log.is_some() || follower.is_some();
    loop {
        sockets.receive(&mut ready, |_, _| Ok(()))?;
        // Reserves room for the length of the group.
        group.clear();
        group.extend([0; 4]);
        for id in &ready {
            let Some(Connection { input, output, .. }) = sockets.open.get_mut(id) else { continue };
            let mut rest = &input[..];
            while let Some(request) = Request::take(&mut rest) {
                let Some(value) = request.value else {
                    request.reply(map.get(request.key), output);
                    continue;
                };
                map.put(request.key, value);
                if is_logged {
                    group.extend_from_slice(request.key);
                    group.extend_from_slice(value);
                }
                request.reply(&[], output);
            }
            input.drain(..input.len() - rest.len());
        }
        if group.len() > 4 {
            let len = group.len() as u32 - 4;
            group[..4].copy_from_slice(&len.to_le_bytes());
            follower.iter_mut().try_for_each(|follower| follower.write_all(&group))?;
            log.iter_mut().try_for_each(|log| log.sync(&mut group))?;
            follower.iter_mut().try_for_each(|follower| follower.read_exact(&mut [0]))?;
        }
        ready.iter().for_each(|id| sockets.send(*id));
    }
}

fn follow(listener: &TcpListener, mut log: Option<Log>) -> io::Result<()> {
    let (mut len, mut group) = ([0; 4], Vec::new());
    loop {
        let (stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        let mut leader = BufReader::new(stream);
        while leader.read_exact(&mut len).is_ok() {
            group.resize(u32::from_le_bytes(len) as usize, 0);
            leader.read_exact(&mut group)?;
            log.iter_mut().try_for_each(|log| log.sync(&mut group))?;
            leader.get_mut().write_all(&[0])?;
        }
    }
}

/// Gives each client a connection of its own to the server.
fn relay(mut sockets: Sockets, to: u16) -> io::Result<()> {
    let (mut partners, mut ready) = (HashMap::new(), Vec::new());
    loop {
        sockets.receive(&mut ready, |sockets, client| {
            let server = sockets.add(connect(to)?)?;
            partners.extend([(client, server), (server, client)]);
            Ok(())
        })?;
        for id in &ready {
            match sockets.open.get_disjoint_mut([id, &partners[id]]) {
                [Some(from), Some(to)] => to.output.append(&mut from.input),
                _ => drop(sockets.open.remove(&partners[id])),
            }
            sockets.send(partners[id]);
        }
    }
}

#[derive(Default)]
struct Map(HashMap<Box<[u8]>, Vec<u8>, foldhash::fast::RandomState>);

impl Map {
    fn get(&self, key: &[u8]) -> &[u8] {
        self.0.get(key).map_or(&[], |value| value)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        match self.0.get_mut(key) {
            Some(old) => value.clone_into(old),
            None => drop(self.0.insert(key.into(), value.to_vec())),
        }
    }
}

struct Log {
    file: File,
    end: u64,
}

impl Log {
    fn create(path: &str) -> io::Result<Log> {
        let mut file = File::create(path)?;
        // Writes one page at a time, because a sync writes a large page of the page cache as a whole.
        (0..LOG_LEN / BLOCK_LEN as u64).try_for_each(|_| file.write_all(&[0; BLOCK_LEN]))?;
        file.sync_all().map(|()| Log { file, end: 0 })
    }

    fn sync(&mut self, group: &mut Vec<u8>) -> io::Result<()> {
        group.resize(group.len().next_multiple_of(BLOCK_LEN), 0);
        if self.end + group.len() as u64 > LOG_LEN {
            self.end = 0;
        }
        self.file.write_all_at(group, self.end)?;
        self.end += group.len() as u64;
        self.file.sync_data()
    }
}

struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
    output: Vec<u8>,
}

/// The connections of a port. One read or write each is enough: the loads never send more than a socket holds.
struct Sockets {
    listener: TcpListener,
    poll: Poll,
    events: Events,
    open: HashMap<usize, Connection, foldhash::fast::RandomState>,
    last_id: usize,
    buffer: Vec<u8>,
}

impl Sockets {
    const LISTENER: Token = Token(0);

    fn new(listener: TcpListener) -> io::Result<Sockets> {
        let poll = Poll::new()?;
        listener.set_nonblocking(true)?;
        poll.registry().register(&mut SourceFd(&listener.as_raw_fd()), Self::LISTENER, Interest::READABLE)?;
        let (events, buffer) = (Events::with_capacity(256), vec![0; READ_LEN]);
        Ok(Sockets { listener, poll, events, open: HashMap::default(), last_id: 0, buffer })
    }

    fn add(&mut self, stream: TcpStream) -> io::Result<usize> {
        self.last_id += 1;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let source = &mut SourceFd(&stream.as_raw_fd());
        self.poll.registry().register(source, Token(self.last_id), Interest::READABLE)?;
        self.open.insert(self.last_id, Connection { stream, input: Vec::new(), output: Vec::new() });
        Ok(self.last_id)
    }

    /// Waits for input, and lists the connections that have some or have ended.
    fn receive(
        &mut self,
        ready: &mut Vec<usize>,
        mut accepted: impl FnMut(&mut Sockets, usize) -> io::Result<()>,
    ) -> io::Result<()> {
        self.poll.poll(&mut self.events, None)?;
        ready.clear();
        ready.extend(self.events.iter().map(|event| event.token().0));
        if ready.contains(&Self::LISTENER.0) {
            ready.retain(|id| *id != Self::LISTENER.0);
            while let Ok((stream, _)) = self.listener.accept() {
                let id = self.add(stream)?;
                accepted(self, id)?;
            }
        }
        for id in ready {
            let Some(connection) = self.open.get_mut(id) else { continue };
            match connection.stream.read(&mut self.buffer) {
                Ok(len @ 1..) => connection.input.extend_from_slice(&self.buffer[..len]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                _ => drop(self.open.remove(id)),
            }
        }
        Ok(())
    }

    fn send(&mut self, id: usize) {
        let Some(Connection { stream, output, .. }) = self.open.get_mut(&id) else { return };
        match stream.write_all(output) {
            Ok(()) => output.clear(),
            Err(_) => drop(self.open.remove(&id)),
        }
    }
}
