//! A client of the Redis protocol for tests: a missing reply is a panic. [`Value`] prints itself in one line, so that a table
//! of expected replies can be read.

use std::{
    io,
    net::SocketAddr,
    ops::{Deref, DerefMut},
};

pub use emberkeep_client::internal::resp::Value;
use emberkeep_client::internal::{Connection, resp::write_command};

use super::client;

/// Reads the content of a reply. Panics if the reply has another type.
pub trait ValueExt {
    fn is_array(&self) -> bool;
    /// The number of an integer.
    fn int(&self) -> i64;
    /// The text of a reply, in whatever form.
    fn text(&self) -> String;
    /// The elements of an array, a set or a push.
    fn items(&self) -> &[Value];
}

impl ValueExt for Value {
    fn is_array(&self) -> bool {
        matches!(self, Value::Array(_))
    }

    #[track_caller]
    fn int(&self) -> i64 {
        match self {
            Value::Int(number) => *number,
            other => panic!("not a number: {other}"),
        }
    }

    #[track_caller]
    fn text(&self) -> String {
        match self {
            Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Value::Simple(text) | Value::Verbatim(text) | Value::Error(text) => text.clone(),
            other => panic!("not a text: {other}"),
        }
    }

    #[track_caller]
    fn items(&self) -> &[Value] {
        match self {
            Value::Array(items) | Value::Set(items) | Value::Push(items) => items,
            other => panic!("not an array: {other}"),
        }
    }
}

/// One connection.
pub struct Client(Connection);

impl From<Connection> for Client {
    fn from(connection: Connection) -> Client {
        Client(connection)
    }
}

impl Deref for Client {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.0
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut Connection {
        &mut self.0
    }
}

impl Client {
    pub fn connect(address: SocketAddr) -> Client {
        Client::try_connect(address).expect("the server takes connections")
    }

    pub fn try_connect(address: SocketAddr) -> io::Result<Client> {
        client::connect(address).map(Client)
    }

    /// With the third version of the protocol.
    pub fn connect3(address: SocketAddr) -> Client {
        let mut client = Client::connect(address);
        assert!(!client.say("HELLO 3").is_error());
        client
    }

    /// Runs a command as a user types it: words between blanks, `''` for an empty one.
    #[track_caller]
    pub fn say(&mut self, line: &str) -> Value {
        self.run(&words(line))
    }

    /// Runs a command of any bytes.
    #[track_caller]
    pub fn run<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Value {
        self.command(args).unwrap_or_else(|e| panic!("no reply to {:?}: {e}", shown(args)))
    }

    /// A field of `INFO`.
    #[track_caller]
    pub fn info(&mut self, field: &str) -> String {
        field_of(&self.say("INFO").text(), field)
    }

    /// Sends bytes as they are.
    #[track_caller]
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.send(bytes.as_ref()).expect("the server reads");
    }

    /// The next reply or message.
    #[track_caller]
    pub fn next(&mut self) -> Value {
        self.value().expect("a reply")
    }

    pub fn is_closed(&mut self) -> bool {
        client::is_closed(self)
    }

    /// Everything that the server sends until it closes the connection.
    pub fn read_all(&mut self) -> String {
        let rest = client::rest(self).expect("the connection is closed in order");
        String::from_utf8_lossy(&rest).into_owned()
    }
}

/// A field of a text of `INFO`.
#[track_caller]
pub fn field_of(text: &str, field: &str) -> String {
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    line.unwrap_or_else(|| panic!("no field {field} in:\n{text}")).to_owned()
}

/// A request as it goes to the wire.
pub fn request<A: AsRef<[u8]>>(args: &[A]) -> Vec<u8> {
    let mut out = Vec::new();
    write_command(&mut out, args);
    out
}

/// The words of a line: `''` is an empty one.
pub fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(|word| if word == "''" { String::new() } else { word.to_owned() }).collect()
}

/// A command as a person reads it.
pub fn shown<A: AsRef<[u8]>>(args: &[A]) -> String {
    let words: Vec<String> = args.iter().map(|arg| arg.as_ref().escape_ascii().to_string()).collect();
    words.join(" ")
}
