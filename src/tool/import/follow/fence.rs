//! Makes the source refuse writes, by asking for more replicas than it has. `CLIENT PAUSE` would not do: held writes run when it ends.

use emberkeep_client::{Address as Place, resp::Value as Reply};
use serde::{Deserialize, Serialize};

use super::{digest::texts, sets::Sets, shards::Source};
use crate::tool::{
    import::{
        address::Address,
        connection::{Connection, Trouble},
    },
    progress::say,
};

const NOTE: &str = "fence";
const PARAMETERS: [&str; 2] = ["min-replicas-to-write", "min-replicas-max-lag"];
/// A lag of 0 would turn the check off.
const FENCED: [&str; 2] = ["99", "10"];

/// The parameters of a node before the fence.
#[derive(Debug, Serialize, Deserialize)]
struct Before {
    host: String,
    port: u16,
    values: [String; 2],
}

fn set(connection: &mut Connection, [replicas, lag]: [&str; 2]) -> Result<(), Trouble> {
    connection
        .ask(&["CONFIG", "SET", PARAMETERS[0], replicas, PARAMETERS[1], lag].map(str::as_bytes))
        .map(drop)
}

fn read(node: &Address) -> Result<(Connection, Before), Trouble> {
    let mut connection = Connection::open("source", node)?;
    let [replicas, lag] = PARAMETERS.map(|name| {
        let reply = connection.ask(&[b"CONFIG", b"GET", name.as_bytes()])?;
        let value = texts(&reply).and_then(|words| Some(String::from_utf8_lossy(words.get(1)?).into_owned()));
        value.ok_or_else(|| connection.unexpected("CONFIG GET", &reply))
    });
    Ok((connection, Before { host: node.host.clone(), port: node.port, values: [replicas?, lag?] }))
}

/// The nodes of a source, whose parameters the target has stored.
pub(super) struct Fence(Vec<Connection>);

impl Fence {
    /// Changes nothing on the source yet.
    pub fn prepare(source: &Source, sets: &mut Sets) -> Result<Fence, Trouble> {
        let unreached = |trouble: &Trouble| {
            say(format_args!("a replica is not fenced, and would take writes if it were promoted: {trouble}"))
        };
        let replicas =
            source.replicas.iter().filter_map(|node| read(node).inspect_err(unreached).ok()).map(Ok);
        let (mut noted, mut connections): (Vec<Before>, _) =
            (sets.note(NOTE).unwrap_or_default(), Vec::new());
        for node in replicas.chain(source.shards.iter().map(|shard| read(&shard.primary))) {
            let (connection, before) = node?;
            // An earlier run may have fenced it.
            if before.values != FENCED {
                noted.retain(|other| (&other.host, other.port) != (&before.host, before.port));
                noted.push(before);
            }
            connections.push(connection);
        }
        sets.set_note(NOTE, Some(&noted)).map(|()| Fence(connections))
    }

    pub fn raise(&mut self) -> Result<(), Trouble> {
        self.0.iter_mut().try_for_each(|connection| set(connection, FENCED))
    }
}

/// Checks that every primary refuses a write.
pub(super) fn check(source: &mut Source) -> Result<(), Trouble> {
    source.shards.iter_mut().try_for_each(|shard| {
        let key = shard.unused_key();
        match shard.connection()?.call(&[b"DEL", key.as_bytes()])? {
            Reply::Error(text) if text.starts_with("NOREPLICAS") => Ok(()),
            reply => Err(Trouble::fatal(format!(
                "source {} is not fenced: it answers DEL with {reply}",
                shard.primary
            ))),
        }
    })
}

/// Restores the parameters on all nodes that answer. `source` has the login.
pub(super) fn lift(source: &Address, sets: &mut Sets) -> Result<(), Trouble> {
    let Some(noted) = sets.note::<Vec<Before>>(NOTE) else { return Ok(()) };
    let restore = |Before { host, port, values: [replicas, lag] }: &Before| {
        set(&mut Connection::open("source", &source.at(&Place::new(host, *port)))?, [replicas, lag])
    };
    let failures = Vec::from_iter(noted.iter().filter_map(|before| Some(restore(before).err()?.to_string())));
    if failures.is_empty() {
        return Ok(());
    }
    Err(Trouble::fatal(format!(
        "the source may still refuse writes, until --abort restores its {}: {}",
        PARAMETERS[0],
        failures.join("; ")
    )))
}

/// After an abort: a repeated one must not overwrite later settings.
pub(super) fn forget(sets: &mut Sets) -> Result<(), Trouble> {
    sets.set_note(NOTE, None::<&Before>)
}
