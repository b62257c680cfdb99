//! The Sentinels of a source. After a failover the old primary keeps its role for some seconds, so only they know which one counts.

use std::time::Duration;

use emberkeep_client::internal::resp::Value as Reply;

use super::{
    digest::texts,
    seed::{Seed, at_once},
};
use crate::tool::import::{
    address::Address,
    connection::{Connection, Trouble},
    source,
    stream::{bytes, field, items},
};

const SILENCE_MAX: Duration = Duration::from_secs(1);
/// Each Sentinel announces itself on this channel of every node, every two seconds.
pub(super) const HELLO: &[u8] = b"__sentinel__:hello";
const HELLO_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct Sentinels {
    name: String,
    nodes: Vec<Address>,
    /// Whether the operator has named a Sentinel. Any client of Redis can fake an announcement, so the others get no password.
    pub is_named: bool,
}

/// The combined view of the Sentinels that answer.
#[derive(Clone, Debug)]
pub(super) struct View {
    pub primary: Address,
    pub replicas: Vec<Address>,
    /// The replicas that no Sentinel can reach.
    pub down: Vec<Address>,
    /// Whether all Sentinels name the same primary, and none runs a failover.
    pub is_settled: bool,
}

/// The answer of one Sentinel.
struct Answer {
    epoch: u64,
    view: View,
    sentinels: Vec<Address>,
}

fn is_sentinel(info: &str) -> bool {
    ["redis_mode", "server_mode"].iter().any(|name| source::field(info, name) == Some("sentinel"))
}

fn text<'r>(map: &'r Reply, name: &str) -> &'r str {
    field(map, name).and_then(bytes).and_then(|text| str::from_utf8(text).ok()).unwrap_or_default()
}

/// Connects to a Sentinel, first without a login: many Sentinels have no password, and refuse one.
fn connect(seed: &Seed, node: &Address, may_log_in: bool) -> Result<Connection, Trouble> {
    let seed = Seed { role: "Sentinel", ..seed.clone() };
    let login = seed.sentinel_login.clone().or(seed.address.login.clone());
    let mut connection = seed.connect(&Address { login: None, ..node.clone() }, SILENCE_MAX)?;
    match connection.call(&[b"SENTINEL", b"MASTERS"])? {
        Reply::Error(text) if may_log_in && text.starts_with("NO") => {
            seed.connect(&Address { login, ..node.clone() }, SILENCE_MAX)
        }
        _ => Ok(connection),
    }
}

impl Sentinels {
    /// The Sentinels of the seed. `None` unless the seed is a Sentinel that admits the tool.
    pub(super) fn at_seed(seed: &Seed) -> Result<Option<Sentinels>, Trouble> {
        let Ok(mut connection) = connect(seed, &seed.address, true) else { return Ok(None) };
        if !connection.text("INFO", "server").is_ok_and(|info| is_sentinel(&info)) {
            return Ok(None);
        }
        let masters = connection.ask(&[b"SENTINEL", b"MASTERS"])?;
        let names =
            Vec::from_iter(items(&masters).unwrap_or_default().iter().map(|master| text(master, "name")));
        let name = match (seed.master_name.as_deref(), &names[..]) {
            (Some(name), _) if names.contains(&name) => name,
            (None, [only]) => only,
            _ => {
                return Err(Trouble::fatal(format!(
                    "choose one of the primaries of {} with --master-name, names={names:?}",
                    connection.name
                )));
            }
        };
        Ok(Some(Sentinels { name: name.to_owned(), nodes: vec![seed.address.clone()], is_named: true }))
    }

    /// Whether a Sentinel listens on this node.
    pub(super) fn watch(node: &mut Connection) -> Result<bool, Trouble> {
        Ok(match node.call(&[b"CLIENT", b"LIST", b"TYPE", b"pubsub"])? {
            Reply::Bulk(clients) => memchr::memmem::find(&clients, b" name=sentinel-").is_some(),
            _ => false,
        })
    }

    /// The Sentinels of a node that they [watch](Self::watch), from the next announcement.
    pub(super) fn heard_on(seed: &Seed, node: &Address) -> Result<Sentinels, Trouble> {
        let mut connection = seed.connect(node, HELLO_WITHIN)?;
        connection.ask(&[b"SUBSCRIBE", HELLO])?;
        let message = connection.reply()?;
        let hello = texts(&message).and_then(|words| str::from_utf8(words.get(2)?).ok()).unwrap_or_default();
        match Vec::from_iter(hello.split(','))[..] {
            [host, port, _, _, name, ..] if let Some(node) = seed.reported(host, port) => {
                Ok(Sentinels { name: name.to_owned(), nodes: vec![node], is_named: false })
            }
            _ => Err(connection.unexpected("SUBSCRIBE", &message)),
        }
    }

    /// Asks all known Sentinels, and discovers further ones. The latest epoch wins, as among the Sentinels themselves.
    pub(super) fn ask(&mut self, seed: &Seed) -> Result<View, Trouble> {
        let (mut answers, mut failure, mut asked) = (Vec::new(), None, 0);
        while asked < self.nodes.len() {
            let round = at_once(&self.nodes[asked..], |node| self.ask_one(seed, node));
            asked = self.nodes.len();
            for answer in round {
                match answer {
                    Ok(answer) => answers.push(answer),
                    Err(trouble) => failure = failure.or(Some(trouble)),
                }
            }
            for other in answers.iter().flat_map(|answer| &answer.sentinels) {
                if !self.nodes.contains(other) {
                    self.nodes.push(other.clone());
                }
            }
        }
        let Some(latest) = answers.iter().max_by_key(|answer| answer.epoch) else {
            return Err(failure.expect("there is a Sentinel"));
        };
        let (mut view, views) = (latest.view.clone(), || answers.iter().map(|answer| &answer.view));
        view.is_settled = views().all(|other| other.is_settled && other.primary == view.primary);
        view.replicas =
            views().flat_map(|other| other.replicas.iter().chain([&other.primary])).cloned().collect();
        view.down.retain(|node| views().all(|other| other.down.contains(node)));
        Ok(view)
    }

    fn ask_one(&self, seed: &Seed, node: &Address) -> Result<Answer, Trouble> {
        let mut connection = connect(seed, node, self.is_named)?;
        let mut ask = |what: &str| connection.ask(&[b"SENTINEL", what.as_bytes(), self.name.as_bytes()]);
        // The epoch comes first: it must not be newer than the address.
        let (master, address) = (ask("MASTER")?, ask("GET-MASTER-ADDR-BY-NAME")?);
        let (replicas, sentinels) = (ask("REPLICAS")?, ask("SENTINELS")?);
        let primary = texts(&address).and_then(|words| {
            seed.reported(str::from_utf8(words.first()?).ok()?, str::from_utf8(words.get(1)?).ok()?)
        });
        let primary = primary.ok_or_else(|| connection.unexpected("SENTINEL", &address))?;
        let listed = |reply: &Reply, flag: &str| {
            let all =
                items(reply).unwrap_or_default().iter().filter(|node| text(node, "flags").contains(flag));
            Vec::from_iter(all.filter_map(|node| seed.reported(text(node, "ip"), text(node, "port"))))
        };
        // During a failover the old primary is in neither list.
        let mut others = listed(&replicas, "");
        others.extend(seed.reported(text(&master, "ip"), text(&master, "port")));
        Ok(Answer {
            epoch: text(&master, "config-epoch").parse().unwrap_or(0),
            view: View {
                primary,
                replicas: others,
                down: listed(&replicas, "s_down"),
                is_settled: !text(&master, "flags").contains("failover_in_progress"),
            },
            sentinels: listed(&sentinels, ""),
        })
    }
}
