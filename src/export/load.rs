//! Checks the items of a file, and stores them.

use emberkeep_storage::{
    Aborted, AckBarrier, Commit, Condition, DataType, Engine, ErrorKind, Expiry, Key, PutOutcome,
    Transaction, Write,
};

use super::{Item, Loaded, Part, Record};
use crate::{
    databases::DATABASES,
    error::{Code, Error, Result, VALUE_SETTING},
};

/// Checks that the engine would accept the item.
pub(super) fn verify(engine: &Engine, item: &Item<'_>) -> Result<(), String> {
    let (database, key, write) = match item {
        Item::String(record) => (record.database.into(), &*record.key, write_of(record)),
        Item::Part(part) => (part.database, &*part.key, Write::new(b"")),
    };
    if database >= DATABASES.into() {
        return Err(format!("a database must be from 0 to {}, got={database}", DATABASES - 1));
    }
    if let Item::Part(part) = item
        && let (len, max) = (part.elements.longest(), engine.max_value_bytes())
        && len > max
    {
        return Err(format!("an element is too large, len={len} max={max} {VALUE_SETTING}"));
    }
    engine.check_write(key, &write).map_err(|error| Error::from_engine(error).to_string())
}

fn write_of<'a>(record: &'a Record<'_>) -> Write<'a> {
    Write { content_type: record.content_type.as_deref(), ..Write::new(&record.value) }
}

type Shape = Option<(DataType, usize)>;

fn shape_of(tx: &mut Transaction<'_>, key: Key<'_>, data_type: DataType) -> Shape {
    tx.edit(key, data_type).ok().map(|mut editor| (data_type, editor.view().len()))
}

/// Stores items one after the other. Waits only for the last commits: the log is in order, so they cover all earlier ones.
pub(super) struct Storing<'e> {
    engine: &'e Engine,
    pub(super) loaded: Loaded,
    last: Option<Commit<PutOutcome>>,
    barrier: AckBarrier,
    /// The collection of which only some parts are stored.
    unfinished: Option<(u16, Vec<u8>)>,
    /// The type and length of that collection after the last part; `None` if a client has changed them.
    shape: Shape,
    /// The current collection had expired when it began.
    is_expired: bool,
    /// A stored element of the current collection does not expire, so the key must exist.
    is_lasting: bool,
}

impl<'e> Storing<'e> {
    pub(super) fn new(engine: &'e Engine) -> Storing<'e> {
        let (loaded, barrier) = Default::default();
        Storing {
            engine,
            loaded,
            last: None,
            barrier,
            unfinished: None,
            shape: None,
            is_expired: false,
            is_lasting: false,
        }
    }

    pub(super) fn store(&mut self, item: Item<'_>) -> Result<()> {
        match item {
            Item::String(record) => self.string(&record),
            Item::Part(part) => part.divided().iter().try_for_each(|part| self.part(part)),
        }
    }

    fn string(&mut self, record: &Record<'_>) -> Result<()> {
        let deadline = record.deadline.map(|instant| self.engine.moment().to_engine(instant));
        if deadline.is_some_and(|deadline| deadline <= self.engine.now()) {
            self.loaded.expired_skipped += 1;
            return Ok(());
        }
        let bytes = record.key.len() + record.value.len();
        let key = Key { namespace: record.database, bytes: &record.key };
        let prepared = self.engine.prepare(key, &write_of(record)).map_err(Error::from_engine)?;
        let expiry = deadline.into();
        loop {
            match self.engine.put_prepared(&prepared, expiry, Condition::Always, None) {
                Ok(commit) => {
                    self.last = Some(commit);
                    self.loaded.keys += 1;
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Overloaded => {
                    self.engine.ready(bytes).wait().map_err(Error::from_engine)?;
                }
                Err(error) => return Err(Error::from_engine(error)),
            }
        }
    }

    fn part(&mut self, part: &Part) -> Result<()> {
        let deadline = part.deadline.map(|instant| self.engine.moment().to_engine(instant));
        if part.offset == 0 {
            self.is_expired = deadline.is_some_and(|deadline| deadline <= self.engine.now());
            self.is_lasting = false;
        }
        if self.is_expired {
            self.loaded.expired_skipped += u64::from(!part.has_more);
            return Ok(());
        }
        let namespace = u16::try_from(part.database).expect("a file has 16 bits for it");
        let (key, elements) = (Key { namespace, bytes: &part.key }, &part.elements);
        // The deadline comes last, so that the key does not expire between two parts.
        let expiry = (!part.has_more).then(|| deadline.into());
        let (must_exist, shape) = (self.is_lasting, self.shape);
        let (exists, shape) = self.transact(|tx| {
            if part.offset == 0 {
                tx.delete(key);
            } else if must_exist && tx.deadline(key).is_none() {
                let key = String::from_utf8_lossy(key.bytes);
                let what = "a collection was evicted or deleted while it was loaded";
                return Err(Error::new(Code::CacheFull, format!("{what}, key={key:?}")));
            }
            let is_ours = part.offset == 0 || shape_of(tx, key, elements.data_type()) == shape;
            let moment = tx.moment();
            elements.add_to(&mut tx.edit(key, elements.data_type()).map_err(Error::from_engine)?, moment);
            let exists = match expiry {
                Some(expiry @ Expiry::At(_)) => tx.touch(key, expiry),
                _ => tx.deadline(key).is_some(),
            };
            Ok((
                exists,
                (is_ours && part.has_more).then(|| shape_of(tx, key, elements.data_type())).flatten(),
            ))
        })?;
        self.shape = shape;
        self.is_lasting |= elements.iter().any(|element| element.deadline.is_none());
        self.unfinished = expiry.is_none().then(|| (key.namespace, key.bytes.to_vec()));
        if expiry.is_some() {
            self.loaded.keys += u64::from(exists);
            self.loaded.expired_skipped += u64::from(!exists);
        }
        Ok(())
    }

    fn transact<T>(&mut self, mut work: impl FnMut(&mut Transaction<'_>) -> Result<T>) -> Result<T> {
        loop {
            match self.engine.transact(&mut self.barrier, &mut work) {
                Ok(done) => return Ok(done),
                Err(Aborted::NoRoom(bytes)) => self.engine.ready(bytes).wait().map_err(Error::from_engine)?,
                Err(Aborted::Work(error)) => return Err(error),
                Err(Aborted::Refused(error)) => return Err(Error::from_engine(error)),
            }
        }
    }

    /// After an error: returns the name of the collection that is incomplete. Deletes it, unless a client has written to it.
    pub(super) fn abandon(&mut self) -> Option<String> {
        let (namespace, bytes) = self.unfinished.take()?;
        if let shape @ Some((data_type, _)) = self.shape {
            let key = Key { namespace, bytes: &bytes };
            // The error names the key in either case.
            self.transact(|tx| Ok(shape_of(tx, key, data_type) == shape && tx.delete(key))).ok();
        }
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }

    pub(super) fn finish(self) -> Result<Loaded> {
        if let Some(commit) = self.last {
            commit.wait().map_err(Error::from_commit)?;
        }
        self.engine.wait_for(self.barrier).wait().map_err(Error::from_commit)?;
        Ok(self.loaded)
    }
}

#[cfg(test)]
mod tests {
    use emberkeep_storage::Element;

    use super::*;
    use crate::node::Node;

    #[test]
    fn an_incomplete_collection_is_deleted_unless_a_client_has_written_to_it() {
        for (pushes, left) in [(0, 0), (1, 2)] {
            let node = Node::simulated();
            let push = |count| {
                let len = node.engine().transact(&mut AckBarrier::default(), |tx| {
                    let mut jobs = tx.edit("jobs".into(), DataType::List)?;
                    jobs.splice(0, 0, vec![&b"theirs"[..]; count]);
                    Ok::<_, emberkeep_storage::Error>(jobs.view().len())
                });
                len.unwrap()
            };
            let mut part = Part { has_more: true, ..Part::first(0, b"jobs", None, DataType::List) };
            part.elements.push(&Element::new(b"ours"));
            let mut storing = Storing::new(node.engine());
            storing.store(Item::Part(part)).unwrap();
            push(pushes);
            assert_eq!(storing.abandon().as_deref(), Some("jobs"));
            assert_eq!(push(0), left);
        }
    }
}
