//! Commands that wait for the disk or for another server.

use std::{pin::Pin, sync::Arc, time::Duration};

use emberkeep_client::internal::Address;
use tokio::time::timeout;

use super::config;
use crate::{
    node::Role,
    resp::{
        command::options::int,
        fail::{Done, Fail},
        session::Session,
        shared::Shared,
        wire::{
            number,
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// `REPLICAOF` asks the other server without TLS and without a password.
const WITH_TLS_OR_KEYS: &str = "to follow an emberkeep server that needs TLS or a key, restart this node with --replica-of and the URL of that server";

/// A running command. Its reply is complete when this future is ready.
pub(crate) type Waiting<'a> = Pin<Box<dyn Future<Output = Done> + 'a>>;

pub(crate) fn millis(text: &[u8]) -> Result<u64, Fail> {
    let millis = number::integer(text).ok_or(Fail::text("ERR timeout is not an integer or out of range"))?;
    u64::try_from(millis).map_err(|_| Fail::text("ERR timeout is negative"))
}

/// `NO ONE` promotes this replica. Else the arguments are the Redis address of another node. This node asks it for its HTTP
/// address, because replication uses HTTP.
pub(crate) fn replica_of<'a>(
    shared: &'a Arc<Shared>,
    session: &'a mut Session,
    args: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        if is(&args[1], "NO") && is(&args[2], "ONE") {
            // As in redis-server, this is no error on a primary.
            if shared.node.log().role() == Role::Replica {
                shared.node.promote(shared.node.topology().follows_single_primary()).await?;
            }
            reply.ok();
            return Ok(());
        }
        let failed = |what: String| Fail::Text(format!("ERR {what}").into());
        let port = number::integer(&args[2]).and_then(|port| u16::try_from(port).ok());
        let port = port.ok_or(Fail::text("ERR Invalid master port"))?;
        let server = Address::new(String::from_utf8_lossy(&args[1]), port);
        let advice = format!(
            "to take over from Redis or Valkey, run `emberkeep import redis://{} --to {} --follow`",
            server.authority(),
            session.client.local
        );
        let run_id = emberkeep_client::internal::info(&server, "server", "run_id")
            .await
            .map_err(|e| failed(format!("{e}; {WITH_TLS_OR_KEYS}; {advice}")))?;
        if run_id.is_some_and(|run_id| run_id == shared.run_id()) {
            return Err(Fail::text(
                "ERR this is the address of the server itself: use that of another server",
            ));
        }
        let http = emberkeep_client::internal::info(&server, "server", "emberkeep_http").await;
        let http = http.map_err(|e| failed(e.to_string()))?;
        let http = http.ok_or_else(|| {
            failed(format!("that server is not an emberkeep server, so it cannot be followed; {advice}"))
        })?;
        let primary = Address::named(&http, server.host()).map_err(failed)?;
        shared.node.topology().follow(primary)?;
        reply.ok();
        Ok(())
    })
}

fn within(millis: u64) -> Option<Duration> {
    (millis > 0).then(|| Duration::from_millis(millis))
}

/// Counts the replicas that have all writes up to now on their disks.
pub(crate) fn wait<'a>(
    shared: &'a Arc<Shared>,
    _: &'a mut Session,
    args: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        let count = number::integer(&args[1]).ok_or(Fail::NOT_AN_INTEGER)?;
        let within = within(millis(&args[2])?);
        if shared.node.log().role() == Role::Replica {
            return Err(Fail::text("ERR WAIT cannot be used with replica instances."));
        }
        let written = shared.node.storage().stats().appended;
        let count = usize::try_from(count).unwrap_or(0);
        reply.int(shared.node.log().wait_for_replicas(written, count, within).await as i64);
        Ok(())
    })
}

pub(crate) fn wait_aof<'a>(
    shared: &'a Arc<Shared>,
    _: &'a mut Session,
    args: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        let local = number::integer(&args[1]).ok_or(Fail::NOT_AN_INTEGER)?;
        let replicas =
            number::integer(&args[2]).and_then(|n| usize::try_from(n).ok()).ok_or(Fail::NOT_AN_INTEGER)?;
        if !(0..=1).contains(&local) {
            return Err(Fail::text("ERR value is out of range, value must between 0 and 1"));
        }
        let within = within(millis(&args[3])?);
        if shared.node.storage().is_memory_only() {
            if local == 1 {
                return Err(Fail::text(
                    "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
                ));
            }
            // No node has a disk, so waiting would not change the answer.
            reply.array(2);
            (0..2).for_each(|_| reply.int(0));
            return Ok(());
        }
        let written = shared.node.storage().stats().appended;
        let everything = shared.node.log().barrier_now();
        let sync = async {
            if local == 0 {
                return Ok(shared.node.log().is_reached(everything)
                    && shared.node.log().wait_for(everything).await.is_ok()
                    && shared.node.storage().stats().halted.is_none());
            }
            let synced = shared.node.log().wait_for(everything);
            match within {
                None => synced.await.map(|()| true),
                Some(within) => {
                    timeout(within, synced).await.map_or(Ok(false), |synced| synced.map(|()| true))
                }
            }
        };
        let (synced, replicas) =
            tokio::join!(sync, shared.node.log().wait_for_replicas(written, replicas, within));
        let synced = synced?;
        reply.array(2);
        reply.int(synced.into());
        reply.int(replicas as i64);
        Ok(())
    })
}

/// `WAIT` and `WAITAOF` in a transaction or a script: they say what has been reached.
pub(crate) fn without_waiting(shared: &Shared, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    args.range(1, args.len() - 1).iter().try_for_each(|count| int(count).map(drop))?;
    millis(&args[args.len() - 1])?;
    let (node, stats) = (&shared.node, shared.node.storage().stats());
    let mut replicas = node.log().replicas_with(stats.appended);
    if is(&args[0], "WAITAOF") {
        reply.array(2);
        reply.int((!node.storage().is_memory_only() && stats.durable >= stats.appended).into());
        replicas *= usize::from(!node.storage().is_memory_only());
    }
    reply.int(replicas as i64);
    Ok(())
}

pub(crate) fn config<'a>(
    shared: &'a Arc<Shared>,
    session: &'a mut Session,
    args: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(
        async move { config::config(shared, session.pass.as_ref().ok_or(Fail::NO_AUTH)?, args, reply).await },
    )
}
