//! Checks that a Redis can take the data, and that its own may be replaced. They run before the pause, and again before the copy.

use emberkeep_client::internal::resp::Value as Reply;

use super::claim::Claim;
use crate::{
    name::PRODUCT,
    settings::units::show_bytes,
    tool::{
        import::{
            connection::{Connection, Trouble},
            follow::{
                fence_proof::{self, Standing},
                sets::{Set, Sets},
                shards::{Shard, Source},
                survey::Survey,
            },
            source::{about, number},
        },
        progress::say,
    },
};

pub(super) fn check(source: &mut Source, sets: &mut Sets, is_forced: bool) -> Result<Survey, Trouble> {
    let mut keys = 0;
    for shard in &mut source.shards {
        let about = about(shard.connection()?, &["server", "keyspace"])?;
        if about.server_name == PRODUCT {
            let what = format!("is {PRODUCT}: --to names the Redis, and --from the {PRODUCT}");
            return Err(Trouble::fatal(format!("{} {what}", shard.primary)));
        }
        keys += about.keys.values().map(|keys| keys.all).sum::<u64>();
        check_commands(shard)?;
        sets.all.iter_mut().try_for_each(|set| check_data(set, shard.connection()?))?;
    }
    let (survey, primary) = (source.survey()?, &source.shards[0].primary);
    let claim = Claim::in_target(sets)
        .filter(|claim| sets.all[0].is_stopped() && source.primaries().all(|node| claim.has(node)));
    let why = match (claim, fence_proof::standing(&source.seed, &survey, sets)?) {
        _ if is_forced => return Ok(survey),
        (Some(Claim { is_complete: true, .. }), _) => {
            "the copy is complete, so Redis may have newer writes".to_owned()
        }
        (None, Standing::Foreign) => format!("Redis {primary} was fenced by a switch to another {PRODUCT}"),
        (None, Standing::Broken) if keys > 0 => format!(
            "Redis {primary} has {keys} keys and has been without the fence of a cut-over, as after a restart, so it may have writes \
             that {PRODUCT} lacks"
        ),
        _ => return Ok(survey),
    };
    Err(Trouble::fatal(format!("{why}: add --force if the copy may replace its data")))
}

/// Checks the required commands in a transaction that is discarded: Redis refuses a renamed or forbidden one when it is queued.
fn check_commands(shard: &mut Shard) -> Result<(), Trouble> {
    let (key, connection) = (shard.unused_key(), shard.connection()?);
    connection.ask(&[b"MULTI"])?;
    let mut refusals = Vec::new();
    for line in ["FLUSHALL", "FUNCTION FLUSH", "SET @ 1", "RESTORE @ 0 x", "HPEXPIREAT @ 1 FIELDS 1 x"] {
        let words =
            Vec::from_iter(line.split(' ').map(|word| if word == "@" { &key } else { word }.as_bytes()));
        match connection.call(&words)? {
            Reply::Error(text)
                if text.starts_with("ERR unknown command") && line.starts_with("HPEXPIREAT") =>
            {
                say(format_args!(
                    "{} has no TTLs of fields, so the copy fails if a hash has one",
                    connection.name
                ));
            }
            Reply::Error(text) if text.starts_with("ERR unknown command") || text.starts_with("NOPERM") => {
                refusals.push(text)
            }
            _ => {}
        }
    }
    connection.ask(&[b"DISCARD"])?;
    refusals.first().map_or(Ok(()), |text| {
        Err(Trouble::fatal(format!(
            "{} refuses a command that the copy needs, and its user needs +@write: {text}",
            connection.name
        )))
    })
}

/// Checks the clock and the databases of a set against a primary of Redis.
fn check_data(set: &mut Set, redis: &mut Connection) -> Result<(), Trouble> {
    set.check_clock(redis)?;
    let databases = Vec::from_iter(about(&mut set.connection, &["keyspace"])?.keys.into_keys());
    if let Some(db) = databases.last().filter(|db| **db > 0) {
        let selected = redis.ask(&[b"SELECT", db.to_string().as_bytes()]);
        selected.map_err(|why| Trouble::fatal(format!("database {db} has keys, and {why}")))?;
        redis.ask(&[b"SELECT", b"0"])?;
    }
    Ok(())
}

/// Warns if the data may not fit into Redis. This is no error, because the two sides count memory differently.
pub(super) fn warn_of_memory(source: &mut Source, sets: &mut Sets) -> Result<(), Trouble> {
    let memory =
        |server: &mut Connection, name| server.text("INFO", "memory").map(|info| number(&info, name));
    let used = sets
        .all
        .iter_mut()
        .map(|set| memory(&mut set.connection, "used_memory_dataset"))
        .sum::<Result<u64, Trouble>>()?;
    let limits = source
        .shards
        .iter_mut()
        .map(|shard| memory(shard.connection()?, "maxmemory"))
        .collect::<Result<Vec<_>, _>>()?;
    let limit = limits.iter().sum();
    if !limits.contains(&0) && used > limit / 2 {
        say(format_args!(
            "the data takes {} here, where values are compressed, and the maxmemory of Redis is {}: raise that before --copy, which \
             fails if a key does not fit",
            show_bytes(used),
            show_bytes(limit)
        ));
    }
    Ok(())
}
