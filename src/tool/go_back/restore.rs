//! Writes the keys of an export to the primaries of a Redis.
//!
//! Collections go in parts, with commands that every version has. A stream goes whole with `RESTORE`, because no command sets
//! all its state.

use emberkeep_client::internal::{resp::Value as Reply, slot_of};
use emberkeep_storage::DataType;

use crate::{
    placement::Slots,
    rdb::{
        collection::{Dialect, Encoder},
        payload,
    },
    tool::{
        export::Sink,
        import::{
            connection::{Connection, Trouble},
            follow::shards::Source,
            name::format_name,
            source::{Keys, Text, field},
            spool::Spool,
            upload::stage_elements,
        },
    },
};

/// A pipeline ends at this many commands or bytes.
const PIPELINE_COMMANDS: usize = 2000;
const PIPELINE_BYTES: usize = 1 << 20;
/// The default of Redis's `proto-max-bulk-len`.
const PAYLOAD_LEN_MAX: usize = 512 << 20;

/// The name prefix of the connections that write.
const NAME: &str = "emberkeep-go-back-";

/// The writer of one run. It never reconnects, so closing its connections ends the run for good.
pub(super) struct Restore {
    name: String,
    /// A primary runs Redis 7.0, which has an older encoding of streams.
    has_7_0: bool,
    pipelines: Vec<Pipeline>,
}

/// The pipelined connection to one shard.
struct Pipeline {
    slots: Slots,
    unused_key: String,
    connection: Connection,
    has_short_lengths: bool,
    db: u32,
    /// The key of each command that is staged, and of each that is sent and not answered.
    staged: Vec<Vec<u8>>,
    sent: Vec<Vec<u8>>,
}

impl Pipeline {
    /// Reads the replies to the last pipeline only now, so that Redis works while the next keys are read.
    fn send(&mut self) -> Result<(), Trouble> {
        let connection = &mut self.connection;
        for key in std::mem::replace(&mut self.sent, std::mem::take(&mut self.staged)) {
            if let Reply::Error(text) = connection.reply()? {
                let hint = match text.split(' ').next() {
                    Some("OOM") => ": raise its maxmemory",
                    Some("ASK" | "MOVED" | "TRYAGAIN") => ": wait until its slots have moved",
                    _ if text.contains("HPEXPIREAT") => ": TTLs of fields need Redis 7.4 or Valkey 9",
                    _ => "",
                };
                let what = format!("refuses the key \"{}\"{hint}", format_name(&key));
                return Err(Trouble::fatal(format!("{} {what}: {text}", connection.name)));
            }
        }
        connection.flush().map(drop)
    }
}

impl Restore {
    pub(super) fn connect(source: &Source, run: &str) -> Result<Restore, Trouble> {
        let (name, mut has_7_0, mut pipelines) = ([NAME, run].concat(), false, Vec::new());
        for shard in &source.shards {
            let mut connection = Connection::open(source.seed.role, &shard.primary)?;
            connection.ask(&[b"CLIENT", b"SETNAME", name.as_bytes()])?;
            let info = connection.text("INFO", "server")?;
            has_7_0 |= field(&info, "redis_version").is_some_and(|version| version.starts_with("7.0."));
            let (slots, unused_key) = (shard.slots.clone(), shard.unused_key());
            pipelines.push(Pipeline {
                slots,
                unused_key,
                connection,
                has_short_lengths: has_short_lengths(&info),
                db: 0,
                staged: Vec::new(),
                sent: Vec::new(),
            });
        }
        Ok(Restore { name, has_7_0, pipelines })
    }

    pub(super) fn close_other_runs(&mut self) -> Result<(), Trouble> {
        for Pipeline { connection, .. } in &mut self.pipelines {
            for client in connection.text("CLIENT", "LIST")?.lines() {
                let part =
                    |name| client.split(' ').find_map(|part| part.strip_prefix(name)).unwrap_or_default();
                if part("name=").starts_with(NAME) && part("name=") != self.name {
                    connection.ask(&[b"CLIENT", b"KILL", b"ID", part("id=").as_bytes()])?;
                }
            }
        }
        Ok(())
    }

    /// Fails if a primary refuses writes, or another run has closed this one.
    pub(super) fn require_writes(&mut self) -> Result<(), Trouble> {
        for Pipeline { connection, unused_key, .. } in &mut self.pipelines {
            match connection.call(&[b"DEL", unused_key.as_bytes()])? {
                Reply::Error(text) if text.starts_with("NOREPLICAS") => {
                    let what = "has fewer replicas than its min-replicas-to-write asks for";
                    return Err(Trouble::fatal(format!("{} {what}: {text}", connection.name)));
                }
                Reply::Error(text) => return Err(connection.refused(&text)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Deletes all keys, and replaces the functions. Each library is a name and its code.
    pub(super) fn clear(&mut self, libraries: &[[Vec<u8>; 2]]) -> Result<(), Trouble> {
        self.require_writes()?;
        for Pipeline { connection, .. } in &mut self.pipelines {
            // Not ASYNC: the old keys would count against `maxmemory` meanwhile.
            connection.ask_patiently(&[b"FLUSHALL", b"SYNC"])?;
            connection.ask(&[b"FUNCTION", b"FLUSH"])?;
            libraries
                .iter()
                .try_for_each(|[_, code]| connection.ask(&[b"FUNCTION", b"LOAD", code]).map(drop))?;
        }
        Ok(())
    }

    /// Waits for all replies.
    pub(super) fn finish(&mut self) -> Result<(), Trouble> {
        self.pipelines.iter_mut().try_for_each(|pipeline| pipeline.send().and_then(|()| pipeline.send()))
    }

    fn pipeline_of(&mut self, key: &[u8]) -> &mut Pipeline {
        let slot = slot_of(key);
        self.pipelines
            .iter_mut()
            .find(|pipeline| pipeline.slots.has(slot))
            .expect("the shards have all slots")
    }

    fn write(&mut self, db: u32, key: &[u8], stage: impl FnOnce(&mut Connection)) -> Result<(), Trouble> {
        let pipeline = self.pipeline_of(key);
        if std::mem::replace(&mut pipeline.db, db) != db {
            pipeline.connection.stage(&[b"SELECT", db.to_string().as_bytes()]);
        }
        stage(&mut pipeline.connection);
        let (commands, bytes) = pipeline.connection.staged();
        pipeline.staged.resize(commands, key.to_vec());
        if commands >= PIPELINE_COMMANDS || bytes >= PIPELINE_BYTES { pipeline.send() } else { Ok(()) }
    }

    /// Writes a stream with `RESTORE`, and returns the length of the payload.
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
            Trouble::fatal(format!("the stream \"{}\" cannot be copied: {why}", format_name(key)))
        };
        if self.has_7_0 {
            encoder.suit_redis_7_0();
        }
        if self.pipeline_of(key).has_short_lengths {
            encoder.use_short_lengths();
        }
        let version = if self.has_7_0 { payload::VERSION_7_0 } else { payload::VERSION };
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
        let (payload, at) = (payload::seal(body, version), expires.unwrap_or(0).to_string());
        self.write(db, key, |connection| {
            connection.stage(&[b"RESTORE", key, at.as_bytes(), &payload, b"ABSTTL"])
        })?;
        Ok(payload.len() as u64)
    }
}

/// Whether the server with this `INFO` is one of the releases that shortened some lengths in listpacks, and read no others.
fn has_short_lengths(info: &str) -> bool {
    let release = |name| {
        let (series, patch) = field(info, name)?.rsplit_once('.')?;
        Some((series, patch.parse::<u32>().ok()?))
    };
    matches!(release("redis_version"), Some(("8.8", ..=4) | ("8.10", ..=3)))
        || matches!(release("valkey_version"), Some(("8.0", 8) | ("9.1", ..=2)))
}

/// Makes a failure of Redis fatal. Otherwise the export would take it for a failure of the source, and retry.
fn fatal(trouble: Trouble) -> Trouble {
    Trouble::Fatal(trouble.into_error())
}

impl Sink for Restore {
    fn database(&mut self, _: u32, _: Keys) -> Result<(), Trouble> {
        Ok(())
    }

    fn entry(&mut self, db: u32, key: &[u8], text: &Text) -> Result<(), Trouble> {
        let value = &text.value[..];
        self.write(db, key, |connection| match text.expires {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_releases_with_short_lengths_get_them() {
        let redis = |version| has_short_lengths(&format!("redis_version:{version}\r\n"));
        let valkey =
            |version| has_short_lengths(&format!("redis_version:7.2.4\r\nvalkey_version:{version}\r\n"));
        assert!(["8.8.0", "8.8.4", "8.10.3"].into_iter().all(redis));
        assert!(!["7.0.15", "8.6.9", "8.8.5", "8.10.4", "8.12.0"].into_iter().any(redis));
        assert!(["8.0.8", "9.1.0", "9.1.2"].into_iter().all(valkey));
        assert!(!["8.0.9", "9.0.3", "9.1.3", "9.2.0"].into_iter().any(valkey));
    }
}
