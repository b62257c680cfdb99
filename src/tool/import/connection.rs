//! One blocking connection, with pipelines. Its errors show whether a retry can help.

use std::{io, time::Duration};

use emberkeep_client::internal::{
    self as client, Shards,
    resp::{Value as Reply, write_command},
};

use super::{address::Address, refusal::Refusal};
use crate::error::{Code, Error};

/// A server that is silent for this long counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const LINE_LEN_MAX: usize = 4096;

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum Trouble {
    /// The connection ended, cannot be made, or the server asks to wait.
    Lost(String),
    /// A retry would fail too.
    Fatal(Error),
}

impl Trouble {
    /// An error that a retry would meet too.
    pub(crate) fn fatal(text: impl Into<String>) -> Trouble {
        Trouble::Fatal(Error::new(Code::Io, text))
    }

    /// The final error of a tool that retries no more.
    pub(crate) fn into_error(self) -> Error {
        match self {
            Trouble::Lost(why) => Error::new(Code::Io, why),
            Trouble::Fatal(error) => error,
        }
    }

    /// An error of a temporary file.
    pub(crate) fn no_scratch(error: io::Error) -> Trouble {
        Trouble::fatal(format!("cannot use a temporary file in {}: {error}", std::env::temp_dir().display()))
    }
}

impl std::fmt::Display for Trouble {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Trouble::Lost(why) => why,
            Trouble::Fatal(error) => error.detail(),
        })
    }
}

/// A connection to one server, logged in.
#[derive(Debug)]
pub(crate) struct Connection {
    /// The name of the server in messages: its role and its address.
    pub(crate) name: String,
    pub(super) place: client::Address,
    pub(super) socket: client::Connection,
    /// The next pipeline, and the number of its commands.
    staged: Vec<u8>,
    count: usize,
    /// The answer of [`may_have_timed_members`](Self::may_have_timed_members), once it is known.
    may_have_timed_members: Option<bool>,
}

impl Connection {
    /// Connects and logs in. Messages name `role` before the address.
    ///
    /// # Errors
    /// `Lost` if there is no connection, `Fatal` if the login is refused.
    pub(crate) fn open(role: &str, address: &Address) -> Result<Connection, Trouble> {
        Connection::open_within(role, address, SILENCE_MAX)
    }

    /// As [`open`](Self::open), for a server that counts as lost after this silence.
    pub(super) fn open_within(
        role: &str,
        address: &Address,
        silence_max: Duration,
    ) -> Result<Connection, Trouble> {
        Connection::log_in(role, address, client::Connection::to(&address.place(), silence_max))
    }

    /// As [`open_within`](Self::open_within), but connecting may take no longer than a reply.
    pub(super) fn open_promptly(
        role: &str,
        address: &Address,
        silence_max: Duration,
    ) -> Result<Connection, Trouble> {
        Connection::log_in(
            role,
            address,
            client::Connection::to_within(&address.place(), silence_max, silence_max),
        )
    }

    fn log_in(
        role: &str,
        address: &Address,
        socket: io::Result<client::Connection>,
    ) -> Result<Connection, Trouble> {
        let name = format!("{role} {address}");
        let socket = socket.map_err(|e| lost(&name, &e))?;
        let mut connection = Connection {
            name,
            place: address.place(),
            socket,
            staged: Vec::new(),
            count: 0,
            may_have_timed_members: None,
        };
        match &address.login {
            Some((user, password)) if user.is_empty() => connection.ask(&[b"AUTH", password.as_bytes()])?,
            Some((user, password)) => connection.ask(&[b"AUTH", user.as_bytes(), password.as_bytes()])?,
            None => Reply::Nil,
        };
        Ok(connection)
    }

    /// Adds a command to the next pipeline.
    pub(crate) fn stage(&mut self, words: &[&[u8]]) {
        write_command(&mut self.staged, words);
        self.count += 1;
    }

    /// The commands and the bytes of the next pipeline.
    pub(crate) fn staged(&self) -> (usize, usize) {
        (self.count, self.staged.len())
    }

    /// Sends the staged commands. Returns a reply for each one, errors included.
    ///
    /// # Errors
    /// `Lost`: it is then unknown which of the commands were executed.
    pub(crate) fn send(&mut self) -> Result<Vec<Reply>, Trouble> {
        let count = self.flush()?;
        (0..count).map(|_| self.reply()).collect()
    }

    /// Sends the staged commands, and returns their number. Each needs a call of [`reply`](Self::reply).
    pub(crate) fn flush(&mut self) -> Result<usize, Trouble> {
        let (sent, count) = (self.socket.send(&self.staged), std::mem::take(&mut self.count));
        self.staged.clear();
        sent.map(|()| count).map_err(|e| self.broken(&e))
    }

    pub(crate) fn reply(&mut self) -> Result<Reply, Trouble> {
        self.socket.value().map_err(|e| self.broken(&e))
    }

    /// Sends one command, and returns its reply, which may be an error.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Result<Reply, Trouble> {
        self.stage(words);
        self.flush()?;
        self.reply()
    }

    /// Sends one command, and returns its reply, which is not an error.
    ///
    /// # Errors
    /// `Fatal` if the command is refused.
    pub(crate) fn ask(&mut self, words: &[&[u8]]) -> Result<Reply, Trouble> {
        self.stage(words);
        match self.send()?.pop() {
            Some(Reply::Error(text)) => Err(self.refused(&text)),
            Some(reply) => Ok(reply),
            None => unreachable!("one command has one reply"),
        }
    }

    /// As [`ask`](Self::ask), for a command that may take minutes.
    pub(crate) fn ask_patiently(&mut self, words: &[&[u8]]) -> Result<Reply, Trouble> {
        let usual = self.socket.stream().read_timeout().map_err(|e| self.broken(&e))?;
        self.socket.stream().set_read_timeout(Some(10 * SILENCE_MAX)).map_err(|e| self.broken(&e))?;
        let reply = self.ask(words);
        self.socket.stream().set_read_timeout(usual).map_err(|e| self.broken(&e)).and(reply)
    }

    /// The next line that is not empty, without control characters. A primary sends empty ones while it prepares a dump.
    pub(super) fn line(&mut self) -> Result<String, Trouble> {
        loop {
            let bytes = self.socket.received();
            let Some(end) =
                memchr::memchr(b'\n', bytes).or((bytes.len() > LINE_LEN_MAX).then_some(LINE_LEN_MAX))
            else {
                self.socket.receive().map_err(|e| self.broken(&e))?;
                continue;
            };
            let text = String::from_utf8_lossy(&bytes[..end]).trim().replace(char::is_control, "?");
            self.socket.take(end + 1);
            if !text.is_empty() {
                return Ok(text);
            }
        }
    }

    /// False if the server says that the members of its sets cannot have TTLs.
    pub(super) fn may_have_timed_members(&mut self) -> Result<bool, Trouble> {
        if let Some(known) = self.may_have_timed_members {
            return Ok(known);
        }
        let lacks = self.lacks("SPEXPIRETIME")?;
        Ok(*self.may_have_timed_members.insert(!lacks))
    }

    /// Whether the server says that it does not have this command.
    pub(super) fn lacks(&mut self, command: &str) -> Result<bool, Trouble> {
        let reply = self.call(&[b"COMMAND", b"INFO", command.as_bytes()])?;
        Ok(matches!(&reply, Reply::Array(rows) if matches!(rows[..], [Reply::Nil | Reply::NilArray])))
    }

    /// The primaries of its cluster.
    ///
    /// # Errors
    /// `Lost` or `Fatal`.
    pub(crate) fn shards(&mut self) -> Result<Shards, Trouble> {
        let reply = self.ask(&[b"CLUSTER", b"SLOTS"])?;
        Shards::parse(&reply, &self.place).ok_or_else(|| self.unexpected("CLUSTER SLOTS", &reply))
    }

    /// Sends a command that replies with text.
    ///
    /// # Errors
    /// `Lost` or `Fatal`.
    pub(crate) fn text(&mut self, command: &str, section: &str) -> Result<String, Trouble> {
        let reply = self.ask(&[command.as_bytes(), section.as_bytes()])?;
        let Reply::Bulk(text) = &reply else { return Err(self.unexpected(command, &reply)) };
        Ok(String::from_utf8_lossy(text).into_owned())
    }

    /// A refusal that concerns more than one key.
    pub(crate) fn refused(&self, text: &str) -> Trouble {
        let first = text.split(' ').next().unwrap_or_default();
        let told = format!("{} refuses: {text}", self.name);
        match first {
            _ if Refusal::of(text).ends_by_itself() => Trouble::Lost(told),
            "NOAUTH" | "WRONGPASS" => Trouble::fatal(format!(
                "{told}\ngive a user and a password: redis://user:password@host:port, or set the password of the \
                 source in REDISCLI_AUTH"
            )),
            "NOPERM" if self.name.starts_with("source") => Trouble::fatal(format!(
                "{told}\na user of Redis needs ~* +@read +@connection +@transaction +info +function|list, and in a cluster +cluster|slots +cluster|nodes; \
                 docs/from-redis.md has the rules for --follow"
            )),
            _ => Trouble::fatal(told),
        }
    }

    /// A reply that does not fit the command.
    pub(crate) fn unexpected(&self, command: &str, reply: &Reply) -> Trouble {
        let got: String = reply.to_string().chars().take(80).collect();
        Trouble::fatal(format!(
            "{} sent an invalid reply to {command}: is it a Redis-compatible server? got={got}",
            self.name
        ))
    }

    pub(super) fn broken(&self, error: &io::Error) -> Trouble {
        let name = &self.name;
        match error.kind() {
            io::ErrorKind::InvalidData => Trouble::fatal(format!("{name}: {error}")),
            _ => lost(name, error),
        }
    }
}

fn lost(name: &str, error: &io::Error) -> Trouble {
    Trouble::Lost(match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            format!("{name}: no answer in time")
        }
        _ => format!("{name}: {error}"),
    })
}
