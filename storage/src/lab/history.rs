//! The history of a run: every frame that was ever written, and the state after each.
//!
//! Read from all segments that ever existed, with the codec but without the engine: a map, and the
//! meaning of seven kinds of frames. Collections are those of `plain`. A recovery must yield one of these states.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use crate::{
    clock::UnixMillis,
    compress,
    engine::{Cursor, Engine},
    error::Result,
    format::{
        collection::{DataType, Edit, Items, Packed, Step, Tag},
        frame,
        op::{Key, Op},
        payload::{self, Payload},
        segment::{SEGMENT_HEADER_LEN, SegmentHeader},
    },
    lsn::Lsn,
    sim::disk::SimDisk,
};

use super::plain::{Plain, patch};

/// What is known about a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Known {
    /// The value; of a collection its items, in an order that depends on nothing else.
    pub value: Vec<u8>,
    /// Its version.
    pub version: u64,
    /// When it expires.
    pub deadline: Option<UnixMillis>,
    /// Its media type.
    pub content_type: Vec<u8>,
}

impl Known {
    /// The type of its collection.
    pub(super) fn data_type(&self) -> Option<DataType> {
        DataType::ALL.into_iter().find(|data_type| self.content_type == data_type.media_type().as_bytes())
    }

    /// The value after the steps of an edit, if they fit and leave an element.
    fn edited(&self, steps: &[u8]) -> Option<Vec<u8>> {
        let Some(data_type) = self.data_type() else {
            let mut string = self.value.clone();
            for step in Step::all(steps) {
                let Step::Patch { offset, bytes } = step else { return None };
                patch(&mut string, offset, bytes);
            }
            return Some(string);
        };
        let mut plain = Plain::decode(data_type, Items(&self.value));
        (Step::all(steps).all(|step| plain.apply(step)) && !plain.elements.is_empty()).then(|| plain.encode())
    }

    /// What a reader sees of it at `now`.
    fn alive(&self, now: UnixMillis) -> Option<Known> {
        let mut known = self.deadline.is_none_or(|at| at > now).then(|| self.clone())?;
        if self.data_type() == Some(DataType::Hash) {
            let fields = Plain::decode(DataType::Hash, Items(&self.value)).alive(now).encode();
            known.value = Some(fields).filter(|fields| !fields.is_empty())?;
        }
        Some(known)
    }
}

/// Namespace and key.
pub(crate) type Name = (u16, Vec<u8>);

/// Key to entry.
pub type State = BTreeMap<Name, Known>;

/// The state after every frame.
#[derive(Debug)]
pub struct History {
    states: BTreeMap<u64, Rc<State>>,
    /// Which frames made which key absent.
    removals: BTreeMap<Name, Vec<u64>>,
    /// How many ops each frame holds.
    ops: BTreeMap<u64, usize>,
}

/// The configuration of the data set is stored among the entries of a [`State`], under a name that no key has.
fn config_name() -> Name {
    (u16::MAX, Vec::new())
}

fn known_config(lsn: u64, bytes: &[u8]) -> Known {
    Known { value: bytes.to_vec(), version: lsn, deadline: None, content_type: Vec::new() }
}

fn name_of(key: Key<'_>) -> Name {
    (key.namespace, key.bytes.to_vec())
}

impl History {
    /// Reads all segments that the disk ever had.
    ///
    /// # Errors
    /// In words: frames that contradict each other.
    pub fn of(disk: &SimDisk) -> Result<History, String> {
        let mut history = History {
            states: BTreeMap::from([(0, Rc::default())]),
            removals: BTreeMap::new(),
            ops: BTreeMap::new(),
        };
        let mut state = State::new();
        // A segment that was rewritten after a kill exists twice: the later one counts.
        let segments: BTreeMap<_, _> = disk.all_contents_ever(".wal").into_iter().collect();
        for bytes in segments.values() {
            let Ok(header) = SegmentHeader::decode(bytes) else { continue };
            let mut at = SEGMENT_HEADER_LEN;
            while let Ok(frame) = frame::decode(&bytes[at..], header.salt) {
                at += frame.disk_len();
                if !frame.header.kind.is_replicated() {
                    continue;
                }
                let lsn = frame.header.lsn;
                let payload =
                    payload::decode(&frame).map_err(|e| format!("lsn={lsn} cannot be decoded: {e}"))?;
                history.apply(&mut state, lsn, &payload)?;
                if history.states.insert(lsn, Rc::new(state.clone())).is_some() {
                    return Err(format!("lsn={lsn} was used twice (I7)"));
                }
            }
        }
        Ok(history)
    }

    fn apply(&mut self, state: &mut State, lsn: u64, payload: &Payload<'_>) -> Result<(), String> {
        for namespace in payload.flushes() {
            let hit = |name: &Name| *name != config_name() && namespace.is_none_or(|n| n == name.0);
            let gone: Vec<Name> = state.keys().filter(|name| hit(name)).cloned().collect();
            for name in gone {
                state.remove(&name);
                self.removed(name, lsn);
            }
        }
        match payload {
            Payload::Op(op) => self.apply_op(state, lsn, op)?,
            Payload::Txn(ops) | Payload::Move(ops) => {
                let (mut keys, before) = (BTreeSet::new(), state.clone());
                for op in ops.iter() {
                    if let Op::Put(put) = op
                        && op.is_rename()
                    {
                        let (namespace, key, _) =
                            Edit::of(Tag::of_put(&put).data_type(), put.value).renames().expect("it is one");
                        let old = before
                            .get(&(namespace, key.to_vec()))
                            .ok_or_else(|| format!("lsn={lsn} renames a key that is not there"))?;
                        state.insert(name_of(put.key), old.clone());
                    }
                    if !keys.insert(name_of(op.key())) {
                        return Err(format!(
                            "lsn={lsn} changes {:?} twice, and replay skips the second change",
                            op.key()
                        ));
                    }
                    self.apply_op(state, lsn, &op)?;
                }
            }
            Payload::Remove(_, entries) => {
                for (key, version) in entries.iter() {
                    let removed = state.remove(&name_of(key));
                    if removed.is_none_or(|removed| removed.version != version) {
                        return Err(format!(
                            "lsn={lsn} removes {key:?} version={version}, which is not there"
                        ));
                    }
                    self.removed(name_of(key), lsn);
                }
            }
            Payload::EvictBefore(before) => {
                let old = |known: &Known| known.version < before.0 && known.data_type().is_none();
                let is_entry = |name: &Name| *name != config_name();
                let gone: Vec<Name> = state
                    .iter()
                    .filter(|(name, known)| is_entry(name) && old(known))
                    .map(|(name, _)| name.clone())
                    .collect();
                for name in gone {
                    state.remove(&name);
                    self.removed(name, lsn);
                }
            }
            Payload::Config(bytes) => {
                state.insert(config_name(), known_config(lsn, bytes));
            }
            Payload::Flush(_) | Payload::RunStart(_) | Payload::Mark(_) => {}
        }
        Ok(())
    }

    fn apply_op(&mut self, state: &mut State, lsn: u64, op: &Op<'_>) -> Result<(), String> {
        *self.ops.entry(lsn).or_default() += 1;
        match op {
            Op::Put(put) if let Tag::Edit(data_type) = Tag::of_put(put) => {
                let (key, edit) = (put.key, Edit::of(data_type, put.value));
                let (base, steps) = (edit.base, edit.renames().map_or(edit.steps, |(_, _, rest)| rest));
                let known = state
                    .get_mut(&name_of(key))
                    .filter(|known| (known.version, known.data_type()) == (base, data_type));
                let known = known
                    .ok_or_else(|| format!("lsn={lsn} edits {key:?} version={base}, which is not there"))?;
                known.value = known.edited(steps).ok_or_else(|| format!("lsn={lsn} does not fit {key:?}"))?;
                (known.version, known.deadline) = (lsn, put.deadline);
            }
            Op::Put(put) if let Tag::Whole(data_type) = Tag::of_put(put) => {
                let value = Plain::decode(data_type, Packed::of(put.value).items).encode();
                let content_type = data_type.media_type().into();
                state.insert(
                    name_of(put.key),
                    Known { value, version: lsn, deadline: put.deadline, content_type },
                );
            }
            Op::Put(put) => {
                let value = match put.encoding {
                    None => put.value.to_vec(),
                    Some(encoding) => compress::inflate(put.value, encoding)
                        .map_err(|e| format!("lsn={lsn} holds a value that cannot be inflated: {e}"))?,
                };
                let known = Known {
                    value,
                    version: lsn,
                    deadline: put.deadline,
                    content_type: put.content_type.to_vec(),
                };
                state.insert(name_of(put.key), known);
            }
            Op::Touch { key, deadline } => {
                let Some(known) = state.get_mut(&name_of(*key)) else {
                    return Err(format!("lsn={lsn} touches {key:?}, which is not there"));
                };
                known.deadline = *deadline;
                known.version = lsn;
            }
            Op::Delete(key) => {
                if state.remove(&name_of(*key)).is_none() {
                    return Err(format!("lsn={lsn} deletes {key:?}, which is not there"));
                }
                self.removed(name_of(*key), lsn);
            }
        }
        Ok(())
    }

    fn removed(&mut self, name: Name, lsn: u64) {
        self.removals.entry(name).or_default().push(lsn);
    }

    /// The state after the frame `last`, if there was such a frame.
    pub fn state_at(&self, last: Lsn) -> Option<&State> {
        self.states.get(&last.0).map(|state| &**state)
    }

    /// The part of that state that a reader can see at `now`.
    pub fn alive_at(&self, last: Lsn, now: UnixMillis) -> Option<State> {
        self.state_at(last).map(|state| alive(state, now))
    }

    /// The frame that made the key absent for a reader at the time when `appended` was the last frame.
    pub fn removal_before(&self, name: &Name, appended: Lsn) -> Lsn {
        let removals = self.removals.get(name).map(Vec::as_slice).unwrap_or_default();
        Lsn(removals.iter().copied().rfind(|lsn| *lsn <= appended.0).unwrap_or_default())
    }

    /// How many ops the frame holds.
    pub fn ops_in(&self, lsn: Lsn) -> usize {
        self.ops.get(&lsn.0).copied().unwrap_or_default()
    }

    /// The last state.
    pub fn end(&self) -> (Lsn, &State) {
        let (last, state) = self.states.last_key_value().expect("the empty state is always there");
        (Lsn(*last), state)
    }
}

/// The state without expired entries and fields.
pub(crate) fn alive(state: &State, now: UnixMillis) -> State {
    state.iter().filter_map(|(name, known)| Some((name.clone(), known.alive(now)?))).collect()
}

/// The state that an engine serves, read by a scan.
///
/// # Errors
/// As [`Engine::scan`].
///
/// # Panics
/// If a key is there twice.
pub fn state_of(engine: &Engine) -> Result<State> {
    let mut state = State::new();
    for namespace in [0, 1] {
        let mut cursor = Some(Cursor::START);
        while let Some(at) = cursor {
            let page = engine.scan(at, Key { namespace, bytes: b"" }, 1000).wait()?;
            for entry in engine.load_each(page.entries) {
                let entry = entry?;
                let value = match entry.collection(engine.now()) {
                    Some(collection) => Plain::new(collection.data_type(), collection.iter()).encode(),
                    None => entry.value()?.to_vec(),
                };
                let known = Known {
                    value,
                    version: entry.version(),
                    deadline: entry.deadline(),
                    content_type: entry.content_type().unwrap_or_default().as_bytes().to_vec(),
                };
                assert!(state.insert(name_of(entry.key()), known).is_none(), "a key is there twice");
            }
            cursor = page.next;
        }
    }
    let config = engine.config();
    if config.lsn > Lsn::ZERO {
        state.insert(config_name(), known_config(config.lsn.0, &config.bytes));
    }
    Ok(state)
}

/// How two states differ: key, then (version, deadline, length) in each. Empty if they do not.
pub fn difference(found: &State, wanted: &State) -> String {
    let keys: BTreeSet<&Name> = found.keys().chain(wanted.keys()).collect();
    let differ = keys.into_iter().filter(|key| found.get(*key) != wanted.get(*key));
    let short = |state: &State, key: &Name| state.get(key).map(|e| (e.version, e.deadline, e.value.len()));
    let lines = differ.map(|key| {
        let name = String::from_utf8_lossy(&key.1);
        format!("{}/{name}: found {:?}, wanted {:?}", key.0, short(found, key), short(wanted, key))
    });
    lines.collect::<Vec<_>>().join("; ")
}
