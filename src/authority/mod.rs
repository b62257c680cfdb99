//! Decides which node may write. [`decide`] holds all rules, and is a pure function: it uses no clock, network or disk.
//!
//! Every forced change of writer creates an [`Incarnation`], and the higher one wins. `DESIGN.md` numbers the rules, and says why
//! they are safe. `node::topology::authority` stores the [`State`], and `cluster::{news, grants, succession}` bring the events.

#[cfg(test)]
mod search;

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::placement::FIRST;

/// Names the writers of a set between two forced commands. Data that has seen no such command has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Incarnation {
    pub(crate) number: u64,
    /// Random, to break ties.
    pub(crate) id: u32,
}

impl Incarnation {
    /// The incarnation of a command at `now_ms` that knows of this one. The time orders commands that know nothing of each other.
    pub(crate) fn next(self, now_ms: u64, id: u32) -> Incarnation {
        Incarnation { number: self.number.saturating_add(1).max(now_ms), id }
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.number, self.id)
    }
}

/// How far an incarnation has come. Outside a cluster it serves at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    #[default]
    Serving,
    /// It waits for its grant. One of the first set checks instead that the old nodes are gone.
    Asking,
    /// One of the first set waits until all other sets have stored it.
    Announcing,
    /// It never serves again.
    Refused,
}

/// The first set's decisions about the incarnations of one set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Grant {
    pub granted: Incarnation,
    /// The highest incarnation that was granted or refused.
    pub decided: Incarnation,
}

/// By the numbers of the sets. A set without an entry has the default.
pub(crate) type Grants = BTreeMap<u16, Grant>;

/// The entry of a set.
pub(crate) fn grant_of(grants: &Grants, set: u16) -> Grant {
    grants.get(&set).copied().unwrap_or_default()
}

/// Orders the maps of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct MapVersion {
    /// The incarnation of the first set that has made the map.
    pub first: Incarnation,
    pub epoch: u64,
}

impl MapVersion {
    pub(crate) fn of(grants: &Grants, epoch: u64) -> MapVersion {
        MapVersion { first: grant_of(grants, FIRST).granted, epoch }
    }
}

/// The part of the state that a set keeps in its log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Authority {
    pub own: Incarnation,
    pub stage: Stage,
    /// The highest incarnation of the first set that this set has stored. It takes no map from a lower one.
    pub obeys: Incarnation,
    /// As of this set's map.
    pub grants: Grants,
}

/// All that the rules know of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub authority: Authority,
    /// The highest incarnation of its set that was announced to this node.
    pub heard: Incarnation,
    /// The number of its set, if that is in a cluster.
    pub set: Option<u16>,
    /// The epoch of its map.
    pub epoch: u64,
}

impl State {
    pub(crate) fn is_replaced(&self) -> bool {
        self.heard > self.authority.own
    }

    pub(crate) fn may_serve(&self) -> bool {
        self.authority.stage == Stage::Serving && !self.is_replaced()
    }

    /// Whether the cluster has yet to accept or refuse this node's incarnation.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.authority.stage, Stage::Asking | Stage::Announcing)
    }

    /// Whether other nodes may hear of this node's incarnation, which stops the older ones.
    pub(crate) fn may_announce(&self) -> bool {
        matches!(self.authority.stage, Stage::Serving | Stage::Announcing)
    }

    /// The highest incarnation of `set` that this node knows of, whether it has served or not.
    pub(crate) fn highest_of(&self, set: Option<u16>) -> Incarnation {
        let Authority { own, obeys, grants, .. } = &self.authority;
        let known = [
            set.map(|set| grant_of(grants, set).decided),
            (set == Some(FIRST)).then_some(*obeys),
            (set == self.set).then_some(self.heard.max(*own)),
        ];
        known.into_iter().flatten().max().unwrap_or_default()
    }

    pub(crate) fn version(&self) -> MapVersion {
        MapVersion::of(&self.authority.grants, self.epoch)
    }
}

/// Whether the nodes that a map lists for a set are still there. The worst case is the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Presence {
    Silent,
    /// One is starting, or was heard a moment ago.
    Unsure,
    Answers,
}

/// The node that has stored a new incarnation of the first set on behalf of another set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Witness {
    pub incarnation: Incarnation,
    pub stage: Stage,
    /// Whether the nodes that the map lists for the witness's set still answer. The rules use this only if the witness waits for a grant.
    pub listed: Presence,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Event<'a> {
    /// An operator's command has created this incarnation from the node's directory.
    Force(Incarnation),
    /// A node announces an incarnation of this set.
    Hear(Incarnation),
    /// A map arrives. `granted`: the incarnation that it has for this set, or `None` if it lacks the set.
    Map { version: MapVersion, granted: Option<Incarnation> },
    /// On the first set: another set reports.
    Report { set: u16, from: Incarnation, obeys: Incarnation, version: MapVersion },
    /// On the first set: a new incarnation asks for its grant.
    Request { set: u16, from: Incarnation, listed: Presence },
    /// The first set has refused the incarnation `of`, and has decided all up to `decided`.
    Refusal { of: Incarnation, decided: Incarnation },
    /// On a new first set: the other sets have looked for the old one.
    Checked(Presence),
    /// A new first set announces itself to this set.
    Announce(Incarnation),
    /// On a new first set: `grants` are those of the newest map, and `sets` all other sets in it that were not given up.
    Collected { grants: &'a Grants, sets: &'a [(u16, Option<Witness>)] },
}

/// The caller's next step. The caller stores the changed state first, in one commit with the effect on the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The event takes effect. A map is adopted, and a set whose grant has changed loses its moves.
    Accept,
    /// The event is outdated. The first set answers with its map.
    Ignore,
    /// Nothing is decided, and the event is repeated.
    Wait,
    /// The incarnation in question is refused for good.
    Refuse,
    /// This node was replaced, and stops writing.
    Stop,
    /// The first set has lost decisions, and needs the map of the sender.
    Behind,
}

/// Applies an event to the state of a node.
pub(crate) fn decide(state: &mut State, event: Event<'_>) -> Decision {
    let (known, may_serve) = (state.version(), state.may_serve());
    let State { authority: Authority { own, stage, obeys, grants }, heard, set: own_set, .. } = state;
    match event {
        Event::Force(new) if new <= *own => Decision::Ignore,
        Event::Force(new) => {
            (*own, *stage) = (new, if own_set.is_some() { Stage::Asking } else { Stage::Serving });
            Decision::Accept
        }

        Event::Hear(other) | Event::Map { granted: Some(other), .. } if other > *own => {
            *heard = other.max(*heard);
            Decision::Stop
        }
        Event::Hear(_) => Decision::Ignore,

        Event::Map { version, .. } if version.first < *obeys => Decision::Wait,
        Event::Map { version, .. } if version <= known => Decision::Ignore,
        Event::Map { version, granted } => match (*stage, granted.is_some_and(|granted| granted < *own)) {
            (Stage::Serving, true) | (Stage::Refused, _) => {
                *stage = Stage::Refused;
                Decision::Refuse
            }
            (_, true) => Decision::Wait,
            (_, false) => {
                (*stage, *obeys) = (Stage::Serving, version.first);
                Decision::Accept
            }
        },

        Event::Report { .. } | Event::Request { .. } if !may_serve => Decision::Wait,
        Event::Report { obeys, .. } if obeys > *own => Decision::Wait,
        Event::Report { version, .. } if version > known => Decision::Behind,
        Event::Report { set, from, .. } if from == grant_of(grants, set).granted => Decision::Accept,
        Event::Report { .. } => Decision::Ignore,
        Event::Request { set, from, listed } => grant(grants, set, from, listed),

        Event::Refusal { of, decided } => match *own_set {
            Some(set) if of == *own && *stage == Stage::Asking => {
                (*stage, grants.entry(set).or_default().decided) = (Stage::Refused, decided);
                Decision::Refuse
            }
            _ => Decision::Ignore,
        },

        Event::Checked(_) if *stage != Stage::Asking => Decision::Ignore,
        Event::Checked(Presence::Unsure) => Decision::Wait,
        Event::Checked(Presence::Answers) => {
            *stage = Stage::Refused;
            Decision::Refuse
        }
        Event::Checked(Presence::Silent) => {
            *stage = Stage::Announcing;
            Decision::Accept
        }

        Event::Announce(first) if first < *obeys => Decision::Ignore,
        Event::Announce(first) => {
            *obeys = first;
            Decision::Accept
        }

        Event::Collected { .. } if *stage != Stage::Announcing || *heard > *own => Decision::Ignore,
        Event::Collected { grants: newest, sets } => {
            let mut next = newest.clone();
            // A witness that waits for its grant gets it now. Otherwise the old nodes could return with a map that it has not shown.
            let speaks_for = |(set, witness): &(u16, Option<Witness>)| match *witness {
                Some(Witness { stage: Stage::Refused, .. }) | None => false,
                Some(Witness { incarnation, .. }) if incarnation == grant_of(&next, *set).granted => true,
                Some(Witness { incarnation, stage, listed }) => {
                    stage == Stage::Asking && grant(&mut next, *set, incarnation, listed) == Decision::Accept
                }
            };
            if !sets.iter().all(speaks_for) {
                return Decision::Wait;
            }
            next.insert(FIRST, Grant { granted: *own, decided: *own });
            (*grants, *stage, *obeys) = (next, Stage::Serving, *own);
            Decision::Accept
        }
    }
}

/// Decides an incarnation once, and only if it is above all earlier decisions.
fn grant(grants: &mut Grants, set: u16, new: Incarnation, listed: Presence) -> Decision {
    let Grant { granted, decided } = grant_of(grants, set);
    let (granted, decision) = match listed {
        _ if new <= granted => return Decision::Ignore,
        _ if new <= decided => return Decision::Refuse,
        Presence::Unsure => return Decision::Wait,
        Presence::Answers => (granted, Decision::Refuse),
        Presence::Silent => (new, Decision::Accept),
    };
    grants.insert(set, Grant { granted, decided: new });
    decision
}
