//! Writes the keys of an export to the primaries of a Redis.
//!
//! Collections go in parts, with commands that every version has. A stream goes whole with `RESTORE`, because no command sets
//! all its state.

use emberkeep_client::{resp::Value as Reply, slot_of};
use emberkeep_storage::DataType;

use crate::{
    rdb::{
        collection::{Dialect, Encoder},
        payload,
    },
    tool::{
        export::Sink,
        import::{
            connection::{Connection, Trouble},
            follow::{shards::Source, verify::libraries},
            source::Keys,
            spool::Spool,
            upload::stage_elements,
            writes::shown,
        },
    },
};

/// A pipeline ends at this many commands or bytes.
const PIPELINE_COMMANDS: usize = 2000;
const PIPELINE_BYTES: usize = 1 << 20;
/// The default of `proto-max-bulk-len`.
const PAYLOAD_LEN_MAX: usize = 512 << 20;

pub(super) struct Restore<'a> {
    source: &'a mut Source,
    /// For each shard.
    pipelines: Vec<Pipeline>,
}

#[derive(Default)]
struct Pipeline {
    db: u32,
    /// The key of each command that is staged, and of each that is sent and not answered.
    staged: Vec<Vec<u8>>,
    sent: Vec<Vec<u8>>,
}

impl Pipeline {
    /// Reads the replies to the last pipeline only now, so that Redis works while the next keys are read.
    fn send(&mut self, connection: &mut Connection) -> Result<(), Trouble> {
        for key in std::mem::replace(&mut self.sent, std::mem::take(&mut self.staged)) {
            if let Reply::Error(text) = connection.reply()? {
                let hint = match text.split(' ').next() {
                    Some("OOM") => ": raise its maxmemory",
                    _ if text.contains("payload version") => ": streams need Redis 7.2 or later",
                    _ if text.contains("HPEXPIREAT") => ": TTLs of fields need Redis 7.4 or Valkey 9",
                    _ => "",
                };
                let what = format!("refuses the key \"{}\"{hint}", shown(&key));
                return Err(Trouble::fatal(format!("{} {what}: {text}", connection.name)));
            }
        }
        connection.flush().map(drop)
    }
}

impl<'a> Restore<'a> {
    /// The code of each library.
    pub fn libraries(from: &mut Connection) -> Result<Vec<Vec<u8>>, Trouble> {
        Ok(libraries(from)?.into_iter().map(|[_, code]| code).collect())
    }

    /// Deletes all keys, and replaces the functions.
    pub fn begin(source: &'a mut Source, libraries: &[Vec<u8>]) -> Result<Restore<'a>, Trouble> {
        for shard in &mut source.shards {
            let connection = shard.connection()?;
            // Not ASYNC: the old keys would count against `maxmemory` meanwhile.
            connection.ask_patiently(&[b"FLUSHALL", b"SYNC"])?;
            connection.ask(&[b"SELECT", b"0"])?;
            connection.ask(&[b"FUNCTION", b"FLUSH"])?;
            libraries.iter().try_for_each(|code| connection.ask(&[b"FUNCTION", b"LOAD", code]).map(drop))?;
        }
        Ok(Restore { pipelines: source.shards.iter().map(|_| Pipeline::default()).collect(), source })
    }

    /// Waits for all replies.
    pub fn finish(mut self) -> Result<(), Trouble> {
        for (shard, pipeline) in self.source.shards.iter_mut().zip(&mut self.pipelines) {
            let connection = shard.connection()?;
            pipeline.send(connection).and_then(|()| pipeline.send(connection))?;
        }
        Ok(())
    }

    fn write(&mut self, db: u32, key: &[u8], stage: impl FnOnce(&mut Connection)) -> Result<(), Trouble> {
        let slot = slot_of(key);
        let at = self
            .source
            .shards
            .iter()
            .position(|shard| shard.slots.has(slot))
            .expect("the shards have all slots");
        let (connection, pipeline) = (self.source.shards[at].connection()?, &mut self.pipelines[at]);
        if std::mem::replace(&mut pipeline.db, db) != db {
            connection.stage(&[b"SELECT", db.to_string().as_bytes()]);
        }
        stage(connection);
        let (commands, bytes) = connection.staged();
        pipeline.staged.resize(commands, key.to_vec());
        if commands >= PIPELINE_COMMANDS || bytes >= PIPELINE_BYTES {
            pipeline.send(connection)
        } else {
            Ok(())
        }
    }

    /// Returns the length of the payload.
    fn stream(
        &mut self,
        db: u32,
        key: &[u8],
        mut spool: Spool,
        expires: Option<u64>,
    ) -> Result<u64, Trouble> {
        let mut encoder =
            std::mem::replace(&mut spool.encoder, Encoder::new(DataType::Stream, Dialect::Redis));
        let failed = |why: &dyn std::fmt::Display| {
            Trouble::fatal(format!("the stream \"{}\" cannot be copied: {why}", shown(key)))
        };
        let mut body = vec![encoder.kind()];
        encoder.begin(&mut body).map_err(|e| failed(&e))?;
        for part in spool.into_parts(db, key, expires) {
            part?
                .elements
                .iter()
                .try_for_each(|element| encoder.element(&mut body, &element))
                .map_err(|e| failed(&e))?;
            if body.len() > PAYLOAD_LEN_MAX {
                return Err(failed(&format_args!(
                    "it is too long for RESTORE, so trim it or export a file, max={PAYLOAD_LEN_MAX}"
                )));
            }
        }
        encoder.end(&mut body).map_err(|e| failed(&e))?;
        let (payload, at) = (payload::seal(body, payload::VERSION), expires.unwrap_or(0).to_string());
        self.write(db, key, |connection| {
            connection.stage(&[b"RESTORE", key, at.as_bytes(), &payload, b"ABSTTL"])
        })?;
        Ok(payload.len() as u64)
    }
}

/// A failure of Redis must not look like one of the server that is read, which the export would retry.
fn fatal(trouble: Trouble) -> Trouble {
    Trouble::Fatal(trouble.into_error())
}

impl Sink for Restore<'_> {
    fn database(&mut self, _: u32, _: Keys) -> Result<(), Trouble> {
        Ok(())
    }

    fn entry(&mut self, db: u32, key: &[u8], value: &[u8], expires: Option<u64>) -> Result<(), Trouble> {
        self.write(db, key, |connection| match expires {
            Some(at) => connection.stage(&[b"SET", key, value, b"PXAT", at.to_string().as_bytes()]),
            None => connection.stage(&[b"SET", key, value]),
        })
        .map_err(fatal)
    }

    fn collection(
        &mut self,
        db: u32,
        key: &[u8],
        spool: Spool,
        expires: Option<u64>,
    ) -> Result<u64, Trouble> {
        let (data_type, mut bytes) = (spool.data_type(), 0);
        if data_type == DataType::Stream {
            return self.stream(db, key, spool, expires).map_err(fatal);
        }
        for part in spool.into_parts(db, key, expires) {
            let part = part?;
            bytes += part.elements.content_len();
            self.write(db, key, |connection| {
                stage_elements(connection, key, data_type, &Vec::from_iter(part.elements.iter()));
                if let Some(at) = expires.filter(|_| !part.has_more) {
                    connection.stage(&[b"PEXPIREAT", key, at.to_string().as_bytes()]);
                }
            })
            .map_err(fatal)?;
        }
        Ok(bytes)
    }
}
