//! A server that speaks RESP, and answers as a test says.

use std::{
    net::{SocketAddr, TcpListener},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use emberkeep_client::internal::{Connection, resp::Value};

use crate::support::wire::ValueExt;

/// The reply to the n-th command of all connections, by the name of the command. An empty one closes the connection.
type Answer = dyn Fn(u64, &str) -> Vec<u8> + Send + Sync;

/// Lives as long as the process of the tests.
pub struct Scripted {
    address: SocketAddr,
    commands: Arc<AtomicU64>,
}

impl Scripted {
    /// It reports that it is redis with this `appendfsync`. All other commands are counted and answered by the script.
    pub fn serve(
        appendfsync: &'static str,
        answer: impl Fn(u64, &str) -> Vec<u8> + Send + Sync + 'static,
    ) -> Scripted {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let commands = Arc::new(AtomicU64::new(0));
        let counted = commands.clone();
        let answer: Arc<Answer> = Arc::new(answer);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (answer, counted) = (answer.clone(), counted.clone());
                thread::spawn(move || {
                    talk(Connection::new(stream.unwrap()), appendfsync, &*answer, &counted)
                });
            }
        });
        Scripted { address, commands }
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }

    /// Commands so far, without those that ask about the server.
    pub fn commands(&self) -> u64 {
        self.commands.load(Ordering::SeqCst)
    }
}

/// Serves a connection until either side closes it.
fn talk(mut client: Connection, appendfsync: &str, answer: &Answer, counted: &AtomicU64) -> Option<()> {
    loop {
        // A command has the form of a reply. Values are random bytes and are ignored.
        let Ok(Value::Array(words)) = client.value() else { return None };
        let words: Vec<String> = words.iter().map(Value::text).collect();
        let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len()).into_bytes();
        let reply = match words[0].as_str() {
            "INFO" if words[1] == "server" => bulk("redis_version:7.2.0\r\n"),
            "INFO" => bulk("aof_enabled:1\r\n"),
            "CLUSTER" => b"-ERR This instance has cluster support disabled\r\n".to_vec(),
            "CONFIG" => [b"*2\r\n".to_vec(), bulk("appendfsync"), bulk(appendfsync)].concat(),
            name => answer(counted.fetch_add(1, Ordering::SeqCst), name),
        };
        if reply.is_empty() {
            return None;
        }
        client.send(&reply).ok()?;
    }
}
