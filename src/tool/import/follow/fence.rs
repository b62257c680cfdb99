//! Makes Redis refuse writes, by asking for more replicas than it has. `CLIENT PAUSE` would not do: held writes run when it ends.
//!
//! Replicas are fenced too, so a failover opens no way for writes. The target stores the earlier settings of each node.
//!
//! Not here: the proof that the fence has held (`fence_proof`).

use emberkeep_client::internal::resp::Value as Reply;
use serde::{Deserialize, Serialize};

use super::{
    digest::texts,
    endpoint::Endpoint,
    position::Head,
    seed::{Seed, at_once, is_stopped},
    sentinel::Sentinels,
    sets::Sets,
    survey::SILENCE_MAX,
};
use crate::tool::{
    import::{
        address::Address,
        connection::{Connection, Trouble},
        source::field,
    },
    progress::say,
};

const NOTE: &str = "fence";
const PARAMETERS: [&str; 2] = ["min-replicas-to-write", "min-replicas-max-lag"];
/// The replicas that a first fence asks for. A fence over another one asks for one more, so each run knows its own.
const FIRST: u32 = 99;
/// A lag of 0 would turn the check off.
const LAG: &str = "10";
/// The parameters for a node whose earlier settings were not stored.
const DEFAULTS: [&str; 2] = ["0", LAG];

/// The parameters of a node before the fence.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Before {
    #[serde(flatten)]
    pub node: Endpoint,
    values: [String; 2],
    /// The run id of the process that was fenced.
    #[serde(default)]
    pub run_id: String,
    /// The replication id of that process when it was fenced.
    #[serde(default)]
    pub history: String,
}

/// A node, and its parameters now.
#[derive(Debug)]
pub(super) struct Node {
    pub connection: Connection,
    pub now: Before,
    pub head: Head,
}

impl Node {
    fn open(seed: &Seed, node: &Address) -> Result<Node, Trouble> {
        let mut connection = seed.connect(node, SILENCE_MAX)?;
        let [replicas, lag] = PARAMETERS.map(|name| parameter(&mut connection, name));
        let (values, info) = ([replicas?, lag?], connection.text("INFO", "default")?);
        let (run_id, head) = (field(&info, "run_id").unwrap_or_default().to_owned(), Head::parse(&info));
        let now = Before { node: node.into(), values, run_id, history: head.history.clone() };
        Ok(Node { connection, now, head })
    }

    /// The number of the node's fence, if it has one.
    pub(super) fn fence(&self) -> Option<u32> {
        let [replicas, lag] = &self.now.values;
        replicas.parse().ok().filter(|replicas| *replicas >= FIRST && lag != "0")
    }

    fn stage(&mut self, [replicas, lag]: [&str; 2]) {
        self.connection
            .stage(&["CONFIG", "SET", PARAMETERS[0], replicas, PARAMETERS[1], lag].map(str::as_bytes));
    }

    fn confirm(&mut self) -> Result<(), Trouble> {
        match self.connection.reply()? {
            Reply::Error(text) => Err(self.connection.refused(&text)),
            _ => Ok(()),
        }
    }

    /// Restores the parameters. With `only`, a fence with a higher number stays, and that is an error.
    fn lift(&mut self, before: &Before, only: Option<u32>) -> Result<(), Trouble> {
        if let Some(number) = self.fence() {
            if only.is_some_and(|own| own < number) {
                return Err(Trouble::fatal(format!("another cut-over has fenced {}", self.connection.name)));
            }
            self.stage([&before.values[0], &before.values[1]]);
            self.connection.flush()?;
            self.confirm()?;
        }
        // Sentinel rewrites the file of each node that it reconfigures, and the fence in there would return with a restart.
        let info = self.connection.text("INFO", "everything")?;
        let is_from_file = self.fence().is_some() && self.now.run_id != before.run_id;
        let has_file = field(&info, "config_file").is_some_and(|file| !file.is_empty());
        let was_rewritten = field(&info, "cmdstat_config|rewrite").is_some_and(|stats| {
            let count = |name| stats.split(',').find_map(|part| part.strip_prefix(name));
            count("calls=") != count("failed_calls=")
        });
        // The statistics may have been reset.
        let may_be_in_file = is_from_file
            || was_rewritten
            || self.fence().is_some() && Sentinels::watch(&mut self.connection)?;
        if has_file && may_be_in_file {
            match self.connection.call(&[b"CONFIG", b"REWRITE"])? {
                // A file that Redis cannot write has never got the fence.
                Reply::Error(text) if was_rewritten || text.starts_with("NOPERM") => {
                    let what = "takes writes, but its configuration file may have the fence, and CONFIG REWRITE fails";
                    return Err(Trouble::fatal(format!("{} {what}: {text}", self.connection.name)));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

pub(crate) fn parameter(connection: &mut Connection, name: &str) -> Result<String, Trouble> {
    let reply = connection.ask(&[b"CONFIG", b"GET", name.as_bytes()])?;
    let value = texts(&reply).and_then(|words| Some(String::from_utf8_lossy(words.get(1)?).into_owned()));
    value.ok_or_else(|| connection.unexpected("CONFIG GET", &reply))
}

pub(super) fn open_all(seed: &Seed, nodes: &[Address]) -> Result<Vec<Node>, Trouble> {
    at_once(nodes, |node| Node::open(seed, node)).into_iter().collect()
}

/// Nodes whose parameters the target has stored.
#[derive(Debug)]
pub(crate) struct Fence {
    nodes: Vec<Node>,
    pub number: u32,
}

impl Fence {
    /// Changes nothing on the nodes yet.
    pub(crate) fn prepare(seed: &Seed, nodes: &[Address], sets: &mut Sets) -> Result<Fence, Trouble> {
        let (nodes, Noted(mut noted)) = (open_all(seed, nodes)?, Noted::in_target(sets));
        for node in &nodes {
            let now = node.now.clone();
            let earlier = noted.iter().position(|other| other.node.is(now.node.clone()));
            let earlier = earlier.map(|at| noted.remove(at));
            noted.push(match node.fence() {
                None => now,
                Some(_) => earlier.unwrap_or(Before {
                    values: DEFAULTS.map(str::to_owned),
                    run_id: String::new(),
                    ..now
                }),
            });
        }
        let number = nodes.iter().filter_map(Node::fence).max().map_or(FIRST, |last| last.saturating_add(1));
        sets.set_note(NOTE, Some(&noted)).map(|()| Fence { nodes, number })
    }

    /// Sends the fence to all nodes, and waits for none.
    pub(crate) fn send(&mut self) -> Result<(), Trouble> {
        let number = self.number.to_string();
        self.nodes.iter_mut().try_for_each(|node| {
            node.stage([&number, LAG]);
            node.connection.flush().map(drop)
        })
    }

    /// Waits for the replies to [`send`](Self::send).
    pub(crate) fn confirm(mut self) -> Result<(), Trouble> {
        self.nodes.iter_mut().try_for_each(Node::confirm)
    }

    pub(crate) fn raise(mut self) -> Result<(), Trouble> {
        self.send().and_then(|()| self.confirm())
    }
}

/// Fences each node that answers, the last one first. Returns lines about the others.
pub(crate) fn raise_each(seed: &Seed, nodes: &[Endpoint], sets: &mut Sets) -> String {
    let nodes = nodes.iter().rev().map(|node| seed.noted(node)).filter(|node| !seed.skips(node));
    let failures = nodes.filter_map(|node| Fence::prepare(seed, &[node], sets).and_then(Fence::raise).err());
    failures
        .map(|why| format!("\n{why}\nthat node is not fenced, and may lack data: keep programs away from it"))
        .collect()
}

/// The nodes that may be fenced, with their earlier parameters.
#[derive(Debug)]
pub(crate) struct Noted(pub(super) Vec<Before>);

impl Noted {
    pub(crate) fn in_target(sets: &Sets) -> Noted {
        Noted(sets.note(NOTE).unwrap_or_default())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has(&self, node: &Address) -> bool {
        self.0.iter().any(|before| before.node.is(node))
    }

    pub(crate) fn nodes(self) -> Vec<Endpoint> {
        self.0.into_iter().map(|before| before.node).collect()
    }

    /// Keeps only the given nodes.
    pub(crate) fn among(mut self, nodes: &[Address]) -> Noted {
        self.0.retain(|before| nodes.iter().any(|node| before.node.is(node)));
        self
    }

    /// Restores the parameters of each running node that is fenced. With `only`, a fence with a higher number stays.
    /// Returns whether all nodes are running.
    pub(crate) fn lift(&self, seed: &Seed, only: Option<u32>) -> Result<bool, Trouble> {
        let outcomes = at_once(&self.0, |before| {
            let node = seed.noted(&before.node);
            if seed.skips(&node) {
                return Ok(true);
            }
            match Node::open(seed, &node).and_then(|mut node| node.lift(before, only)) {
                Err(_) if is_stopped(&node, SILENCE_MAX) => {
                    say(format_args!(
                        "{} {node} is down. If it refuses writes after its start, {}",
                        seed.role,
                        by_hand(&before.values[0])
                    ));
                    Ok(false)
                }
                lifted => lifted.map(|()| true),
            }
        });
        let failures =
            Vec::from_iter(outcomes.iter().filter_map(|outcome| Some(outcome.as_ref().err()?.to_string())));
        match failures.is_empty() {
            true => Ok(outcomes.into_iter().flatten().all(|runs| runs)),
            false => Err(Trouble::fatal(failures.join("; "))),
        }
    }

    /// How an operator lifts the fence without the target.
    pub(crate) fn advice(&self, seed: &Seed) -> String {
        let nodes = Vec::from_iter(self.0.iter().map(|before| seed.noted(&before.node).to_string()));
        let replicas = self.0.last().map_or(DEFAULTS[0], |before| &before.values[0]);
        format!("{}; nodes={}", by_hand(replicas), nodes.join(","))
    }
}

pub(crate) fn by_hand(replicas: &str) -> String {
    format!("send `CONFIG SET {} {replicas}`, and behind Sentinel also `CONFIG REWRITE`", PARAMETERS[0])
}

/// Removes the note after an abort.
pub(super) fn forget(sets: &mut Sets) -> Result<(), Trouble> {
    sets.set_note(NOTE, None::<&Before>)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_of_release_0_2_0_is_read_and_keeps_its_fields() {
        let before: Before = serde_json::from_str(r#"{"host":"a","port":7,"values":["0","10"]}"#).unwrap();
        assert_eq!(
            serde_json::to_string(&before).unwrap(),
            r#"{"host":"a","port":7,"values":["0","10"],"run_id":"","history":""}"#
        );
    }
}
