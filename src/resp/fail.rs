//! Why a command fails, and the error that its client gets.
//!
//! The texts are those of redis-server 7.2 where it has one, because clients compare them.

use std::{borrow::Cow, fmt, ops::Range, time::Duration};

use crate::{
    error::{Code, Error, VALUE_SETTING},
    node::{
        DataType, Entry,
        stream::StreamId,
        transaction::{Aborted, Refused},
    },
    replies::marks::REPLY_TOO_LONG,
};

const READ_ONLY: &str = "READONLY You can't write against a read only replica. Connect to the primary, or start the nodes with --primary-port and use that port.";
const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// Why a command failed.
#[derive(Debug)]
pub(crate) enum Fail {
    /// The error reply: code and text.
    Text(Cow<'static, str>),
    /// There is no such command. The error reply, and the name of the command if redis-server has it.
    UnknownCommand { text: String, known: Option<&'static str> },
    /// The server does not know the digest of a script. `INFO` counts these errors separately.
    UnknownScript,
    /// The error reply of a script that was ended early. Its whole transaction writes nothing.
    Aborted(String),
    /// Its keys have no elements: the command is retried when one has.
    Blocked(Box<Block>),
    /// Clients that have waited longer are about to take elements of this key, or else of any: the command is retried after them.
    Behind(Option<Vec<u8>>),
    /// There is no room for a write of this many bytes: the command is retried when there is.
    NoRoom(usize),
    /// These values are in the tier: the command is retried when they are loaded.
    Cold(Vec<Entry>),
    /// The key is moving to another replica set: the command is retried when it has arrived.
    Moving,
    /// The move of its slot cannot keep up: this write of that many bytes is retried when it is its turn.
    Throttled(usize),
    /// The first subscription of this node waits for the connections to the other nodes.
    Connecting,
    /// A login waits until this member has copied the users of its set.
    AwaitsUsers,
    /// `CLIENT PAUSE` holds the command back.
    Paused,
}

/// What a blocking command waits for.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    /// The arguments that are its keys.
    pub keys: Range<usize>,
    pub data_type: DataType,
    /// `None`: without end.
    pub timeout: Option<Duration>,
    /// For streams: the id after which each is read.
    pub after: Vec<StreamId>,
    /// Or the consumer group that reads them.
    pub group: Option<Vec<u8>>,
    /// Time alone may give it elements, so it is also retried at intervals.
    pub is_polled: bool,
}

/// The result of a command.
pub(super) type Done = Result<(), Fail>;

impl Fail {
    pub(crate) const IMPORTING: Fail = Fail::text("READONLY the server is in import mode");
    pub(crate) const SYNTAX: Fail = Fail::text("ERR syntax error");
    pub(crate) const NOT_AN_INTEGER: Fail = Fail::text("ERR value is not an integer or out of range");
    pub(crate) const NOT_A_FLOAT: Fail = Fail::text("ERR value is not a valid float");
    pub(crate) const OVERFLOW: Fail = Fail::text("ERR increment or decrement would overflow");

    pub(crate) const NO_SUCH_KEY: Fail = Fail::text("ERR no such key");
    pub(crate) const WRONG_TYPE: Fail = Fail::text(WRONG_TYPE);
    pub(crate) const NOT_POSITIVE: Fail = Fail::text("ERR value is out of range, must be positive");
    pub(crate) const READ_ONLY: Fail = Fail::text(READ_ONLY);
    /// The client must authenticate first.
    pub(crate) const NO_AUTH: Fail = Fail::text("NOAUTH Authentication required.");
    /// A command needs all of its keys on one node.
    pub(crate) const CROSS_SLOT: Fail = Fail::text("CROSSSLOT Keys in request don't hash to the same slot");
    pub(crate) const DB_OUT_OF_RANGE: Fail = Fail::text("ERR DB index is out of range");

    pub(crate) const fn text(text: &'static str) -> Fail {
        Fail::Text(Cow::Borrowed(text))
    }

    /// An error with the code `ERR`.
    pub(crate) fn error(what: impl fmt::Display) -> Fail {
        Fail::Text(format!("ERR {what}").into())
    }

    /// Whether the command has done nothing, and runs again after a wait.
    pub(crate) fn is_retried(&self) -> bool {
        matches!(
            self,
            Fail::Cold(_)
                | Fail::NoRoom(_)
                | Fail::Moving
                | Fail::Throttled(_)
                | Fail::Paused
                | Fail::Connecting
                | Fail::AwaitsUsers
                | Fail::Blocked(_)
                | Fail::Behind(_)
        )
    }

    /// Whether the commands before it in its transaction have no effect either.
    pub(crate) fn ends_transaction(&self) -> bool {
        self.is_retried() || matches!(self, Fail::Aborted(_))
    }

    pub(crate) fn is_wrong_type(&self) -> bool {
        matches!(self, Fail::Text(text) if text == WRONG_TYPE)
    }

    /// A string would have `len` bytes.
    pub(crate) fn string_too_long(len: u64, max: usize) -> Fail {
        const TEXT: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
        // Beyond the limit of redis-server, the text is exactly its own.
        if len > 512 << 20 {
            Fail::text(TEXT)
        } else {
            Fail::Text(format!("{TEXT}, len={len} max={max} {VALUE_SETTING}").into())
        }
    }

    pub(crate) fn arity(name: &str) -> Fail {
        Fail::Text(format!("ERR wrong number of arguments for '{name}' command").into())
    }

    pub(crate) fn expire_time(name: &str) -> Fail {
        Fail::Text(format!("ERR invalid expire time in '{name}' command").into())
    }
}

/// The beginning of a client's word, for a message. Control characters and invalid UTF-8 are escaped.
pub(super) fn quoted(word: &[u8]) -> String {
    let mut text = String::new();
    for chunk in word[..word.len().min(128)].utf8_chunks() {
        chunk
            .valid()
            .chars()
            .for_each(|c| if c.is_control() { text.extend(c.escape_default()) } else { text.push(c) });
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// The error reply.
impl fmt::Display for Fail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fail::Text(text) => f.write_str(text),
            Fail::UnknownCommand { text, .. } | Fail::Aborted(text) => f.write_str(text),
            Fail::UnknownScript => f.write_str("NOSCRIPT No matching script. Please use EVAL."),
            Fail::Blocked(_) | Fail::Behind(_) => f.write_str("ERR the keys have no elements"),
            Fail::NoRoom(_) => f.write_str("ERR there is no room for this write, try again"),
            Fail::Cold(_) => f.write_str("TRYAGAIN a value is being loaded from the tier"),
            Fail::Connecting | Fail::AwaitsUsers => {
                f.write_str("TRYAGAIN this node is connecting to the other nodes")
            }
            Fail::Paused => f.write_str("TRYAGAIN the clients of this server are paused"),
            Fail::Moving | Fail::Throttled(_) => {
                f.write_str("TRYAGAIN the key is moving to another replica set")
            }
        }
    }
}

impl From<Refused> for Fail {
    fn from(refused: Refused) -> Fail {
        match refused {
            Refused::NoRoom(bytes) => Fail::NoRoom(bytes),
            Refused::Error(error) => error.into(),
        }
    }
}

impl From<Error> for Fail {
    fn from(error: Error) -> Fail {
        if error.code() == Code::Moving { Fail::Moving } else { Fail::Text(text_of(&error).into()) }
    }
}

impl From<Aborted<Fail>> for Fail {
    fn from(aborted: Aborted<Fail>) -> Fail {
        match aborted {
            Aborted::Work(fail) => fail,
            Aborted::NoRoom(bytes) => Fail::NoRoom(bytes),
            Aborted::Refused(error) => Error::from_engine(error).into(),
        }
    }
}

/// The reply to a large request if other requests hold the memory that it needs.
pub(super) const NO_MEMORY: &str =
    "ERR overloaded: other large requests hold the memory that this one needs, try again";

/// A reply that would need more memory than one client may take.
pub(super) fn too_long(max: usize) -> Fail {
    Fail::Text(format!("{REPLY_TOO_LONG}, ask for fewer values at a time, max={max} {VALUE_SETTING}").into())
}

/// An error of the node as a reply.
pub(super) fn text_of(error: &Error) -> String {
    let detail = error.detail();
    match error.code() {
        Code::CacheFull => format!("OOM command not allowed when used memory > 'maxmemory'. {detail}"),
        Code::StorageFull => format!("MISCONF no space: {detail}"),
        Code::WalWriteFailed => format!("MISCONF the log has stopped, restart to recover: {detail}"),
        Code::ReadOnly => READ_ONLY.to_owned(),
        Code::Importing => format!("READONLY {detail}"),
        Code::WrongType => WRONG_TYPE.to_owned(),
        Code::Recovering => format!("LOADING {detail}"),
        Code::Unauthenticated => format!("WRONGPASS {detail}"),
        Code::PermissionDenied => format!("NOPERM {detail}"),
        Code::Moving => format!("TRYAGAIN {detail}"),
        Code::OutcomeUnknown => format!("TIMEOUT outcome unknown: {detail}"),
        _ => format!("ERR {detail}"),
    }
}
