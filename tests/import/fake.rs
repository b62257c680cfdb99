//! A Redis-compatible server in memory, as far as an import needs it. It can end its connections after a number of commands,
//! and records the commands.

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener},
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::Instant,
};

use emberkeep_client::internal::{Connection, resp::Value};

/// The clock of every fake server, in seconds since 1970. It is not that of this machine.
pub const TIME: u64 = 4_000_000_000;

pub struct Fake {
    address: SocketAddr,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
pub struct Inner {
    pub run_id: String,
    /// `server_name` in INFO; Redis itself has none.
    pub server_name: Option<&'static str>,
    pub dbs: BTreeMap<u32, BTreeMap<Vec<u8>, Item>>,
    /// Received commands, with spaces between their words.
    pub seen: Vec<String>,
    /// After this many more commands every connection ends, without an answer to the last one.
    pub cut_after: Option<usize>,
    /// After that, new connections are closed.
    pub stays_down: bool,
    pub is_down: bool,
    /// A page of SCAN also has the last key of the page before, as in emberkeep if that key was written again.
    pub repeats: bool,
    /// A SET of this key is refused with this error.
    pub refuses: Option<(Vec<u8>, String)>,
    pub password: Option<String>,
    /// It is a replica of the server at this port.
    pub primary: Option<u16>,
    /// Its clock jumps by an hour when it has a key.
    pub has_clock_jump: bool,
    /// When its clock was first read.
    clock_started: Option<Instant>,
    pub refuses_time: bool,
    /// `BLESS` protects this key.
    pub protected: Option<Vec<u8>>,
    /// It denies each command that `COMMAND INFO` asks about.
    pub is_old: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    pub kind: &'static str,
    pub value: Vec<u8>,
    /// The reply to PTTL.
    pub left: i64,
    /// The PXAT of the SET that created it; in a set, the deadline of its only member.
    pub expires: Option<u64>,
}

impl Item {
    pub fn text(value: impl Into<Vec<u8>>) -> Item {
        Item { kind: "string", value: value.into(), left: -1, expires: None }
    }
}

impl Fake {
    pub fn start(run_id: &str) -> Fake {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let inner = Arc::new(Mutex::new(Inner { run_id: run_id.into(), ..Inner::default() }));
        let shared = inner.clone();
        // Ends with the test binary.
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let shared = shared.clone();
                thread::spawn(move || serve(Connection::new(stream), &shared));
            }
        });
        Fake { address, inner }
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }

    pub fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap()
    }

    /// Puts an item into a database.
    pub fn put(&self, db: u32, key: impl Into<Vec<u8>>, item: Item) {
        self.lock().dbs.entry(db).or_default().insert(key.into(), item);
    }

    /// Commands that begin with this word.
    pub fn seen(&self, word: &str) -> Vec<String> {
        self.lock().seen.iter().filter(|line| line.starts_with(word)).cloned().collect()
    }
}

/// Serves a connection until it ends, or until the server goes away.
fn serve(mut client: Connection, shared: &Mutex<Inner>) {
    let mut session = Session { db: 0, queue: None, is_known: false };
    // A command has the form of a reply.
    while let Ok(Value::Array(words)) = client.value() {
        let words: Vec<Vec<u8>> = words.into_iter().map(bytes).collect();
        let mut inner = shared.lock().unwrap();
        if inner.goes_away() {
            return;
        }
        inner.seen.push(words.iter().map(|w| String::from_utf8_lossy(w)).collect::<Vec<_>>().join(" "));
        let reply = session.answer(&mut inner, &words);
        drop(inner);
        if client.send(&reply).is_err() {
            return;
        }
    }
}

impl Inner {
    fn goes_away(&mut self) -> bool {
        match &mut self.cut_after {
            Some(0) => {
                self.cut_after = None;
                self.is_down = self.stays_down;
                return true;
            }
            Some(left) => *left -= 1,
            None => {}
        }
        self.is_down
    }
}

struct Session {
    db: u32,
    /// Replies of a transaction.
    queue: Option<Vec<Vec<u8>>>,
    is_known: bool,
}

impl Session {
    fn answer(&mut self, inner: &mut Inner, words: &[Vec<u8>]) -> Vec<u8> {
        let text: Vec<String> = words.iter().map(|w| String::from_utf8_lossy(w).into_owned()).collect();
        let command = text[0].as_str();
        if inner.password.is_some() && !self.is_known && command != "AUTH" {
            return b"-NOAUTH Authentication required.\r\n".to_vec();
        }
        match command {
            "MULTI" => {
                self.queue = Some(Vec::new());
                return status("OK");
            }
            "EXEC" => return array(&self.queue.take().expect("MULTI before EXEC")),
            _ => {}
        }
        let reply = self.single(inner, command, &text, words);
        match &mut self.queue {
            Some(queue) => {
                queue.push(reply);
                status("QUEUED")
            }
            None => reply,
        }
    }

    fn single(&mut self, inner: &mut Inner, command: &str, text: &[String], words: &[Vec<u8>]) -> Vec<u8> {
        match command {
            "AUTH" => {
                self.is_known = inner.password == text.last().cloned();
                if self.is_known {
                    status("OK")
                } else {
                    b"-WRONGPASS invalid username-password pair\r\n".to_vec()
                }
            }
            "INFO" => bulk(&info(inner, &text[1])),
            "CONFIG" => array(&[bulk(b"proto-max-bulk-len"), bulk(b"16777216")]),
            "TIME" if inner.refuses_time => b"-NOPERM no permission\r\n".to_vec(),
            "TIME" => {
                let since = inner.clock_started.get_or_insert_with(Instant::now).elapsed();
                let jump = if inner.has_clock_jump && !inner.dbs.is_empty() { 3600 } else { 0 };
                array(
                    &[TIME + jump + since.as_secs(), since.subsec_micros().into()]
                        .map(|part| bulk(part.to_string().as_bytes())),
                )
            }
            "SELECT" if text[1].parse::<u32>().unwrap() > 15 => b"-ERR DB index is out of range\r\n".to_vec(),
            "SELECT" => {
                self.db = text[1].parse().unwrap();
                status("OK")
            }
            "SCAN" => {
                let repeats = inner.repeats;
                scan(inner.dbs.entry(self.db).or_default(), &text[1..], repeats)
            }
            "SET" => self.set(inner, words, text),
            "COMMAND" if inner.is_old => array(&[b"$-1\r\n".to_vec()]),
            "SSCAN" => array(&[bulk(b"0"), array(&[bulk(&self.item(inner, &words[1]).unwrap().value)])]),
            "SPEXPIRETIME" => {
                array(&[integer(self.item(inner, &words[1]).unwrap().expires.map_or(-1, u64::cast_signed))])
            }
            "BLESS" if inner.protected.as_ref() == Some(&words[2]) => array(&[bulk(b"no-evict")]),
            "BLESS" => array(&[]),
            "TYPE" => status(self.item(inner, &words[1]).map_or("none", |item| item.kind)),
            "STRLEN" | "GET" => match self.item(inner, &words[1]) {
                Some(item) if item.kind != "string" => b"-WRONGTYPE wrong kind of value\r\n".to_vec(),
                Some(item) if command == "STRLEN" => integer(item.value.len() as i64),
                None if command == "STRLEN" => integer(0),
                Some(item) => bulk(&item.value),
                None => b"$-1\r\n".to_vec(),
            },
            // Tests of PEXPIRETIME store the instant in `left`.
            "PTTL" | "PEXPIRETIME" => integer(self.item(inner, &words[1]).map_or(-2, |item| item.left)),
            other => format!("-ERR unknown command '{other}'\r\n").into_bytes(),
        }
    }

    fn item<'i>(&self, inner: &'i Inner, key: &[u8]) -> Option<&'i Item> {
        inner.dbs.get(&self.db)?.get(key)
    }

    fn set(&self, inner: &mut Inner, words: &[Vec<u8>], text: &[String]) -> Vec<u8> {
        let [_, key, value, ..] = words else { panic!("a SET has a key and a value") };
        if let Some((refused, error)) = &inner.refuses
            && refused == key
        {
            return format!("-{error}\r\n").into_bytes();
        }
        let db = inner.dbs.entry(self.db).or_default();
        if text[3..].contains(&"NX".to_owned()) && db.contains_key(key) {
            return b"$-1\r\n".to_vec();
        }
        let at = text.iter().position(|word| word == "PXAT");
        let expires = at.map(|at| text[at + 1].parse().unwrap());
        db.insert(key.clone(), Item { expires, ..Item::text(value.clone()) });
        status("OK")
    }
}

fn info(inner: &Inner, section: &str) -> Vec<u8> {
    match section {
        "server" => {
            let name = inner.server_name.map_or(String::new(), |name| format!("server_name:{name}\r\n"));
            return format!("# Server\r\n{name}server_time_usec:{TIME}000000\r\nrun_id:{}\r\n", inner.run_id)
                .into_bytes();
        }
        "stats" => {
            let protected = inner.protected.iter().len();
            return format!("# Stats\r\nevicted_keys:0\r\nblessed_keys:{protected}\r\n").into_bytes();
        }
        "replication" if let Some(port) = inner.primary => {
            return format!("role:slave\r\nmaster_host:127.0.0.1\r\nmaster_port:{port}\r\n").into_bytes();
        }
        _ => {}
    }
    let line = |(db, keys): (&u32, &BTreeMap<_, _>)| format!("db{db}:keys={},expires=0\r\n", keys.len());
    inner.dbs.iter().map(line).collect::<String>().into_bytes()
}

/// The lower half of a cursor is the number of keys before it, the upper half the part of the index.
fn scan(keys: &BTreeMap<Vec<u8>, Item>, text: &[String], repeats: bool) -> Vec<u8> {
    let option = |name: &str| text.iter().position(|word| word == name).map(|at| text[at + 1].as_str());
    let cursor = text[0].parse::<u64>().unwrap() as u32 as usize;
    let count: usize = option("COUNT").unwrap().parse().unwrap();
    let prefix = option("MATCH").map_or("", |pattern| pattern.trim_end_matches('*'));
    let mut page: Vec<_> = keys.keys().skip(cursor).take(count).collect();
    let next = if cursor + page.len() < keys.len() { cursor + page.len() } else { 0 };
    let next = (next as u64 / 1000) << 32 | next as u64;
    if repeats && cursor > 0 {
        page.extend(keys.keys().nth(cursor - 1));
    }
    let found: Vec<_> =
        page.iter().filter(|key| key.starts_with(prefix.as_bytes())).map(|key| bulk(key)).collect();
    array(&[bulk(next.to_string().as_bytes()), array(&found)])
}

pub fn bytes(word: Value) -> Vec<u8> {
    match word {
        Value::Bulk(bytes) => bytes,
        other => panic!("not a string: {other:?}"),
    }
}

fn status(text: &str) -> Vec<u8> {
    format!("+{text}\r\n").into_bytes()
}

fn integer(n: i64) -> Vec<u8> {
    format!(":{n}\r\n").into_bytes()
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

fn array(items: &[Vec<u8>]) -> Vec<u8> {
    [format!("*{}\r\n", items.len()).into_bytes(), items.concat()].concat()
}
