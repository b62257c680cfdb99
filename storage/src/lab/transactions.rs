//! Generated transactions on collections and on parts of strings. Each runs on the engine and on a plain model, and both must agree.

use crate::{
    clock::UnixMillis,
    engine::{Aborted, AckBarrier, Engine, Entry, PATCHED_LEN_MIN, Transaction},
    error::{Error, ErrorKind, Result},
    format::{
        collection::{DataType, Element},
        op::Key,
    },
    random::Random,
};

use super::plain::{Plain, patch, record};

/// The longest transaction uses fewer choices than this.
pub(crate) const CHOICES_LEN: usize = 64;
/// Different names of elements: more than a small collection holds, and few enough to repeat.
const NAMES: usize = 400;
/// How often a transaction is repeated after a sync.
const ATTEMPTS: usize = 4;

/// Runs the transaction that `choices` select on some of these keys, and waits for it.
///
/// # Errors
/// As [`Engine::put`].
///
/// # Panics
/// If the engine and the model differ, or there is no key. No other thread may write meanwhile.
pub fn run(engine: &Engine, keys: &[Key<'_>], choices: &[u8]) -> Result<()> {
    engine.wait_for(begin(engine, keys, choices)?).wait()
}

/// The choices of a random transaction.
pub fn choices(random: &mut Random) -> [u8; CHOICES_LEN] {
    let words: [_; CHOICES_LEN / 8] = std::array::from_fn(|_| random.next_u64().to_le_bytes());
    words.as_flattened().try_into().expect("it has this length")
}

/// As [`run`], without waiting. Returns what an answer waits for.
pub(super) fn begin(engine: &Engine, keys: &[Key<'_>], choices: &[u8]) -> Result<AckBarrier> {
    for _ in 0..ATTEMPTS {
        let mut barrier = AckBarrier::default();
        let done = engine.transact(&mut barrier, |tx| {
            let mut both = Both { tx, keys, model: vec![None; keys.len()], choices: choices.iter() };
            (0..=both.below(4)).try_for_each(|_| both.command()).map(|()| both.model)
        });
        match done {
            Ok(model) => {
                compare(engine, keys, model);
                return Ok(barrier);
            }
            Err(Aborted::NoRoom(_)) => engine.sync().wait()?,
            Err(Aborted::Refused(error) | Aborted::Work(error)) => return Err(error),
        }
    }
    Err(Error::new(ErrorKind::Overloaded, "a transaction has found no room"))
}

/// Reads in a transaction, because that does not wait for the disk.
fn compare(engine: &Engine, keys: &[Key<'_>], model: Vec<Option<Option<Held>>>) {
    for (key, wanted) in keys.iter().zip(model) {
        let Some(wanted) = wanted else { continue };
        let found = engine.transact(&mut AckBarrier::default(), |tx| Held::read(tx, *key));
        assert!(found.expect("it was just used") == wanted, "a commit has left another value in {key:?}");
    }
}

#[derive(Clone, PartialEq)]
enum Value {
    String(Vec<u8>),
    Collection(Plain),
}

/// The state of a key that exists.
#[derive(Clone, PartialEq)]
struct Held {
    value: Value,
    deadline: Option<UnixMillis>,
}

impl Held {
    fn read(tx: &mut Transaction<'_>, key: Key<'_>) -> Result<Option<Held>> {
        let now = tx.moment().engine_now();
        let of = |entry: Entry| {
            let value = match entry.collection(now) {
                Some(collection) => Value::Collection(Plain::new(collection.data_type(), collection.iter())),
                None => Value::String(entry.value()?.to_vec()),
            };
            Ok(Held { value, deadline: entry.deadline() })
        };
        tx.peek(key).map(of).transpose()
    }
}

/// A transaction and its model.
struct Both<'a, 'e> {
    tx: &'a mut Transaction<'e>,
    keys: &'a [Key<'a>],
    /// For each key that was used, what it must hold.
    model: Vec<Option<Option<Held>>>,
    choices: std::slice::Iter<'a, u8>,
}

impl Both<'_, '_> {
    /// A number below `end`; 0 when the choices are used up.
    fn below(&mut self, end: usize) -> usize {
        let bytes = self.choices.by_ref().take(if end > 256 { 2 } else { 1 });
        bytes.fold(0, |all, byte| all << 8 | usize::from(*byte)) % end
    }

    fn one_of<T: Copy, const N: usize>(&mut self, all: [T; N]) -> T {
        all[self.below(N)]
    }

    /// A time between now and a minute from now.
    fn soon(&mut self) -> UnixMillis {
        UnixMillis(self.tx.moment().engine_now().0 + self.one_of([0, 20, 900, 5000, 60_000, 60_000]))
    }

    /// Chooses a key, and takes its state out of the model.
    fn take(&mut self) -> Result<(usize, Option<Held>)> {
        let index = self.below(self.keys.len());
        Ok((index, self.model[index].take().map_or_else(|| Held::read(self.tx, self.keys[index]), Ok)?))
    }

    fn command(&mut self) -> Result<()> {
        let (index, held) = self.take()?;
        let key = self.keys[index];
        let held = match self.below(32) {
            0..13 => self.add(key, held)?,
            13..21 => self.remove(key, held)?,
            choice @ (21 | 22) => {
                assert_eq!(self.tx.delete(key), held.is_some());
                if choice == 21 { None } else { self.add(key, None)? }
            }
            23..26 => return self.rename(index, held),
            26 | 27 => self.touch(key, held),
            28 | 29 => self.patch(key, held)?,
            _ => {
                assert!(
                    Held::read(self.tx, key)? == held,
                    "a transaction does not see its writes to {key:?}"
                );
                held
            }
        };
        self.model[index] = Some(held);
        Ok(())
    }

    /// Renames or copies.
    fn rename(&mut self, from: usize, held: Option<Held>) -> Result<()> {
        self.model[from] = Some(held.clone());
        if held.is_none() {
            return Ok(());
        }
        let (is_copy, (to, _)) = (self.below(3) == 0, self.take()?);
        if is_copy {
            let entry = self.tx.peek(self.keys[from]).expect("the model has it");
            self.tx.copy(&entry, self.keys[to], entry.deadline().into());
        } else {
            assert!(self.tx.rename(self.keys[from], self.keys[to]));
            self.model[from] = Some(None);
        }
        self.model[to] = Some(held);
        Ok(())
    }

    fn touch(&mut self, key: Key<'_>, held: Option<Held>) -> Option<Held> {
        let (deadline, now) = ((self.below(3) > 0).then(|| self.soon()), self.tx.moment().engine_now());
        assert_eq!(self.tx.touch(key, deadline.into()), held.is_some());
        held.filter(|_| deadline != Some(now)).map(|held| Held { deadline, ..held })
    }

    fn patch(&mut self, key: Key<'_>, held: Option<Held>) -> Result<Option<Held>> {
        let offset = self.one_of([0, 0, PATCHED_LEN_MIN]) + self.below(100);
        let bytes = vec![self.below(256) as u8; 1 + self.below(20)];
        let done = self.tx.patch(key, &[(offset, &bytes)]);
        let mut held = held.unwrap_or(Held { value: Value::String(Vec::new()), deadline: None });
        match &mut held.value {
            Value::String(string) => {
                done?;
                patch(string, offset, &bytes);
                let seen = self.tx.string(key, false)?.unwrap_or_default();
                assert!(
                    self.tx.is_doomed() || *seen.slice(offset / 2..usize::MAX) == string[offset / 2..],
                    "a patch of {key:?} is not seen"
                );
            }
            Value::Collection(_) => assert_eq!(done.map_err(|error| error.kind()), Err(ErrorKind::WrongType)),
        }
        Ok(Some(held))
    }

    fn add(&mut self, key: Key<'_>, held: Option<Held>) -> Result<Option<Held>> {
        let (mut plain, deadline) = match held {
            Some(Held { value: Value::Collection(plain), deadline }) => (plain, deadline),
            Some(_) if self.below(2) == 0 => {
                assert_eq!(
                    self.tx.edit(key, DataType::Set).err().map(|error| error.kind()),
                    Some(ErrorKind::WrongType)
                );
                return Ok(held);
            }
            _ => {
                self.tx.delete(key);
                (Plain::new(self.one_of(DataType::ALL), []), None)
            }
        };
        let (count, width) =
            self.one_of([(1, 0), (1, 8), (1, 300), (2, 0), (3, 8), (5, 30), (40, 0), (140, 0)]);
        let (first, mark) = (self.below(NAMES), self.below(256));
        let names: Vec<String> =
            (first..first + count).map(|number| format!("{:width$}", number % NAMES)).collect();
        let names = names.iter().map(String::as_bytes);
        if plain.data_type == DataType::List {
            let (len, middle) = (plain.elements.len(), self.below(plain.elements.len() + 1));
            let at = self.one_of([0, len, middle]);
            let removed = self.one_of([0, 0, 0, 1, 9]).min(len - at);
            self.tx.edit(key, DataType::List)?.splice(at, removed, names.clone());
            plain.splice(at, removed, names);
            return Ok(held_if_any(plain, deadline));
        }
        let (at, now) = ((self.below(3) == 0).then(|| self.soon()), self.tx.moment().engine_now());
        let (value, mut editor) = ([mark as u8], self.tx.edit(key, plain.data_type)?);
        let mut deadline = deadline;
        for (number, name) in names.enumerate() {
            let record = record((first + number) % NAMES, name);
            let element = match plain.data_type {
                DataType::Stream => record.element(),
                DataType::Hash => Element { deadline: at, ..Element::field(name, &value) },
                DataType::SortedSet => Element::scored(name, ((mark + number) % 9) as f64 - 4.0),
                DataType::List | DataType::Set => Element::new(name),
            };
            editor.insert(element);
            match element.deadline == Some(now) {
                true => _ = plain.remove(name),
                false => plain.insert(element),
            }
            deadline = deadline.filter(|_| !plain.elements.is_empty());
        }
        Ok(held_if_any(plain, deadline))
    }

    fn remove(&mut self, key: Key<'_>, held: Option<Held>) -> Result<Option<Held>> {
        let Some(Held { value: Value::Collection(mut plain), deadline }) = held else { return Ok(held) };
        let len = plain.elements.len();
        let count = self.one_of([1, 1, 1, 2, 30, 120]).min(len);
        let middle = self.below(len - count + 1);
        let at = self.one_of([0, len - count, middle]);
        let by_rank = plain.data_type == DataType::List || plain.data_type.is_sorted() && self.below(2) == 0;
        let mut editor = self.tx.edit(key, plain.data_type)?;
        let gone: Vec<_> = plain.elements.drain(at..at + count).collect();
        if by_rank {
            editor.remove_range(at..at + count);
        } else {
            assert!(!editor.remove(b"absent") && gone.iter().all(|owned| editor.remove(&owned.name)));
        }
        Ok(held_if_any(plain, deadline))
    }
}

fn held_if_any(plain: Plain, deadline: Option<UnixMillis>) -> Option<Held> {
    (!plain.elements.is_empty()).then_some(Held { value: Value::Collection(plain), deadline })
}
