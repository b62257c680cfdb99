//! Searches all interleavings of the rules, for three sets, two forced commands, and one slot that moves between two of the sets.
//!
//! A message that was sent can arrive at any later time, any number of times or never, and at any node of its set, because addresses
//! are reused. Nodes store before they send, so a crash is a pause. A forced command begins with any earlier state of a node, as a
//! replica or a backup has it, and the listed nodes may always seem silent. A node that serves the slot writes all the time.
//!
//! 1. Without a forced command, the one node that serves the slot has every write.
//! 2. No node serves after it has stored a higher incarnation, or before its grant.
//! 3. Every write that the remaining writer lacks was given up by a forced command.
//! 4. When nothing more can happen, each set has at most one writer. It has none only after a forced command has taken effect, and
//!    one more command for that set restores it.

use std::{
    collections::{BTreeSet, HashSet},
    hash::{BuildHasher, RandomState},
    rc::Rc,
};

use super::{
    Decision, Event, Grants, Incarnation, MapVersion, Presence, Stage, State, Witness, decide, grant_of,
};
use crate::placement::FIRST;

const SETS: [u16; 3] = [1, 2, 3];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    ForgottenRefusal,
    EarlyAnnouncement,
    KeptMove,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    ServesWithoutAuthority,
    LostWrite,
    TwoWriters,
    NoWriter,
    NotRestored,
}

/// The choices that stay fixed during one search.
#[derive(Clone, Copy, Debug)]
struct Case {
    from: u16,
    to: u16,
    /// The set of each command, and the time on its clock.
    commands: [Option<(u16, u64)>; 2],
    /// The operator may give this set up while a new first set waits for it.
    lost: Option<u16>,
    bug: Option<Bug>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Map {
    grants: Grants,
    epoch: u64,
    owner: u16,
    /// The move is under way.
    moves: bool,
    lacks: Option<u16>,
}

impl Map {
    fn version(&self) -> MapVersion {
        MapVersion::of(&self.grants, self.epoch)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    state: State,
    /// An index into [`World::maps`].
    map: usize,
    is_frozen: bool,
    /// A bit for each node whose writes are missing here.
    missing: u8,
    /// The node that it has copied the slot from, after which it has asked to complete the move.
    source: Option<usize>,
    /// The node that has received its writes in a move.
    heir: Option<usize>,
    was_announced: bool,
    was_granted: bool,
    /// The first set that has refused it.
    refused_by: Option<usize>,
}

impl Node {
    fn set(&self) -> u16 {
        self.state.set.unwrap()
    }

    fn own(&self) -> Incarnation {
        self.state.authority.own
    }
}

/// The reply of a node to the announcement of a first set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Reply {
    to: usize,
    by: usize,
    stage: Stage,
    map: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    nodes: Vec<Node>,
    /// All maps that were ever committed.
    maps: Vec<Rc<Map>>,
    replies: BTreeSet<Reply>,
    /// The nodes that have frozen the slot, and the writes that they lacked then.
    freezes: BTreeSet<(usize, u8)>,
}

impl World {
    /// All sets know the first map, and only the first set knows that of the move.
    fn new(case: Case) -> World {
        let map = Map { grants: Grants::new(), epoch: 1, owner: case.from, moves: false, lacks: None };
        let node = |set| Node {
            state: State { set: Some(set), epoch: 1, ..State::default() },
            map: 0,
            is_frozen: false,
            missing: 0,
            source: None,
            heir: None,
            was_announced: false,
            was_granted: true,
            refused_by: None,
        };
        let (replies, freezes) = Default::default();
        let mut world =
            World { nodes: SETS.map(node).into(), maps: vec![Rc::new(map.clone())], replies, freezes };
        world.commit(0, Map { moves: true, ..map });
        world.write(case);
        world
    }

    fn map(&self, at: usize) -> &Map {
        &self.maps[self.nodes[at].map]
    }

    fn all(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    fn of_set(&self, set: u16) -> impl Iterator<Item = usize> {
        self.all().filter(move |at| self.nodes[*at].set() == set)
    }

    fn is_writer(&self, at: usize) -> bool {
        self.nodes[at].state.may_serve() && self.map(at).lacks != Some(self.nodes[at].set())
    }

    fn serves_slot(&self, at: usize) -> bool {
        self.is_writer(at) && self.map(at).owner == self.nodes[at].set() && !self.nodes[at].is_frozen
    }

    fn adopt(&mut self, at: usize, map: usize) {
        let (node, new) = (&mut self.nodes[at], &self.maps[map]);
        (node.map, node.state.epoch) = (map, new.epoch);
        node.state.authority.grants.clone_from(&new.grants);
        node.is_frozen &= new.moves;
    }

    fn commit(&mut self, first: usize, map: Map) {
        let grants = self.nodes[first].state.authority.grants.clone();
        self.maps.push(Rc::new(Map { grants, epoch: map.epoch + 1, ..map }));
        self.adopt(first, self.maps.len() - 1);
    }

    /// The map after a grant for the node `at`.
    fn after_grant(&mut self, case: Case, mut map: Map, at: usize) -> Map {
        map.moves &= case.bug == Some(Bug::KeptMove) || ![case.from, case.to].contains(&self.nodes[at].set());
        self.nodes[at].was_granted = true;
        map
    }

    /// Lets every node that serves the slot write, and every node announce itself that may.
    fn write(&mut self, case: Case) {
        for at in self.all() {
            if self.serves_slot(at) {
                self.all()
                    .filter(|other| *other != at)
                    .for_each(|other| self.nodes[other].missing |= 1 << at);
            }
            let node = &mut self.nodes[at];
            node.was_announced |= node.state.may_announce() || case.bug == Some(Bug::EarlyAnnouncement);
        }
    }

    fn force(&mut self, source: usize, now: u64, above: Incarnation) {
        let mut node = self.nodes[source].clone();
        let new = node.state.highest_of(node.state.set).max(above).next(now, self.nodes.len() as u32);
        assert_eq!(decide(&mut node.state, Event::Force(new)), Decision::Accept);
        let (was_announced, was_granted, refused_by, heir, source) = Default::default();
        self.nodes.push(Node { was_announced, was_granted, refused_by, heir, source, ..node });
    }

    /// The worlds after each event that changes something. `presences`: what a look for the listed nodes may find.
    fn steps(&self, case: Case, presences: &[Presence]) -> Vec<World> {
        let mut steps = Vec::new();
        let mut on = |at: usize, event: Event<'_>, effect: &dyn Fn(&mut World, Decision)| {
            let mut state = self.nodes[at].state.clone();
            let decision = decide(&mut state, event);
            if state != self.nodes[at].state || decision == Decision::Accept {
                let mut next = self.clone();
                next.nodes[at].state = state;
                effect(&mut next, decision);
                steps.push(next);
            }
        };
        for (at, node) in self.nodes.iter().enumerate().filter(|(_, node)| !node.state.is_replaced()) {
            for other in self.of_set(node.set()).filter(|other| self.nodes[*other].was_announced) {
                on(at, Event::Hear(self.nodes[other].own()), &|_, _| ());
            }
            for (index, map) in self.maps.iter().enumerate() {
                let granted =
                    (map.lacks != node.state.set).then(|| grant_of(&map.grants, node.set()).granted);
                on(at, Event::Map { version: map.version(), granted }, &|next, decision| {
                    if decision == Decision::Accept {
                        next.adopt(at, index);
                    }
                });
            }
            let successors = (SETS.len()..self.nodes.len()).map(|at| (at, &self.nodes[at]));
            if node.set() != FIRST {
                if let Some(first) = node.refused_by {
                    let decided = self.nodes[first].state.highest_of(node.state.set).max(node.own());
                    on(at, Event::Refusal { of: node.own(), decided }, &|_, _| ());
                }
                for (to, first) in successors.filter(|(_, other)| other.set() == FIRST && other.was_granted) {
                    let reply = Reply { to, by: at, stage: node.state.authority.stage, map: node.map };
                    on(at, Event::Announce(first.own()), &|next, _| {
                        // Any other reply is read by none.
                        if first.state.authority.stage == Stage::Announcing && reply.stage != Stage::Refused {
                            next.replies.insert(reply);
                        }
                    });
                }
                continue;
            }
            for listed in presences.iter().copied() {
                on(at, Event::Checked(listed), &|next, decision| {
                    next.nodes[at].was_granted = decision == Decision::Accept;
                });
                for (asker, other) in successors.clone().filter(|(_, other)| other.set() != FIRST) {
                    let (set, from) = (other.set(), other.own());
                    if self.map(at).lacks != Some(set) {
                        on(at, Event::Request { set, from, listed }, &|next, decision| {
                            next.after_request(case, (at, asker), decision);
                        });
                    }
                }
            }
        }
        steps.extend(self.collections(case));
        steps.extend(self.move_steps(case));
        steps.iter_mut().for_each(|next| next.write(case));
        steps.retain(|next| next != self);
        steps
    }

    fn after_request(&mut self, case: Case, (first, asker): (usize, usize), decision: Decision) {
        if decision == Decision::Accept {
            let map = self.after_grant(case, self.map(first).clone(), asker);
            // A command that this first set has refused gives nothing up.
            self.nodes[asker].was_granted = self.nodes[asker].refused_by != Some(first);
            return self.commit(first, map);
        }
        self.nodes[asker].refused_by = Some(first);
        if case.bug == Some(Bug::ForgottenRefusal) {
            self.nodes[first].state.authority.grants = self.map(first).grants.clone();
        }
    }

    /// A new first set acts on any choice of one reply from each set.
    fn collections(&self, case: Case) -> Vec<World> {
        let mut steps = Vec::new();
        for first in self.all().filter(|at| self.nodes[*at].state.authority.stage == Stage::Announcing) {
            let choices = |set| {
                let is_of = move |reply: &&Reply| reply.to == first && self.nodes[reply.by].set() == set;
                self.replies.iter().filter(is_of).map(move |reply| (set, Some(reply))).chain([(set, None)])
            };
            for chosen in choices(2).flat_map(|second| choices(3).map(move |third| [second, third])) {
                let maps = chosen.iter().filter_map(|(_, reply)| Some(&*self.maps[(*reply)?.map]));
                let mut map = maps.chain([self.map(first)]).max_by_key(|map| map.version()).unwrap().clone();
                if let Some(lost) = case.lost.filter(|lost| chosen.contains(&(*lost, None))) {
                    map.moves &= ![case.from, case.to].contains(&lost);
                    (map.lacks, map.owner) = (Some(lost), if map.owner == lost { FIRST } else { map.owner });
                }
                let witness = |reply: &Reply| Witness {
                    incarnation: self.nodes[reply.by].own(),
                    stage: reply.stage,
                    listed: Presence::Silent,
                };
                let listed = chosen.iter().filter(|(set, _)| map.lacks != Some(*set));
                let sets = Vec::from_iter(listed.map(|(set, reply)| (*set, reply.map(witness))));
                let (mut state, grants) = (self.nodes[first].state.clone(), map.grants.clone());
                if decide(&mut state, Event::Collected { grants: &grants, sets: &sets }) != Decision::Accept {
                    continue;
                }
                let mut next = self.clone();
                for by in chosen.iter().filter_map(|(_, reply)| Some((*reply)?.by)).chain([first]) {
                    let set = self.nodes[by].set();
                    if grant_of(&state.authority.grants, set).granted != grant_of(&grants, set).granted {
                        map = next.after_grant(case, map, by);
                    }
                }
                next.nodes[first].state = state;
                next.commit(first, map);
                next.replies.retain(|reply| reply.to != first);
                steps.push(next);
            }
        }
        steps
    }

    fn move_steps(&self, case: Case) -> Vec<World> {
        let mut steps = Vec::new();
        let mut step = |change: &dyn Fn(&mut World)| {
            steps.push(self.clone());
            change(steps.last_mut().unwrap());
        };
        for at in self.all().filter(|at| self.is_writer(*at) && self.map(*at).moves) {
            let (node, map) = (&self.nodes[at], self.map(at));
            if node.set() == case.from && !node.is_frozen {
                step(&|next| {
                    next.nodes[at].is_frozen = true;
                    next.freezes.insert((at, node.missing));
                });
            }
            for (source, missing) in
                self.freezes.iter().filter(|_| node.set() == case.to && node.source.is_none())
            {
                step(&|next| (next.nodes[at].source, next.nodes[at].missing) = (Some(*source), *missing));
            }
            if node.set() != FIRST {
                continue;
            }
            step(&|next| next.commit(at, Map { moves: false, ..map.clone() }));
            for (target, source) in self.all().filter_map(|at| Some((at, self.nodes[at].source?))) {
                if case.from != FIRST || node.is_frozen {
                    step(&|next| {
                        next.nodes[source].heir = Some(target);
                        next.commit(at, Map { moves: false, owner: case.to, ..map.clone() });
                    });
                }
            }
        }
        steps
    }

    /// Whether a forced command has given up the writes of this node: it has replaced or forgotten the node or its heir, or has
    /// begun a first set that lacks its grant.
    fn is_given_up(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        let has_grant = |map: &&Rc<Map>| grant_of(&map.grants, node.set()).granted >= node.own();
        let granter = self.maps.iter().filter(has_grant).map(|map| map.version().first).min();
        self.of_set(node.set())
            .any(|other| self.nodes[other].was_granted && self.nodes[other].own() > node.own())
            || self.maps.iter().any(|map| map.lacks == node.state.set)
            || self.maps.iter().any(|map| Some(map.version().first) > granter && !has_grant(&map))
            || node.heir.is_some_and(|heir| self.is_given_up(heir))
    }

    fn check(&self) -> Result<(), Violation> {
        for at in self.all().filter(|at| self.serves_slot(*at)) {
            let node = &self.nodes[at];
            if node.state.heard > node.own()
                || grant_of(&self.map(at).grants, node.set()).granted != node.own()
            {
                return Err(Violation::ServesWithoutAuthority);
            }
            let is_lost = |other: usize| node.missing & 1 << other != 0 && !self.is_given_up(other);
            if !self.is_given_up(at) && self.all().any(is_lost) {
                return Err(Violation::LostWrite);
            }
        }
        Ok(())
    }

    fn writers(&self, set: u16) -> usize {
        self.of_set(set).filter(|at| self.is_writer(*at)).count()
    }

    /// Checks a world in which nothing more happens without an operator.
    fn check_end(&self, case: Case) -> Result<(), Violation> {
        let serving = |world: &World| world.all().filter(|at| world.serves_slot(*at)).count();
        if serving(self) > 1 || SETS.iter().any(|set| self.writers(*set) > 1) {
            return Err(Violation::TwoWriters);
        }
        let is_listed =
            |set: &u16| self.maps.iter().max_by_key(|map| map.version()).unwrap().lacks != Some(*set);
        let (mut world, case) = (self.clone(), Case { lost: None, ..case });
        for set in SETS.into_iter().filter(is_listed).filter(|set| self.writers(*set) == 0) {
            if !self.nodes[SETS.len()..].iter().any(|node| node.was_granted) {
                return Err(Violation::NoWriter);
            }
            // The command first asks the other nodes for the highest incarnation.
            let highest = self.nodes.iter().map(|node| node.state.highest_of(Some(set))).max().unwrap();
            world.force(self.of_set(set).next().unwrap(), 0, highest);
        }
        while let Some(next) = world.steps(case, &[Presence::Silent]).into_iter().next() {
            world = next;
        }
        let is_whole = serving(&world) == 1
            && SETS.iter().filter(|set| is_listed(set)).all(|set| world.writers(*set) == 1);
        if is_whole { Ok(()) } else { Err(Violation::NotRestored) }
    }
}

/// Returns the number of states.
fn search(case: Case) -> Result<usize, (Violation, Box<World>)> {
    let (hasher, mut seen, mut open) = (RandomState::new(), HashSet::new(), vec![World::new(case)]);
    while let Some(world) = open.pop() {
        let mut steps = world.steps(case, &[Presence::Silent, Presence::Answers]);
        let checked =
            world.check().and_then(|()| if steps.is_empty() { world.check_end(case) } else { Ok(()) });
        checked.map_err(|violation| (violation, Box::new(world.clone())))?;
        if let Some(Some((set, now))) = case.commands.get(world.nodes.len() - SETS.len()) {
            steps.extend(world.of_set(*set).map(|source| {
                let mut next = world.clone();
                next.force(source, *now, Incarnation::default());
                next.write(case);
                next
            }));
        }
        open.extend(steps.into_iter().filter(|next| seen.insert(hasher.hash_one(next))));
    }
    Ok(seen.len())
}

/// Sets 2 and 3 are alike, so three moves stand for all six.
fn search_all(commands: impl IntoIterator<Item = [Option<(u16, u64)>; 2]>) {
    for commands in commands {
        let replaces_first = commands.iter().flatten().any(|(set, _)| *set == FIRST);
        for (from, to) in [(2, 3), (1, 2), (2, 1)] {
            for lost in [None, Some(2), Some(3)].into_iter().filter(|lost| replaces_first || lost.is_none()) {
                let case = Case { from, to, commands, lost, bug: None };
                let found = search(case)
                    .unwrap_or_else(|(violation, world)| panic!("{violation:?} {case:?} {world:?}"));
                println!("{case:?}: {found} states");
            }
        }
    }
}

#[test]
fn the_rules_hold_in_every_interleaving_of_one_forced_command() {
    search_all(SETS.map(|set| [Some((set, 10)), None]));
}

/// The search includes a second command for the same set whose node has a slower clock than the first.
#[test]
#[ignore = "takes minutes: .ci/deep authority"]
fn the_rules_hold_in_every_interleaving_of_two_forced_commands() {
    let pairs = SETS
        .into_iter()
        .flat_map(|one| SETS.map(|other| (one, other, 20)))
        .chain(SETS.map(|set| (set, set, 5)));
    search_all(pairs.map(|(one, other, now)| [Some((one, 10)), Some((other, now))]));
}

#[test]
fn the_search_finds_planted_bugs() {
    for (bug, expected) in [
        (Bug::ForgottenRefusal, Violation::NoWriter),
        (Bug::EarlyAnnouncement, Violation::NoWriter),
        (Bug::KeptMove, Violation::LostWrite),
    ] {
        let case = Case { from: 2, to: 3, commands: [Some((2, 10)), None], lost: None, bug: Some(bug) };
        assert_eq!(search(case).map_err(|(violation, _)| violation), Err(expected), "{bug:?}");
    }
}
