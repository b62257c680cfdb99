//! The keys that commands read and write: those of the selected namespace, in a transaction.
//!
//! A command may be run again from the start, so it must change nothing but the transaction and its reply. Outside of `MULTI` a
//! command that reads one key takes its entry and holds no lock, and the methods that end in `_only` skip the transaction. Such a
//! call must be the only access of the command to keys.

use std::{
    hash::{BuildHasher, RandomState},
    ops::Range,
    time::Duration,
};

use crate::{
    error::{Code, Error},
    node::{
        AckBarrier, Collection, Condition, DataType, Editor, Entry, Expiry, IncrOutcome, Key, Moment,
        UnixMillis, Value,
        messages::Message,
        transaction::{Prepared, Refused, StringView, Transaction, Write},
    },
    resp::{
        events::{notifications::Event, visible::Visible},
        fail::{Block, Done, Fail},
        long_values::DueStrings,
        redelivery::{Pop, Ticket},
        session::Session,
        shared::Shared,
        wire::{number, request::Args},
    },
};

/// The commands that share a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// One command that reads one key.
    Lookup,
    /// Another command.
    Alone,
    /// The commands of a `MULTI`, or of a script.
    Multi,
}

/// The keys of the selected namespace, in a transaction.
#[derive(Debug)]
pub(crate) struct Keys<'a, 'n> {
    pub shared: &'a Shared,
    pub session: &'a Session,
    pub tx: &'a mut Transaction<'n>,
    pub namespace: u16,
    mode: Mode,
    /// The result of a lookup, so that the command sees one state of its key.
    looked_up: Option<Option<Entry>>,
    /// The command needs the value of that lookup, which is in the tier.
    lacks_value: bool,
    /// What the operations beside the transaction depend on.
    pub barrier: AckBarrier,
    /// Most commands leave nothing.
    pub afterwards: Option<Box<Afterwards>>,
    message_bytes: usize,
    /// The uptime when its first script began. All its scripts and all its attempts share one time limit.
    pub scripts_since: Option<Duration>,
    pub queue_role: QueueRole,
}

/// Whether a transaction consumes or produces work. Only a consumer may use the reserve of a full store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueRole {
    Undecided,
    /// It took work before it added any data, and has not added to the key that it took from.
    Consumer {
        key_hash: u64,
    },
    Producer,
}

/// What follows the commit of a transaction.
#[derive(Debug, Default)]
pub(crate) struct Afterwards {
    pub events: Vec<Event>,
    /// The messages that scripts have published.
    pub messages: Vec<Message>,
    pub tickets: Vec<Ticket>,
    /// The calls of scripts, for `MONITOR`, and their bytes.
    pub monitored: (Vec<String>, usize),
    /// What the client waits for.
    pub blocks: Option<Box<Block>>,
    /// The strings of the reply, which are decompressed without locks.
    pub strings: Option<DueStrings>,
}

/// A collection that was read. Later writes do not change it.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    entry: Option<Entry>,
    data_type: DataType,
    now: UnixMillis,
}

impl Found {
    /// Its elements; none if the key is absent.
    pub(crate) fn view(&self) -> Collection<'_> {
        self.entry
            .as_ref()
            .and_then(|entry| entry.collection(self.now))
            .unwrap_or(Collection::empty(self.data_type))
    }

    pub(crate) fn exists(&self) -> bool {
        self.entry.is_some()
    }
}

impl<'a, 'n> Keys<'a, 'n> {
    pub(crate) fn new(
        shared: &'a Shared,
        session: &'a Session,
        tx: &'a mut Transaction<'n>,
        mode: Mode,
    ) -> Keys<'a, 'n> {
        Keys {
            shared,
            session,
            tx,
            namespace: session.namespace,
            mode,
            looked_up: None,
            lacks_value: false,
            barrier: AckBarrier::default(),
            afterwards: None,
            message_bytes: 0,
            scripts_since: None,
            queue_role: QueueRole::Undecided,
        }
    }

    /// Whether other commands share the transaction. If not, a command may read the node directly, and needs no locks.
    pub(crate) fn is_shared(&self) -> bool {
        self.mode == Mode::Multi
    }

    /// The longest value, and the longest element.
    pub(crate) fn value_len_max(&self) -> usize {
        self.shared.node.engine().max_value_bytes()
    }

    /// The longest reply to one command.
    pub(crate) fn reply_len_max(&self) -> usize {
        self.shared.message_len_max()
    }

    /// Whether other replica sets have a part of the keys.
    pub(crate) fn is_clustered(&self) -> bool {
        self.shared.node.topology().placement().is_some()
    }

    /// The time of the transaction, by both clocks.
    pub(crate) fn moment(&self) -> Moment {
        self.tx.moment()
    }

    /// The time of the transaction by the system clock, which all deadlines in this type use.
    pub(crate) fn now(&self) -> UnixMillis {
        self.moment().now()
    }

    /// The time from which a TTL is reported. Not behind the system clock, from which a client may have computed the deadline;
    /// but within a transaction the time stands still.
    pub(crate) fn now_for_ttl(&self) -> UnixMillis {
        if self.is_shared() { self.now() } else { self.now().max(self.shared.node.storage().wall_clock()) }
    }

    /// A random number. The log gets what it has chosen.
    pub(crate) fn random(&self) -> u64 {
        RandomState::new().hash_one(self.namespace)
    }

    pub(crate) fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key { namespace: self.namespace, bytes }
    }

    fn expiry(&self, deadline: Option<UnixMillis>) -> Expiry {
        Expiry::from(deadline.map(|at| self.moment().to_engine(at)))
    }

    /// The first run of a command has counted its reads.
    #[inline]
    fn counts_reads(&self) -> bool {
        !self.session.no_touch && self.session.rerun.is_none()
    }

    /// The entries whose values the command has needed and seen as absent, because they are in the tier.
    #[inline]
    pub(crate) fn take_cold(&mut self) -> Option<Vec<Entry>> {
        if self.lacks_value { self.looked_up.take().map(Vec::from_iter) } else { self.tx.take_cold() }
    }

    /// The entry of a key, of any type. Counts as an access.
    pub(crate) fn entry(&mut self, key: &[u8]) -> Option<Entry> {
        let entry = match (self.mode, self.counts_reads()) {
            (Mode::Lookup, counts) => {
                let entry = self.look_up(key, counts);
                self.lacks_value = entry.as_ref().is_some_and(Entry::is_cold);
                entry.filter(|_| !self.lacks_value)
            }
            (_, true) => self.tx.get(self.key(key)),
            (_, false) => self.tx.peek(self.key(key)),
        };
        self.or_missed(entry, key)
    }

    /// Counts an access, even after `CLIENT NO-TOUCH`. Returns whether the key exists.
    pub(crate) fn touch(&mut self, key: &[u8]) -> bool {
        self.look_up(key, true).is_some()
    }

    /// The type, length and deadline of a key, whose value may be cold. Does not count as an access.
    pub(crate) fn peek(&mut self, key: &[u8]) -> Option<Entry> {
        self.look_up(key, false)
    }

    #[inline]
    fn look_up(&mut self, key: &[u8], counts: bool) -> Option<Entry> {
        let key = self.key(key);
        match self.mode {
            Mode::Lookup => self
                .looked_up
                .get_or_insert_with(|| self.shared.node.look_up(key, counts, &mut self.barrier))
                .clone(),
            Mode::Alone | Mode::Multi => self.tx.metadata(key, counts),
        }
    }

    /// The collection of an entry; `None` for a string.
    pub(crate) fn view<'e>(&self, entry: &'e Entry) -> Option<Collection<'e>> {
        entry.collection(self.tx.expired_until())
    }

    /// The collection of a key, which must have this type if it exists.
    pub(crate) fn read(&mut self, key: &[u8], data_type: DataType) -> Result<Found, Fail> {
        let entry = self.entry(key);
        if entry.as_ref().is_some_and(|entry| entry.data_type() != Some(data_type)) {
            return Err(Fail::WRONG_TYPE);
        }
        // Only fields expire, and reading the clock takes time.
        let now = if data_type == DataType::Hash { self.tx.expired_until() } else { UnixMillis(0) };
        Ok(Found { entry, data_type, now })
    }

    /// An editor for the collection of a key, which must have this type if it exists.
    pub(crate) fn edit<'t>(&'t mut self, key: &'t [u8], data_type: DataType) -> Result<Editor<'t>, Fail> {
        let key = self.key(key);
        self.tx.edit(key, data_type).map_err(|_| Fail::WRONG_TYPE)
    }

    /// Makes the client wait until one of the keys in these arguments has elements. Inside `MULTI` nothing waits.
    pub(crate) fn block(&self, keys: Range<usize>, data_type: DataType, timeout: Option<Duration>) -> Done {
        if self.mode == Mode::Multi {
            Ok(())
        } else {
            Err(Fail::Blocked(Box::new(Block {
                keys,
                data_type,
                timeout,
                after: Vec::new(),
                group: None,
                is_polled: false,
            })))
        }
    }

    /// Makes the client wait for elements after the writes of the command are committed. Inside `MULTI` nothing waits.
    pub(crate) fn block_afterwards(&mut self, block: Block) {
        self.afterwards.get_or_insert_default().blocks = (self.mode != Mode::Multi).then(|| Box::new(block));
    }

    /// [`entry`](Self::entry), for a command that does nothing else.
    #[inline]
    pub(crate) fn entry_only(&mut self, key: &[u8]) -> Result<Option<Entry>, Fail> {
        if self.mode == Mode::Multi {
            return Ok(self.entry(key));
        }
        let entry = self.shared.node.look_up(self.key(key), self.counts_reads(), &mut self.barrier);
        if entry.as_ref().is_some_and(Entry::is_cold) {
            return Err(Fail::Cold(Vec::from_iter(entry)));
        }
        Ok(self.or_missed(entry, key))
    }

    /// The strings of these keys at one moment, for a command that does nothing else and is not [shared](Self::is_shared). A
    /// collection counts as absent.
    pub(crate) fn strings_only(&mut self, names: Args<'_>) -> Result<Vec<Option<Entry>>, Fail> {
        let keys = Vec::from_iter(names.iter().map(|name| self.key(name)));
        let mut entries = self.shared.node.look_up_many(&keys, self.counts_reads(), &mut self.barrier);
        let mut cold = Vec::new();
        for (entry, name) in entries.iter_mut().zip(names.iter()) {
            match self.or_missed(entry.as_ref(), name) {
                Some(found) if found.data_type().is_some() => *entry = None,
                Some(found) if found.is_cold() => cold.push(found.clone()),
                _ => {}
            }
        }
        if cold.is_empty() { Ok(entries) } else { Err(Fail::Cold(cold)) }
    }

    /// The compressed form of an argument, if another thread has made it.
    #[inline]
    fn prepared(&self, key: &[u8], value: &[u8]) -> Option<&'a Prepared> {
        self.session.prepared.as_ref()?.find(key, value)
    }

    #[inline]
    fn or_missed<T>(&mut self, entry: Option<T>, key: &[u8]) -> Option<T> {
        if entry.is_none() && self.shared.changes.notifications.wants_misses() {
            self.event("keymiss", key);
        }
        entry
    }

    /// Keeps a copy of the elements that are about to be popped, if they are redelivered.
    pub(crate) fn hold(&mut self, key: &[u8], pop: Pop) -> Done {
        let key = self.key(key);
        // A script and a transaction can put the element elsewhere themselves.
        if self.mode != Mode::Multi
            && let Some(ticket) = self.shared.redelivery.hold(self.tx, key, pop)?
        {
            self.afterwards.get_or_insert_default().tickets.push(ticket);
        }
        Ok(())
    }

    /// [`set`](Self::set) if the condition holds, for a command that does nothing else. Returns whether it held.
    #[inline]
    pub(crate) fn set_only(
        &mut self,
        key: &[u8],
        value: &[u8],
        deadline: Option<UnixMillis>,
        condition: Condition<'_>,
    ) -> Result<bool, Fail> {
        if self.mode != Mode::Multi && !self.has_passed(deadline) {
            let write = Write { expiry: self.expiry(deadline), condition, ..Write::new(value) };
            match self.shared.node.put_now(self.key(key), write, self.prepared(key, value), &mut self.barrier)
            {
                Ok(true) => {
                    self.set_events(key, deadline);
                    return Ok(true);
                }
                // Only a transaction can use the reserve of consumers.
                Err(Refused::Error(error)) if matches!(error.code(), Code::CacheFull | Code::StorageFull) => {
                }
                other => return Ok(other?),
            }
        }
        let holds = condition.holds(self.exists(key).then_some(0));
        if holds {
            self.set(key, value, deadline);
        }
        Ok(holds)
    }

    /// [`add`](Self::add), for a command that does nothing else.
    pub(crate) fn add_only(&mut self, key: &[u8], by: i64) -> Result<i64, Fail> {
        if self.mode != Mode::Multi
            && let IncrOutcome::Value(value) =
                self.shared.node.add_now(self.key(key), by, &mut self.barrier)?
        {
            self.event("incrby", key);
            return Ok(value);
        }
        // Also finds out what was wrong.
        self.add(key, by)
    }

    /// The value of a key, which must be a string if it exists.
    pub(crate) fn get(&mut self, key: &[u8]) -> Result<Option<Value>, Fail> {
        Ok(self.entry(key).map(|entry| self.shared.node.storage().value_of(&entry)).transpose()?)
    }

    /// As [`get`](Self::get), for a command that may read only parts of the string.
    pub(crate) fn string(&mut self, key: &[u8]) -> Result<Option<StringView>, Fail> {
        if self.mode == Mode::Lookup {
            return Ok(self
                .entry(key)
                .map(|entry| self.tx.string_of(&entry))
                .transpose()
                .map_err(Error::from_engine)?);
        }
        let string = self.tx.string(self.key(key), self.counts_reads()).map_err(Error::from_engine)?;
        Ok(self.or_missed(string, key))
    }

    /// Whether a key has this string. One of another length is not decompressed.
    pub(crate) fn equals(&mut self, key: &[u8], wanted: &[u8]) -> Result<bool, Fail> {
        Ok(self.len(key)?.is_none_or(|len| len == wanted.len())
            && self.get(key)?.is_some_and(|value| *value == *wanted))
    }

    /// Refuses a string of this length if it is too long.
    pub(crate) fn check_len(&self, len: usize) -> Done {
        if len > self.value_len_max() {
            Err(Fail::string_too_long(len as u64, self.value_len_max()))
        } else {
            Ok(())
        }
    }

    /// The length of a string, which is not decompressed for it.
    pub(crate) fn len(&mut self, key: &[u8]) -> Result<Option<usize>, Fail> {
        if self.mode != Mode::Lookup {
            return self.tx.len(self.key(key)).map_err(|_| Fail::WRONG_TYPE);
        }
        match self.peek(key) {
            Some(entry) if entry.data_type().is_some() => Err(Fail::WRONG_TYPE),
            entry => Ok(entry.map(|entry| entry.value_len())),
        }
    }

    pub(crate) fn exists(&mut self, key: &[u8]) -> bool {
        self.held(key).is_some()
    }

    /// The deadline of a key; `None` if the key is absent.
    pub(crate) fn deadline(&mut self, key: &[u8]) -> Option<Option<UnixMillis>> {
        Some(self.held(key)?.map(|deadline| self.moment().to_system(deadline)))
    }

    /// The deadline of a key by the engine's clock; `None` if the key is absent.
    fn held(&mut self, key: &[u8]) -> Option<Option<UnixMillis>> {
        match self.mode {
            Mode::Lookup => self.peek(key).map(|entry| entry.deadline()),
            Mode::Alone | Mode::Multi => self.tx.deadline(self.key(key)),
        }
    }

    fn write(&mut self, key: &[u8], value: &[u8], deadline: Option<UnixMillis>) {
        let expiry = self.expiry(deadline);
        match self.prepared(key, value) {
            Some(prepared) => self.tx.put_prepared(prepared, expiry),
            None => self.tx.put(self.key(key), &Write { expiry, ..Write::new(value) }),
        }
    }

    /// Writes a string, whatever the key held. A deadline in the past deletes the key.
    pub(crate) fn set(&mut self, key: &[u8], value: &[u8], deadline: Option<UnixMillis>) {
        if self.has_passed(deadline) {
            self.delete(key);
        } else {
            self.write(key, value, deadline);
            self.set_events(key, deadline);
        }
    }

    /// As [`set`](Self::set), with the `Content-Type` that HTTP returns for the string.
    pub(crate) fn set_typed(
        &mut self,
        key: &[u8],
        value: &[u8],
        content_type: &str,
        deadline: Option<UnixMillis>,
    ) {
        if self.has_passed(deadline) {
            self.delete(key);
        } else {
            let (content_type, expiry) = (Some(content_type), self.expiry(deadline));
            self.tx.put(self.key(key), &Write { content_type, expiry, ..Write::new(value) });
            self.set_events(key, deadline);
        }
    }

    #[inline]
    pub(crate) fn has_passed(&self, deadline: Option<UnixMillis>) -> bool {
        deadline.is_some_and(|at| at <= self.now() && !self.tx.is_import())
    }

    fn set_events(&mut self, key: &[u8], deadline: Option<UnixMillis>) {
        self.event("set", key);
        if deadline.is_some() {
            self.event("expire", key);
        }
    }

    /// As [`set`](Self::set), but publishes only `event`.
    pub(crate) fn put(
        &mut self,
        event: &'static str,
        key: &[u8],
        value: &[u8],
        deadline: Option<UnixMillis>,
    ) {
        self.write(key, value, deadline);
        self.event(event, key);
    }

    /// Writes the value and the deadline of an entry to a key.
    pub(crate) fn copy(&mut self, event: &'static str, entry: &Entry, key: &[u8]) {
        self.tx.copy(entry, self.key(key), Expiry::from(entry.deadline()));
        self.event(event, key);
    }

    /// Changes a string, or creates it. Keeps its media type and deadline.
    pub(crate) fn change(&mut self, event: &'static str, key: &[u8], value: &[u8]) -> Done {
        self.check_len(value.len())?;
        let old = self.peek(key);
        let content_type = old.as_ref().filter(|old| old.data_type().is_none()).and_then(Entry::content_type);
        let expiry = Expiry::from(old.as_ref().and_then(Entry::deadline));
        self.tx.put_uncompressed(self.key(key), &Write { content_type, expiry, ..Write::new(value) });
        self.event(event, key);
        Ok(())
    }

    /// Replaces bytes of a string at each of these offsets. Creates or extends it with zeros if necessary.
    pub(crate) fn patch(&mut self, event: &'static str, key: &[u8], patches: &[(usize, &[u8])]) -> Done {
        patches.iter().try_for_each(|(offset, bytes)| self.check_len(offset.saturating_add(bytes.len())))?;
        self.tx.patch(self.key(key), patches).map_err(Error::from_engine)?;
        self.event(event, key);
        Ok(())
    }

    /// Adds to a counter. An absent one begins with 0. Returns the new value.
    pub(crate) fn add(&mut self, key: &[u8], by: i64) -> Result<i64, Fail> {
        let before = match self.get(key)? {
            Some(value) => number::integer(&value).ok_or(Fail::NOT_AN_INTEGER)?,
            None => 0,
        };
        let after = before.checked_add(by).ok_or(Fail::OVERFLOW)?;
        self.change("incrby", key, itoa::Buffer::new().format(after).as_bytes())?;
        Ok(after)
    }

    pub(crate) fn delete(&mut self, key: &[u8]) -> bool {
        let was_there = self.clear(key);
        if was_there {
            self.event("del", key);
        }
        was_there
    }

    /// Deletes a key without a keyspace event. Returns whether it existed.
    pub(crate) fn clear(&mut self, key: &[u8]) -> bool {
        self.tx.delete(self.key(key))
    }

    /// Changes the deadline of a key. One in the past deletes the key.
    pub(crate) fn expire(&mut self, key: &[u8], deadline: Option<UnixMillis>) -> bool {
        let was_there = self.tx.touch(self.key(key), self.expiry(deadline));
        let event = match deadline {
            None => "persist",
            Some(_) if self.has_passed(deadline) => "del",
            Some(_) => "expire",
        };
        if was_there {
            self.event(event, key);
        }
        was_there
    }

    pub(crate) fn event(&mut self, name: &'static str, key: &[u8]) {
        if self.shared.changes.notifications.is_on() {
            self.afterwards.get_or_insert_default().events.push(Event {
                name,
                namespace: self.namespace,
                key: key.to_vec(),
            });
        }
    }

    /// Publishes a message when the transaction is done.
    pub(crate) fn publish(&mut self, message: Message) -> Done {
        let max = self.reply_len_max();
        self.message_bytes += message.len();
        if self.message_bytes > max {
            return Err(Fail::Aborted(format!(
                "ERR the script publishes too much, and has written nothing, max={max}"
            )));
        }
        self.afterwards.get_or_insert_default().messages.push(message);
        Ok(())
    }

    /// Shows the call of a script to monitors when the transaction is done, because it may run several times.
    pub(crate) fn monitor(&mut self, args: Args<'_>) {
        let now = self.now();
        let (lines, bytes) = &mut self.afterwards.get_or_insert_default().monitored;
        // More than this would disconnect a monitor anyway.
        if *bytes <= self.shared.settings.output_bytes_max {
            let line = Visible::of(args).line(now, self.namespace, "lua");
            *bytes += line.len();
            lines.push(line);
        }
    }

    /// The event of an edit, and `del` if that has removed the last element.
    pub(crate) fn edited(&mut self, name: &'static str, key: &[u8]) {
        self.event(name, key);
        if self.shared.changes.notifications.is_on() && !self.exists(key) {
            self.event("del", key);
        }
    }
}
