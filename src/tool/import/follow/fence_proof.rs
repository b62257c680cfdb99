//! Proves that the fence stands now, and that it has held since the cut-over. Nothing here changes a setting of Redis.

use emberkeep_client::internal::resp::Value as Reply;

use super::{
    fence::{Before, Node, Noted, open_all},
    seed::Seed,
    sets::Sets,
    shards::Source,
    survey::Survey,
};
use crate::tool::import::connection::Trouble;

/// The note that Redis may have taken writes since the cut-over, although it is fenced again.
pub(crate) const REOPENED: &str = "reopened";

/// The state of the fence that this target has put on a Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// Redis has kept no write since.
    Held,
    /// Redis may have writes that the target lacks.
    Broken,
    /// Redis has a fence, but not of this target.
    Foreign,
}

/// Judges the fence by the nodes that run, and by the notes in the target.
pub(crate) fn standing(seed: &Seed, survey: &Survey, sets: &Sets) -> Result<Standing, Trouble> {
    let (nodes, Noted(noted)) = (open_all(seed, &survey.running)?, Noted::in_target(sets));
    let primaries = || nodes.iter().filter(|node| node.head.is_primary);
    if primaries().any(|node| node.fence().is_none()) || sets.note(REOPENED) == Some(true) {
        return Ok(Standing::Broken);
    }
    if !primaries().all(|node| noted.iter().any(|before| before.node.is(node.now.node.clone()))) {
        return Ok(Standing::Foreign);
    }
    // Release 0.2.0 stored no run id.
    let is_unbroken = |before: &Before| {
        let is_it = |node: &&Node| {
            before.node.is(node.now.node.clone()) && [&*node.now.run_id, ""].contains(&&*before.run_id)
        };
        nodes.iter().find(is_it).is_some_and(|node| node.fence().is_some())
    };
    // A node that has restarted without its fence writes under a new id, and its replicas adopt that.
    let continues = |node: &Node| {
        noted.iter().any(|before| [&node.head.history, &node.head.earlier.0].contains(&&before.history))
    };
    Ok(if noted.iter().all(is_unbroken) || primaries().all(continues) {
        Standing::Held
    } else {
        Standing::Broken
    })
}

/// Checks that no node takes a write: the primaries are the only ones and refuse a write, and their replicas are fenced.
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
    })?;
    match open_all(&source.seed, &source.survey()?.running)?.iter().find(|node| node.fence().is_none()) {
        Some(node) => Err(Trouble::fatal(format!("{} is not fenced", node.connection.name))),
        None => Ok(()),
    }
}
