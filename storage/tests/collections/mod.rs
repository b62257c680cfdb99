//! Collections and transactions through every layer of the engine: the log, snapshots, repair, eviction, replicas and moves.

mod draining;
mod expiry;
mod flushes;
mod frozen;
mod gate;
mod golden;
mod memory;
mod moves;
mod never_evict;
mod renames;
mod snapshots;
mod tier;
mod transactions;
mod watching;

use std::time::Duration;

use emberkeep_storage::{
    Aborted, AckBarrier, DataType, Element, Engine, Error, ErrorKind, Expiry, Fsync, Key, Settings,
    Transaction, UnixMillis, Write,
    internal::{
        OpenOptions, Scope,
        lab::{
            history::{State, difference, state_of},
            transactions as generated,
        },
        random::Random,
    },
};

use crate::lab::{Lab, small};

const MINUTE: Duration = Duration::from_secs(60);

/// Settings with room for frames of large collections.
fn settings() -> Settings {
    Settings { segment_bytes: 1 << 20, staging_bytes: 1 << 20, ..small(Fsync::Always) }
}

/// Opens an engine whose disk records no crash points.
fn unrecorded(lab: &Lab) -> Engine {
    lab.disk.stop_recording();
    lab.open().unwrap()
}

/// Opens an engine that gives new data this format version.
fn open_at(lab: &Lab, version: u16) -> Engine {
    let (options, components) = (OpenOptions::default().new_format(version), lab.components(7));
    options
        .primary(lab.settings.clone(), Scope::Standard, components, &|_| {}, &|_, _, _| Duration::ZERO)
        .unwrap()
}

/// The disk after the process was killed.
fn killed(lab: &Lab) -> Lab {
    Lab { disk: lab.disk.after_kill(), clock: lab.clock.clone(), settings: lab.settings.clone() }
}

/// Runs a transaction, and waits for it.
fn try_run<T>(
    engine: &Engine,
    mut work: impl FnMut(&mut Transaction<'_>) -> Result<T, Error>,
) -> Result<T, ErrorKind> {
    for _ in 0..3 {
        let mut barrier = AckBarrier::default();
        match engine.transact(&mut barrier, &mut work) {
            Ok(value) => {
                return engine.wait_for(barrier).wait().map(|()| value).map_err(|error| error.kind());
            }
            Err(Aborted::NoRoom(_)) => engine.sync().wait().unwrap(),
            Err(Aborted::Work(error) | Aborted::Refused(error)) => return Err(error.kind()),
        }
    }
    Err(ErrorKind::Overloaded)
}

#[track_caller]
fn run<T>(engine: &Engine, work: impl FnMut(&mut Transaction<'_>) -> Result<T, Error>) -> T {
    try_run(engine, work).unwrap()
}

fn push_in(tx: &mut Transaction<'_>, key: &str, element: &[u8], count: usize) -> Result<(), Error> {
    let mut list = tx.edit(key.into(), DataType::List)?;
    let len = list.view().len();
    list.splice(len, 0, std::iter::repeat_n(element, count));
    Ok(())
}

fn pop_in(tx: &mut Transaction<'_>, key: &str) -> Result<Option<Vec<u8>>, Error> {
    let mut list = tx.edit(key.into(), DataType::List)?;
    let first = list.view().at(0).map(|element| element.name.to_vec());
    list.remove_range(0..first.iter().len());
    Ok(first)
}

/// Appends an element `count` times.
#[track_caller]
fn push(engine: &Engine, key: &str, element: &[u8], count: usize) {
    run(engine, |tx| push_in(tx, key, element, count));
}

#[track_caller]
fn pop(engine: &Engine, key: &str) -> Option<Vec<u8>> {
    run(engine, |tx| pop_in(tx, key))
}

/// Writes the fields with these numbers.
#[track_caller]
fn set_fields(
    engine: &Engine,
    key: &str,
    numbers: std::ops::Range<usize>,
    value: &[u8],
    deadline: Option<UnixMillis>,
) {
    run(engine, |tx| {
        let mut hash = tx.edit(key.into(), DataType::Hash)?;
        numbers.clone().for_each(|number| {
            hash.insert(Element { deadline, ..Element::field(number.to_string().as_bytes(), value) })
        });
        Ok(())
    });
}

#[track_caller]
fn put(engine: &Engine, key: &str, value: &[u8]) {
    engine.put(key, Write::new(value)).unwrap().wait().unwrap();
}

#[track_caller]
fn expire_in(engine: &Engine, key: &str, span: Duration) {
    assert!(run(engine, |tx| Ok(tx.touch(key.into(), Expiry::In(span)))), "{key} is gone");
}

#[track_caller]
fn delete(engine: &Engine, key: &str) {
    assert!(run(engine, |tx| Ok(tx.delete(key.into()))), "{key} is gone");
}

/// The number of elements; 0 if the key is absent.
fn len(engine: &Engine, key: &str) -> usize {
    engine.peek(key).wait().unwrap().map_or(0, |entry| entry.collection(engine.now()).unwrap().len())
}

fn after(engine: &Engine, span: Duration) -> Option<UnixMillis> {
    Some(UnixMillis(engine.now().0 + span.as_millis() as u64))
}

/// A generated transaction on some of these keys.
fn change(engine: &Engine, keys: &[impl AsRef<str>], random: &mut Random) {
    let keys: Vec<Key<'_>> = keys.iter().map(|key| key.as_ref().into()).collect();
    generated::run(engine, &keys, &generated::choices(random)).unwrap();
}

/// All keys, after a check of the index.
fn state(engine: &Engine) -> State {
    engine.check();
    state_of(engine).unwrap()
}

#[track_caller]
fn assert_holds(engine: &Engine, wanted: &State) {
    assert_eq!(difference(&state(engine), wanted), "");
}

/// Asserts that each key is as in `whole` or missing. Returns the names of those that are missing.
#[track_caller]
fn missing(engine: &Engine, whole: &State) -> Vec<String> {
    let (found, mut rest) = (state(engine), whole.clone());
    let gone = rest.extract_if(.., |name, _| !found.contains_key(name));
    let gone = gone.map(|((_, key), _)| String::from_utf8(key).unwrap()).collect();
    assert_eq!(difference(&found, &rest), "");
    gone
}
