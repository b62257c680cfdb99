//! Clients that use the same few keys concurrently, and record requests and replies.
//!
//! Each reply is checked here only by itself: a valid status, a value that was written, growing versions. `judge`
//! checks whether the replies are consistent.

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use emberkeep_client::internal::{Connection, http1::Reply};

use super::{
    clock::{Clock, Moment},
    draw::{self, Key, Kind, Mix, Put},
    history::{Ask, Call, Condition, KeyId, Lifetime, Outcome, WriteId},
    judge::{Broken, Finding},
    random::Random,
    value::{Form, Recipe},
    versions::Versions,
};
use crate::{name::header, sync::Mutex};

/// Longer than any reply takes on a busy machine.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Versions of a key that are remembered for conditions.
const SEEN_MAX: usize = 8;
/// Only a read with this header gets the newest value from every node of a replica set.
const NEWEST: (&str, &str) = ("x-consistency-level", "QUORUM");
/// A client that changes nothing waits this long: a primary that was cut off answers some reads at once, and others never.
const READER_SILENCE_MAX: Duration = Duration::from_millis(250);
/// Pause before a client connects to another node.
const RECONNECT_PAUSE: Duration = Duration::from_millis(5);
/// The moment of a reply that has not come.
const NO_ANSWER: Moment = Moment::MAX;

/// What all clients share, over all rounds.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) clock: Clock,
    pub(super) keys: Vec<Key>,
    pub(super) versions: Mutex<Versions>,
    seen: Mutex<HashMap<KeyId, Vec<u64>>>,
    next_write: AtomicU64,
    /// Connections may end, because the server is being stopped.
    pub(super) ending: AtomicBool,
    /// All clients stop.
    pub(super) is_over: AtomicBool,
    /// Bytes of values that were acknowledged in this run of the server.
    pub(super) bytes: AtomicU64,
    pub(super) broken: Mutex<Vec<Finding>>,
    /// Why the run cannot continue, though no promise is broken: the disk is full, or has failed.
    pub(super) trouble: Mutex<Option<String>>,
}

/// What a reply means for the client.
enum Told {
    Outcome(Outcome),
    /// Nothing was done. A later request may succeed.
    Nothing,
    /// Nothing was done, and this is the end of the connection.
    End,
}

impl Shared {
    /// `has_many_logs`: the keys are spread over several replica sets.
    pub(super) fn new(clock: Clock, keys: u32, has_many_logs: bool) -> Shared {
        Shared {
            clock,
            keys: (0..keys).map(Key::new).collect(),
            versions: Mutex::new(Versions::new(has_many_logs)),
            seen: Mutex::default(),
            next_write: AtomicU64::new(1),
            ending: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
            bytes: AtomicU64::new(0),
            broken: Mutex::default(),
            trouble: Mutex::default(),
        }
    }

    /// The load is over, or a client has found that the run cannot continue.
    pub(super) fn must_stop(&self) -> bool {
        self.is_over.load(SeqCst) || !self.broken.lock().is_empty() || self.trouble.lock().is_some()
    }

    pub(super) fn report(&self, kind: Broken, key: Option<KeyId>, text: String) {
        self.broken.lock().push(Finding { kind, key, text });
    }

    fn saw(&self, key: KeyId, version: u64) {
        let mut seen = self.seen.lock();
        let seen = seen.entry(key).or_default();
        if seen.last() != Some(&version) {
            seen.push(version);
        }
        if seen.len() > SEEN_MAX {
            seen.remove(0);
        }
    }

    fn seen(&self, key: KeyId) -> Vec<u64> {
        self.seen.lock().get(&key).cloned().unwrap_or_default()
    }
}

/// Works until the connection ends; returns requests and replies.
pub(super) fn work(shared: Arc<Shared>, address: SocketAddr, random: Random, mix: Mix) -> Vec<Call> {
    let mut worker = match Worker::connect(shared.clone(), address, random, mix) {
        Some(worker) => worker,
        None => return Vec::new(),
    };
    while !shared.must_stop() && worker.step() {}
    worker.calls
}

/// Works until the load is over, and connects again whenever a connection ends: to the next node, or to the same one
/// if it changes nothing.
pub(super) fn work_with_set(
    shared: &Arc<Shared>,
    nodes: &[SocketAddr],
    first: usize,
    mut random: Random,
    mix: Mix,
) -> Vec<Call> {
    let mut calls = Vec::new();
    let mut node = first;
    while !shared.must_stop() {
        calls.extend(work(shared.clone(), nodes[node % nodes.len()], random.part(0), mix));
        node += usize::from(!mix.changes_nothing);
        std::thread::sleep(RECONNECT_PAUSE);
    }
    calls
}

/// Reads each of these keys once, through the next of these nodes whenever a connection ends.
pub(super) fn read(shared: &Arc<Shared>, nodes: &[SocketAddr], part: u32, parts: u32) -> Vec<Call> {
    let mix = Mix { value_len_max: 1, mostly_reads: true, changes_nothing: false };
    let mut keys = shared.keys.iter().filter(|key| key.id % parts == part).peekable();
    let (mut calls, mut begun) = (Vec::new(), Instant::now());
    for node in nodes.iter().cycle().skip(part as usize) {
        if let Some(mut worker) = Worker::connect(shared.clone(), *node, Random::new(0), mix) {
            let mut is_open = true;
            while is_open
                && begun.elapsed() < SILENCE_MAX
                && let Some(key) = keys.peek()
            {
                is_open = worker.get(key);
                let has_answer = |call: &Call| call.key == key.id && call.outcome != Outcome::Unknown;
                if keys.next_if(|_| worker.calls.last().is_some_and(has_answer)).is_some() {
                    begun = Instant::now();
                }
            }
            calls.append(&mut worker.calls);
        }
        match keys.peek() {
            Some(_) if shared.must_stop() => break,
            Some(key) if begun.elapsed() > SILENCE_MAX => {
                let text = format!("no node answered a read of this key for {SILENCE_MAX:?}");
                shared.report(Broken::Server, Some(key.id), text);
                break;
            }
            Some(_) => std::thread::sleep(RECONNECT_PAUSE),
            None => break,
        }
    }
    calls
}

/// Exports the data during the load. The end of the server may interrupt it.
pub(super) fn save(shared: &Shared, address: SocketAddr) {
    let Ok(mut connection) = Connection::open(address, SILENCE_MAX) else { return };
    let reply = connection.request("POST", "/save?file=beside.hfs", &[], b"");
    let failed = reply.is_ok_and(|reply| reply.status != 200);
    if failed && !shared.ending.load(SeqCst) {
        shared.report(Broken::Server, None, "an export during the load failed".to_owned());
    }
}

struct Worker {
    shared: Arc<Shared>,
    random: Random,
    mix: Mix,
    connection: Connection,
    calls: Vec<Call>,
}

impl Worker {
    fn connect(shared: Arc<Shared>, address: SocketAddr, random: Random, mix: Mix) -> Option<Worker> {
        let silence_max = if mix.changes_nothing { READER_SILENCE_MAX } else { SILENCE_MAX };
        match Connection::open(address, silence_max) {
            Ok(connection) => Some(Worker { shared, random, mix, connection, calls: Vec::new() }),
            Err(e) => {
                if !shared.ending.load(SeqCst) {
                    shared.report(Broken::Server, None, format!("cannot connect: {e}"));
                }
                None
            }
        }
    }

    /// Runs one operation. Returns false if the connection has ended.
    fn step(&mut self) -> bool {
        let shared = self.shared.clone();
        let key = draw::key(&mut self.random, &shared.keys);
        match draw::kind(&mut self.random, self.mix) {
            Kind::Get => self.get(key),
            Kind::Put => self.put(key),
            Kind::Delete => self.delete(key),
        }
    }

    fn get(&mut self, key: &Key) -> bool {
        let asked = self.shared.clock.now();
        let reply = self.connection.request("GET", &key.target, &[NEWEST], b"");
        self.told(key, Ask::Get, asked, 0, reply)
    }

    fn put(&mut self, key: &Key) -> bool {
        let write = self.shared.next_write.fetch_add(1, SeqCst);
        let put = draw::put(&mut self.random, key, write, &self.shared.seen(key.id), self.mix);
        let highest = self.highest(key);
        let asked = self.shared.clock.now();
        let reply = match put.value.form {
            Form::Set => self.send_set(key, &put),
            _ => self.send_put(key, &put),
        };
        let ask = Ask::Put { write, condition: put.condition, lifetime: put.lifetime };
        if reply.as_ref().is_ok_and(|reply| reply.status < 300) {
            self.shared.bytes.fetch_add(put.value.len as u64, SeqCst);
        }
        self.told(key, ask, asked, highest, reply)
    }

    fn send_put(&mut self, key: &Key, put: &Put) -> io::Result<Reply> {
        let target = match put.lifetime {
            Lifetime::Forever => key.target.clone(),
            Lifetime::Ttl(ttl) => format!("{}?ttl={}ms", key.target, ttl.as_millis()),
            Lifetime::Keep => format!("{}?keepttl=true", key.target),
        };
        let (tag, content_type) = (tag(put.condition), put.value.content_type());
        let mut headers: Vec<(&str, &str)> = tag.iter().map(|(name, tag)| (*name, &**tag)).collect();
        if put.value.form == Form::Typed {
            headers.push(("content-type", &content_type));
        }
        self.connection.request("PUT", &target, &headers, &put.value.bytes())
    }

    fn send_set(&mut self, key: &Key, put: &Put) -> io::Result<Reply> {
        let mut json = serde_json::json!({
            "key": key.text,
            "value": String::from_utf8(put.value.bytes()).expect("this form is text"),
        });
        if let Lifetime::Ttl(ttl) = put.lifetime {
            json["ttl"] = ttl.as_secs_f64().into();
        }
        let headers = [("content-type", "application/json")];
        self.connection.request("POST", "/set", &headers, json.to_string().as_bytes())
    }

    fn delete(&mut self, key: &Key) -> bool {
        let condition = draw::delete(&mut self.random, &self.shared.seen(key.id), self.mix);
        let tag = tag(condition);
        let headers: Vec<(&str, &str)> = tag.iter().map(|(name, tag)| (*name, &**tag)).collect();
        let highest = self.highest(key);
        let asked = self.shared.clock.now();
        let reply = self.connection.request("DELETE", &key.target, &headers, b"");
        self.told(key, Ask::Delete { condition }, asked, highest, reply)
    }

    fn highest(&self, key: &Key) -> u64 {
        self.shared.versions.lock().highest(key.id)
    }

    /// Records a reply, or that there was none. Returns false if the connection has ended.
    fn told(&mut self, key: &Key, ask: Ask, asked: Moment, highest: u64, reply: io::Result<Reply>) -> bool {
        let answered = self.shared.clock.now();
        let call = |outcome, answered| Call { key: key.id, ask, asked, answered, outcome };
        let reply = match reply {
            Ok(reply) => reply,
            Err(why) => {
                if !self.mix.changes_nothing {
                    self.calls.push(call(Outcome::Unknown, NO_ANSWER));
                }
                return self.ended(&why.to_string());
            }
        };
        match self.understood(key, ask, highest, &reply) {
            Ok(Told::Outcome(Outcome::Unknown)) => self.calls.push(call(Outcome::Unknown, NO_ANSWER)),
            Ok(Told::Outcome(outcome)) => self.calls.push(call(outcome, answered)),
            Ok(Told::Nothing) => std::thread::sleep(Duration::from_millis(1)),
            Ok(Told::End) => return false,
            Err((kind, text)) => {
                self.shared.report(kind, Some(key.id), text);
                return false;
            }
        }
        reply.header("connection") != Some("close") || self.ended("it sent `connection: close`")
    }

    fn ended(&self, why: &str) -> bool {
        if !self.shared.ending.load(SeqCst) {
            let text = format!("the server closed a connection unexpectedly: {why}");
            self.shared.report(Broken::Server, None, text);
        }
        false
    }

    fn understood(&self, key: &Key, ask: Ask, highest: u64, reply: &Reply) -> Result<Told, (Broken, String)> {
        let outcome = match (ask, reply.status) {
            (Ask::Get, 200) => self.found(key, reply)?,
            (Ask::Get | Ask::Delete { .. }, 404) => Outcome::Absent,
            (Ask::Put { write, .. }, 200 | 201 | 204) => {
                let version = reply.version().ok_or_else(|| malformed("a write without a version"))?;
                self.wrote(version, key, Some(write), highest)?;
                let created = (reply.status != 200).then_some(reply.status == 201);
                Outcome::Done { version, created, expires_at: reply.number(header::EXPIRES_AT) }
            }
            (Ask::Delete { .. }, 204) => {
                // In a cluster the number of the replica set follows.
                let seq = reply.header(header::SEQ).and_then(|seq| seq.split('.').next()?.parse().ok());
                let seq = seq.ok_or_else(|| malformed("a delete without an LSN"))?;
                self.wrote(seq, key, None, highest)?;
                Outcome::Done { version: seq, created: None, expires_at: None }
            }
            (Ask::Put { .. } | Ask::Delete { .. }, 412) => Outcome::Refused { current: reply.version() },
            (Ask::Put { .. } | Ask::Delete { .. }, 504) => Outcome::Unknown,
            (_, 503 | 507) => return self.not_done(reply),
            (_, status) => return Err(malformed(&format!("{ask:?} was answered with status {status}"))),
        };
        Ok(Told::Outcome(outcome))
    }

    fn found(&self, key: &Key, reply: &Reply) -> Result<Outcome, (Broken, String)> {
        let content_type = reply.header("content-type").unwrap_or_default();
        let recipe =
            Recipe::found(key.id, content_type, &reply.body).map_err(|text| (Broken::WrongBytes, text))?;
        let version = reply.version().ok_or_else(|| malformed("a value without a version"))?;
        let mut versions = self.shared.versions.lock();
        versions.saw(version, key.id, Some(recipe.write)).map_err(|text| (Broken::Version, text))?;
        self.shared.saw(key.id, version);
        Ok(Outcome::Found { write: recipe.write, version, expires_at: reply.number(header::EXPIRES_AT) })
    }

    fn wrote(
        &self,
        version: u64,
        key: &Key,
        write: Option<WriteId>,
        highest: u64,
    ) -> Result<(), (Broken, String)> {
        let mut versions = self.shared.versions.lock();
        versions.wrote(version, key.id, write, highest).map_err(|text| (Broken::Version, text))?;
        if write.is_some() {
            self.shared.saw(key.id, version);
        }
        Ok(())
    }

    /// Nothing was done: the server is overloaded or stopping, or it cannot continue.
    fn not_done(&self, reply: &Reply) -> Result<Told, (Broken, String)> {
        let body = String::from_utf8_lossy(&reply.body);
        // All but the first come only from a node of a replica set.
        if ["overloaded", "recovering", "read-only-replica", "behind", "moving"]
            .iter()
            .any(|code| body.contains(code))
        {
            return Ok(Told::Nothing);
        }
        if body.contains("shutting-down") && self.shared.ending.load(SeqCst) {
            return Ok(Told::End);
        }
        *self.shared.trouble.lock() = Some(body.into_owned());
        Ok(Told::End)
    }
}

fn malformed(text: &str) -> (Broken, String) {
    (Broken::Server, text.to_owned())
}

fn tag(condition: Condition) -> Option<(&'static str, String)> {
    match condition {
        Condition::Always => None,
        Condition::Absent => Some(("if-none-match", "*".to_owned())),
        Condition::Is(version) => Some(("if-match", format!("\"{version}\""))),
    }
}
