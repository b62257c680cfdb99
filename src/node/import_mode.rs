//! Import mode: a replica set repeats the writes of another server, and takes no others.
//!
//! The mode is in the configuration, so it survives restarts and failovers. Each batch of writes stores its position in the
//! source's stream in the same frame, in a hash of a hidden namespace, and runs only from the position before. So it runs once.
//!
//! A *stop* is import mode without an import: the set keeps its keys, and takes no batches either. It is the pause of the way back.

use std::{collections::BTreeMap, sync::Arc};

use emberkeep_client::internal::{peer::nonce, slot_of};
use emberkeep_storage::{Aborted, AckBarrier, DataType, Element, Key, Transaction, internal::Role};
use serde::{Deserialize, Serialize};

pub(crate) use crate::node::configuration::document::{Import, ImportState};
use crate::{
    databases::DATABASES,
    error::{Code, Error, Result},
    node::{
        configuration::{
            ConfigStore,
            document::{Document, refuse_if_fenced},
        },
        replication::ReplicatedLog,
        report::{Check, Status},
        storage::Storage,
        topology::Topology,
    },
    placement::{FIRST, Slots},
};

/// The namespace of the positions. The one before it has the copies of popped jobs.
const HIDDEN: u16 = DATABASES + 1;
/// The prefix that turns the name of a shard into the field with the time of its last batch.
const STORED_AT: &str = "@";
/// A source sends a ping every 10 seconds, which moves its position.
const SILENCE_MAX_MS: u64 = 15_000;
/// The start of the error for a batch whose position is not the stored one, or whose import has ended.
pub(crate) const STALE: &str = "the import has ended, or is at another position";
/// The note that makes import mode a stop. The note's text is the state in which the last import had ended.
const STOPPED: &str = "stopped";
/// The note that names the one attempt of a cut-over that may complete the import.
pub(crate) const ATTEMPT: &str = "cut-over";
/// Why a stopped set refuses the steps of an import.
pub(crate) const IS_STOPPED: &str =
    "writes are stopped for the way back to Redis: `emberkeep go-back --abort` resumes them";

impl Import {
    pub(crate) fn is_stop(&self) -> bool {
        self.state == ImportState::Running && self.notes.contains_key(STOPPED)
    }
}

/// The status that a node reports to the import tool.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ImportStatus {
    /// The Redis ports of all nodes of its set and its cluster.
    pub nodes: Vec<(String, u16)>,
    /// Only a primary reports the remaining fields.
    pub is_primary: bool,
    pub set: u16,
    pub slots: Slots,
    pub import: Option<Import>,
    /// The position of each shard of the source.
    pub positions: BTreeMap<String, String>,
}

/// The key of the positions, which must be in one of the set's own slots. A set without slots has none.
fn positions_key(document: &Document) -> Option<Vec<u8>> {
    let slots = Some(document.served()).filter(|slots| !slots.is_empty())?;
    (0u32..).map(|number| number.to_string().into_bytes()).find(|key| slots.has(slot_of(key)))
}

/// Begins, advances and ends import mode. Its state is in the configuration.
pub(crate) struct ImportMode {
    pub(super) storage: Arc<Storage>,
    pub(super) log: Arc<ReplicatedLog>,
    pub(super) config: Arc<ConfigStore>,
    pub(super) topology: Arc<Topology>,
}

impl ImportMode {
    pub(super) fn new(topology: &Arc<Topology>) -> Arc<ImportMode> {
        Arc::new(ImportMode {
            storage: topology.storage.clone(),
            log: topology.log.clone(),
            config: topology.config.clone(),
            topology: topology.clone(),
        })
    }

    /// The last import.
    pub(crate) fn import(&self) -> Option<Import> {
        self.config.cached_document().import.clone()
    }

    pub(crate) fn is_importing(&self) -> bool {
        self.config.cached_document().is_importing()
    }

    /// Whether writes are stopped for the way back.
    pub(crate) fn has_stopped_writes(&self) -> bool {
        self.config.cached_document().import.as_ref().is_some_and(Import::is_stop)
    }

    /// Whether no database has a key.
    pub(crate) fn has_no_keys(&self) -> bool {
        (0..DATABASES).all(|database| self.storage.engine.count(database).is_ok_and(|count| count == 0))
    }

    pub(in crate::node) fn import_check(&self) -> Option<Check> {
        let what = "import mode: clients cannot write, and nothing is evicted, until `import --cut-over` or `import --abort`";
        let what = if self.has_stopped_writes() { IS_STOPPED } else { what };
        self.is_importing().then(|| ("import", Status::Warn, what.to_owned()))
    }

    /// Whether this set has stored a batch of each shard lately. A set without slots gets none.
    pub(in crate::node) fn import_advances(&self) -> bool {
        let Some(bytes) = &positions_key(&self.config.cached_document()) else { return true };
        let (entry, now) = (
            self.storage.engine.peek(Key { namespace: HIDDEN, bytes }).defer(&mut AckBarrier::default()),
            self.storage.engine.now(),
        );
        let fields = entry.iter().flat_map(|entry| entry.collection(now)).flat_map(|hash| hash.iter());
        let times = fields.filter(|field| field.name.starts_with(STORED_AT.as_bytes()));
        let oldest = times.filter_map(|field| str::from_utf8(field.value).ok()?.parse::<u64>().ok()).min();
        oldest.is_some_and(|at| now.0 < at + SILENCE_MAX_MS)
    }

    /// Begins import mode, unless it has begun.
    pub(crate) async fn begin_import(&self) -> Result<()> {
        if self.storage.settings().default_ttl.or(self.storage.settings().max_age).is_some() {
            return Err(Error::invalid(
                "an import keeps the TTLs of its source: start the server without --default-ttl and --max-age",
            ));
        }
        let not_empty =
            || Error::invalid("an import that follows a server needs an empty target, and this one has keys");
        if self.has_stopped_writes() {
            return Err(Error::invalid(IS_STOPPED));
        }
        if self.is_importing() {
            return Ok(());
        }
        if !self.has_no_keys() {
            return Err(not_empty());
        }
        self.forget_positions().await?;
        let id = nonce();
        let barrier = self.change_import(|document| {
            refuse_during_moves(document)?;
            if !document.is_importing() {
                // The source may still be fenced, and the notes have its settings.
                let last = document.import.take().filter(|last| last.state == ImportState::Complete);
                let notes = last.map(|last| last.notes).unwrap_or_default();
                document.import = Some(Import { id: id.clone(), state: ImportState::Running, notes });
            }
            Ok(())
        })?;
        // A client may have written just before the mode began.
        if !self.has_no_keys() {
            return self.end_import(&id, ImportState::Aborted).await.and(Err(not_empty()));
        }
        self.log.wait_for(barrier).await
    }

    /// Ends the import. May be repeated with the same `end`.
    pub(crate) async fn end_import(&self, id: &str, end: ImportState) -> Result<()> {
        self.end_import_by(id, end, None).await
    }

    /// Ends the import. With an `attempt`, it does so only while the note [`ATTEMPT`] names it. So a tool that has removed the note
    /// knows that the source may take writes again, even if a request of that attempt is still under way.
    pub(crate) async fn end_import_by(
        &self,
        id: &str,
        end: ImportState,
        attempt: Option<&str>,
    ) -> Result<()> {
        let barrier = self.change_import(|document| {
            let import = document
                .import
                .as_mut()
                .filter(|import| import.id == id && [ImportState::Running, end].contains(&import.state))
                .ok_or_else(|| Error::invalid(STALE))?;
            if import.is_stop() {
                return Err(Error::invalid(IS_STOPPED));
            }
            let is_replaced = attempt.is_some() && attempt != import.notes.get(ATTEMPT).map(String::as_str);
            if is_replaced && import.state != end {
                return Err(Error::invalid("another cut-over or a new copy has begun meanwhile"));
            }
            import.state = end;
            Ok(())
        })?;
        self.log.wait_for(barrier).await?;
        self.forget_positions().await
    }

    /// Refuses all writes until [`resume_writes`](Self::resume_writes). May be repeated.
    pub(crate) async fn stop_writes(&self) -> Result<()> {
        let barrier = self.change_import(|document| {
            let (ended, mut notes) = match document.import.clone() {
                Some(last) if last.is_stop() => return Ok(()),
                Some(last) => (last.state, last.notes),
                None => (ImportState::Aborted, BTreeMap::new()),
            };
            if ended == ImportState::Running {
                return Err(Error::invalid(
                    "an import is running, so its source still takes the writes: `emberkeep import --abort` ends it",
                ));
            }
            refuse_during_moves(document)?;
            notes.insert(STOPPED.to_owned(), serde_json::to_string(&ended).expect("a name is valid JSON"));
            // A new id keeps the tools of the last import out.
            document.import = Some(Import { id: nonce(), state: ImportState::Running, notes });
            Ok(())
        })?;
        self.log.wait_for(barrier).await
    }

    /// Ends a stop, if there is one.
    pub(crate) async fn resume_writes(&self) -> Result<()> {
        let barrier = self.change_import(|document| {
            if let Some(import) = &mut document.import
                && let Some(ended) = import.notes.remove(STOPPED)
            {
                import.state = serde_json::from_str(&ended).unwrap_or(ImportState::Aborted);
            }
            Ok(())
        })?;
        self.log.wait_for(barrier).await
    }

    /// Stores a note, or removes it if `text` is empty. With `expected`, the note must have that text, or the new one already.
    pub(crate) async fn note_import(
        &self,
        id: &str,
        name: &str,
        text: &str,
        expected: Option<&str>,
    ) -> Result<()> {
        let barrier = self.change_import(|document| {
            let notes = &mut document
                .import
                .as_mut()
                .filter(|import| import.id == id && name != STOPPED)
                .ok_or_else(|| Error::invalid(STALE))?
                .notes;
            let now = notes.get(name).map_or("", String::as_str);
            if expected.is_some_and(|expected| ![expected, text].contains(&now)) {
                return Err(Error::invalid("another run of the tool has changed this note meanwhile"));
            }
            if text.is_empty() {
                notes.remove(name)
            } else {
                notes.insert(name.to_owned(), text.to_owned())
            };
            Ok(())
        })?;
        self.log.wait_for(barrier).await
    }

    fn change_import(&self, change: impl FnOnce(&mut Document) -> Result<()>) -> Result<AckBarrier> {
        let ((), barrier) = self.config.change_document(|document| {
            refuse_if_fenced(document.is_fenced || self.topology.distrusts_map())?;
            let was_importing = document.is_importing();
            change(document)?;
            // The first set plans no moves during an import. A new epoch discards a plan from before, and causes one afterwards.
            if was_importing != document.is_importing()
                && !self.topology.is_detached()
                && let Some(placement) =
                    document.placement.as_mut().filter(|placement| placement.own == FIRST)
            {
                placement.map.epoch += 1;
            }
            Ok(())
        })?;
        Ok(barrier)
    }

    async fn forget_positions(&self) -> Result<()> {
        self.with_positions(|tx, key| _ = tx.delete(key)).await
    }

    /// Returns when the result, and the configuration, are committed.
    async fn with_positions<T: Default>(
        &self,
        work: impl Fn(&mut Transaction<'_>, Key<'_>) -> T,
    ) -> Result<T> {
        let Some(bytes) = &positions_key(&self.config.cached_document()) else { return Ok(T::default()) };
        let mut barrier = AckBarrier::default();
        let done =
            self.storage.engine.transact(&mut barrier, |tx| Ok(work(tx, Key { namespace: HIDDEN, bytes })));
        self.storage.engine.committed_config().await.map_err(Error::from_engine)?;
        self.log.wait_for(barrier).await?;
        done.map_err(|aborted| match aborted {
            Aborted::Work(error) => error,
            Aborted::NoRoom(_) => Error::new(Code::Overloaded, "overloaded: the log has no room, try again"),
            Aborted::Refused(error) => Error::from_engine(error),
        })
    }

    pub(crate) async fn import_status(&self) -> Result<ImportStatus> {
        let (document, placement, set) =
            (self.config.cached_document(), self.topology.placement(), self.log.replica_set());
        let in_cluster =
            placement.iter().flat_map(|placement| placement.map.sets.values()).flat_map(|set| &set.nodes);
        let ports = set.nodes().into_iter().chain(in_cluster).filter_map(|node| node.resp.clone());
        let nodes = self
            .log
            .upstream()
            .and_then(|upstream| upstream.resp)
            .into_iter()
            .chain(ports)
            .map(|at| (at.host().to_owned(), at.port()))
            .collect();
        let is_primary = self.log.role() == Role::Primary
            && !placement.as_ref().is_some_and(|placement| placement.is_awaited());
        let mut positions =
            if is_primary { self.with_positions(read_positions).await? } else { BTreeMap::new() };
        positions.retain(|name, _| !name.starts_with(STORED_AT));
        Ok(ImportStatus {
            nodes,
            is_primary,
            set: placement.as_ref().map_or(FIRST, |placement| placement.own),
            slots: document.served(),
            import: document.import.clone(),
            positions,
        })
    }

    /// Makes a new transaction a batch of the import `id`, which takes a shard of the source from one position to another. An
    /// empty position is none.
    pub(crate) fn advance_import(
        &self,
        tx: &mut Transaction<'_>,
        id: &str,
        shard: &str,
        [from, to]: [&str; 2],
    ) -> Result<()> {
        // With all keys locked, the configuration cannot change.
        tx.import();
        let document = self.config.cached_document();
        let is_running = document.is_importing()
            && document.import.as_ref().is_some_and(|import| import.id == id && !import.is_stop());
        let bytes = &positions_key(&document).filter(|_| is_running).ok_or_else(|| Error::invalid(STALE))?;
        let key = Key { namespace: HIDDEN, bytes };
        let mut positions = read_positions(tx, key);
        if positions.insert(shard.to_owned(), to.to_owned()).unwrap_or_default() != from {
            return Err(Error::invalid(STALE));
        }
        let now = if to.is_empty() { String::new() } else { tx.now().0.to_string() };
        positions.insert([STORED_AT, shard].concat(), now);
        positions.retain(|_, position| !position.is_empty());
        tx.delete(key);

        let mut hash = tx.edit(key, DataType::Hash).map_err(Error::from_engine)?;

        positions
            .iter()
            .for_each(|(shard, position)| hash.insert(Element::field(shard.as_bytes(), position.as_bytes())));
        Ok(())
    }
}

fn refuse_during_moves(document: &Document) -> Result<()> {
    match document.placement.as_ref().is_some_and(|placement| !placement.map.moves.is_empty()) {
        true => Err(Error::new(Code::Moving, "slots are moving between the sets")),
        false => Ok(()),
    }
}

fn read_positions(tx: &mut Transaction<'_>, key: Key<'_>) -> BTreeMap<String, String> {
    let (entry, text) = (tx.peek(key), |bytes| String::from_utf8_lossy(bytes).into_owned());
    let hash = entry.as_ref().and_then(|entry| entry.collection(tx.now()));
    hash.iter().flat_map(|hash| hash.iter()).map(|field| (text(field.name), text(field.value))).collect()
}
