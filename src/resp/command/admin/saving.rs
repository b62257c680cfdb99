//! `SAVE`, `BGSAVE`, `BGREWRITEAOF` and `SHUTDOWN`. A save is a snapshot, but writes the dump file in a start as `redis-server`.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use super::waiting::Waiting;
use crate::{
    error::{Code, Result},
    resp::{
        fail::{Done, Fail},
        session::Session,
        shared::Shared,
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

const IN_PROGRESS: Fail = Fail::text("ERR Background save already in progress");
const OLD_AOF: Fail = Fail::text(
    "ERR the append-only file of Redis is never written, so a copy of it is no backup: move it away, and copy the dump file after BGSAVE",
);

pub(crate) fn save<'a>(
    shared: &'a Arc<Shared>,
    _: &'a mut Session,
    _: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        let saved = match begin_dump(shared)? {
            Some(dump) => dump.await,
            None => shared.node.snapshot().await.map(drop),
        };
        saved.map_err(
            |error| if error.code() == Code::SnapshotRunning { IN_PROGRESS } else { error.into() },
        )?;
        reply.ok();
        Ok(())
    })
}

pub(crate) fn bgsave<'a>(
    shared: &'a Arc<Shared>,
    _: &'a mut Session,
    args: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        if args.len() > 2 || args.get(1).is_some_and(|word| !is(word, "SCHEDULE")) {
            return Err(Fail::SYNTAX);
        }
        match begin_dump(shared)? {
            Some(dump) => drop(tokio::task::spawn_local(dump)),
            None => begin_snapshot(shared)?,
        }
        reply.simple("Background saving started");
        Ok(())
    })
}

/// A snapshot replaces the log.
pub(crate) fn bgrewriteaof<'a>(
    shared: &'a Arc<Shared>,
    _: &'a mut Session,
    _: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        if shared.redis_conf.dump_file.as_ref().is_some_and(|file| file.has_old_aof()) {
            return Err(OLD_AOF);
        }
        begin_snapshot(shared)?;
        reply.simple("Background append only file rewriting started");
        Ok(())
    })
}

/// Begins to write the dump file. `None` unless this server was started as `redis-server`.
fn begin_dump(shared: &Shared) -> Result<Option<impl Future<Output = Result<()>> + use<>>, Fail> {
    match shared.dump_saves() {
        Some(saves) if saves.running > 0 => Err(IN_PROGRESS),
        _ => Ok(shared.redis_conf.dump_file.as_ref().map(|file| file.save(&shared.node)).transpose()?),
    }
}

/// The snapshot continues if the client disconnects. Its errors are in the log of the server.
fn begin_snapshot(shared: &Shared) -> Done {
    if shared.node.storage().is_memory_only() {
        return Err(Fail::text("ERR this server keeps nothing on a disk, so there are no snapshots"));
    }
    if shared.node.is_snapshot_running() {
        return Err(IN_PROGRESS);
    }
    // From here on INFO reports it as running.
    let snapshot = shared.node.snapshot();
    tokio::task::spawn_local(async move {
        if let Err(error) = snapshot.await {
            tracing::warn!(%error, "the snapshot failed: the old one and the log stay in use");
        }
    });
    Ok(())
}

/// Stops as SIGTERM does. The log keeps every write, so `SAVE` and `NOSAVE` only concern a dump file. Success has no reply.
pub(crate) fn shutdown<'a>(
    shared: &'a Arc<Shared>,
    session: &'a mut Session,
    args: Args<'a>,
    _: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        let (node, has) = (&shared.node, |option: &str| args.iter().any(|word| is(word, option)));
        if has("ABORT") && args.len() == 2 {
            return Err(Fail::text("ERR No shutdown in progress."));
        }
        let is_option = |word| ["SAVE", "NOSAVE", "NOW", "FORCE"].iter().any(|option| is(word, option));
        if !args.from(1).iter().all(is_option) || has("SAVE") && has("NOSAVE") {
            return Err(Fail::SYNTAX);
        }
        // The stop saves too, but only after this client has seen its connection close.
        let file = shared.redis_conf.dump_file.as_ref();
        let failed = |_| Fail::text("ERR Errors trying to SHUTDOWN. Check logs.");
        let saved = match file {
            Some(file) if has("SAVE") => match file.save(node) {
                Ok(dump) => dump.await.map_err(failed),
                Err(error) => Err(error.into()),
            },
            Some(file) if !has("NOSAVE") => file.refresh(node).await.map_err(failed),
            None if has("SAVE") && node.storage().is_memory_only() => {
                Err(Fail::text("ERR this server keeps nothing on a disk, so it cannot save"))
            }
            _ => Ok(()),
        };
        let skips_stop = has("NOSAVE") || saved.is_err();
        if !has("FORCE") {
            saved?;
        }
        file.iter().for_each(|file| file.skips_stop.store(skips_stop, Relaxed));
        node.stop_requests
            .send(())
            .map_err(|_| Fail::text("ERR the program that embeds this server decides when it stops"))?;
        tracing::info!(target: "audit", by = session.permissions.name, "SHUTDOWN was requested");
        session.closing = true;
        Ok(())
    })
}
