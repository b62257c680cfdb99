//! `--verify`: compares all keys in both directions, and the functions of the source, while the source takes writes.
//!
//! A key that differs is compared again when the target has caught up. It counts as different only if the source has not changed it
//! meanwhile. Keys that never hold still are left to the cut-over.

use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::internal::{resp::Value as Reply, slot_of};
use serde::{Deserialize, Serialize};

use super::{
    digest::{self, Difference, Digest, texts},
    sets::Sets,
    shards::Source,
    users,
};
use crate::{
    node::{import_mode::ImportState, skew::Skew},
    placement::Slots,
    text::encode64,
    tool::{
        import::{
            connection::{Connection, Trouble},
            name::format_name,
            stream::{bytes, field, items},
        },
        progress::{Bar, Unit},
    },
};

pub(super) const NOTE: &str = "verified";
/// The most bytes of names in the note.
const NOTE_LEN_MAX: usize = 24 << 10;
/// The number of keys in one page. Both servers buffer a reply for each.
const PAGE: &[u8] = b"200";
/// The comparison ends after this many differences.
const DIFFERENCES_MAX: usize = 100;
/// The maximum number of attempts to scan a set, if its primary is lost meanwhile.
const SCANS_MAX: usize = 5;
const CATCH_UP_POLL: Duration = Duration::from_millis(2);
/// How long the target may make no progress.
pub(super) const STALL_MAX: Duration = Duration::from_secs(10);

/// The outcome of a comparison.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Verified {
    pub has_differences: bool,
    /// The keys that never held still: database, and name in base64.
    pub busy: BTreeSet<(u32, String)>,
    /// The number of busy keys that the note has no room for.
    pub unlisted: u64,
}

/// Waits until the target has all that the source has now. False if it makes no progress for this time.
pub(super) fn catch_up(source: &mut Source, sets: &mut Sets, stall_max: Duration) -> Result<bool, Trouble> {
    for shard in &mut source.shards {
        let (mut goal, mut progress) = (None, (0, Instant::now()));
        loop {
            sets.retrying(Sets::refresh)?;
            if !sets.are(ImportState::Running) {
                return Err(Trouble::fatal("the target is not in import mode: begin with --follow"));
            }
            let head = shard.head()?;
            let incomplete = || {
                Trouble::fatal(format!(
                    "the copy of source {} is not complete: run --follow until it says `following`",
                    shard.primary
                ))
            };
            let stored = shard.slowest(sets, &head)?.ok_or_else(incomplete)?.offset;
            if stored >= *goal.get_or_insert(head.offset) {
                break;
            }
            if stored > progress.0 {
                progress = (stored, Instant::now());
            } else if progress.1.elapsed() > stall_max {
                return Ok(false);
            }
            thread::sleep(CATCH_UP_POLL + progress.1.elapsed() / 20);
        }
    }
    Ok(true)
}

/// Which side has the original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    FromRedis,
    ToRedis,
}

pub(super) fn verify(source: &mut Source, sets: &mut Sets) -> Result<(String, bool), Trouble> {
    users::name_locked_out(source, sets)?;
    compare_all(source, sets, Direction::FromRedis)
}

/// Returns a report, and whether both sides are equal.
pub(crate) fn compare_all(
    source: &mut Source,
    sets: &mut Sets,
    direction: Direction,
) -> Result<(String, bool), Trouble> {
    let (mut comparison, bar, mut count) =
        (Comparison::new(source, sets, direction), Bar::new(Unit::Keys, false), 0);
    comparison.catch_up()?;
    bar.stage("comparing", 0, None);
    for number in 0..comparison.source.shards.len() {
        let mut scan = Scan::new(comparison.source.shards[number].connection()?)?;
        while let Some((db, keys)) =
            scan.next(comparison.source.shards[number].connection()?)?.filter(|_| !comparison.is_over())
        {
            count += keys.len() as u64;
            comparison.compare(db, keys)?;
            bar.at(count);
        }
    }
    for number in 0..comparison.sets.all.len() {
        let mut scans = 1;
        while !comparison.find_extra_keys(number)? {
            scans += 1;
            if scans > SCANS_MAX {
                return Err(Trouble::Lost(
                    "a primary is lost again and again during the comparison".to_owned(),
                ));
            }
        }
    }
    comparison.compare_functions()?;
    let Comparison { differences, outcome, is_following, .. } = comparison;
    if is_following {
        sets.set_note(
            NOTE,
            Some(&Verified {
                has_differences: !differences.is_empty(),
                busy: outcome.busy.clone(),
                ..outcome
            }),
        )?;
    }
    let busy = outcome.busy.len() as u64 + outcome.unlisted;
    let mut report = match differences.len() {
        0 => format!("compared {count} keys: none differs"),
        found @ DIFFERENCES_MAX.. => format!("{}\nstopped after {found} differences", differences.join("\n")),
        1 => format!("{}\ncompared {count} keys: 1 difference", differences[0]),
        found => format!("{}\ncompared {count} keys: {found} differences", differences.join("\n")),
    };
    if busy > 0 {
        report +=
            &format!("; {busy} never held still, and --cut-over compares {} of them", outcome.busy.len());
    }
    Ok((report, differences.is_empty()))
}

/// The keys of one node.
struct Scan {
    databases: Vec<u32>,
    cursor: Vec<u8>,
}

impl Scan {
    fn new(connection: &mut Connection) -> Result<Scan, Trouble> {
        let info = connection.text("INFO", "keyspace")?;
        let databases = info
            .lines()
            .filter_map(|line| line.strip_prefix("db")?.split_once(':')?.0.parse().ok())
            .collect();
        Ok(Scan { databases, cursor: b"0".into() })
    }

    fn next(&mut self, connection: &mut Connection) -> Result<Option<(u32, Keys)>, Trouble> {
        let Some(&db) = self.databases.last() else { return Ok(None) };
        let reply = select(connection, db)?.ask(&[b"SCAN", &self.cursor, b"COUNT", PAGE])?;
        let page = items(&reply).and_then(|parts| Some((bytes(parts.first()?)?, texts(parts.get(1)?)?)));
        let (cursor, keys) = page.ok_or_else(|| connection.unexpected("SCAN", &reply))?;
        self.cursor = cursor.to_vec();
        self.databases.pop_if(|_| cursor == b"0");
        Ok(Some((db, keys.into_iter().map(<[u8]>::to_vec).collect())))
    }
}

pub(super) type Keys = Vec<Vec<u8>>;

pub(super) fn select(connection: &mut Connection, db: u32) -> Result<&mut Connection, Trouble> {
    connection.ask(&[b"SELECT", db.to_string().as_bytes()]).map(|_| connection)
}

/// Fills in the digests of those keys that are in these slots.
fn read_part(
    connection: &mut Connection,
    slots: &Slots,
    db: u32,
    keys: &[Vec<u8>],
    digests: &mut [Digest],
) -> Result<(), Trouble> {
    let (own, places): (Vec<_>, Vec<_>) =
        keys.iter().map(Vec::as_slice).zip(digests).filter(|(key, _)| slots.has(slot_of(key))).unzip();
    if !own.is_empty() {
        places
            .into_iter()
            .zip(digest::read(select(connection, db)?, &own)?)
            .for_each(|(place, digest)| *place = digest);
    }
    Ok(())
}

pub(super) struct Comparison<'a> {
    source: &'a mut Source,
    sets: &'a mut Sets,
    direction: Direction,
    is_following: bool,
    pub differences: Vec<String>,
    pub outcome: Verified,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(source: &'a mut Source, sets: &'a mut Sets, direction: Direction) -> Comparison<'a> {
        Comparison {
            direction,
            is_following: sets.are(ImportState::Running),
            source,
            sets,
            differences: Vec::new(),
            outcome: Verified::default(),
        }
    }

    fn is_over(&self) -> bool {
        self.differences.len() >= DIFFERENCES_MAX
    }

    fn catch_up(&mut self) -> Result<(), Trouble> {
        if self.is_following && !catch_up(self.source, self.sets, STALL_MAX)? {
            return Err(Trouble::fatal("the target does not catch up with the source: is --follow running?"));
        }
        Ok(())
    }

    /// The digests on the source and on the target. `waits`: the target catches up in between.
    fn read(&mut self, db: u32, keys: &[Vec<u8>], waits: bool) -> Result<Vec<(Digest, Digest)>, Trouble> {
        let [mut theirs, mut ours] = [(); 2].map(|()| vec![Digest::default(); keys.len()]);
        for shard in &mut self.source.shards {
            let slots = shard.slots.clone();
            read_part(shard.connection()?, &slots, db, keys, &mut theirs)?;
        }
        if waits && !keys.is_empty() {
            self.catch_up()?;
        }
        self.sets.retrying(|sets| {
            sets.all
                .iter_mut()
                .try_for_each(|set| read_part(&mut set.connection, &set.status.slots, db, keys, &mut ours))
        })?;
        Ok(theirs.into_iter().zip(ours).collect())
    }

    pub(super) fn compare(&mut self, db: u32, mut keys: Keys) -> Result<(), Trouble> {
        for waits in [false, true, true] {
            let mut digests = self.read(db, &keys, waits)?.into_iter();
            keys.retain(|_| digests.next().is_some_and(|(theirs, ours)| theirs.difference(&ours).is_some()));
        }
        keys.iter().try_for_each(|key| if self.is_over() { Ok(()) } else { self.judge(db, key, true) })
    }

    /// Compares the keys that only a set has. False if its primary is lost meanwhile: a cursor does not survive that.
    fn find_extra_keys(&mut self, set: usize) -> Result<bool, Trouble> {
        let mut connection = self.sets.fork().retrying(|sets| Ok(sets.all.swap_remove(set).connection))?;
        let Ok(mut scan) = Scan::new(&mut connection) else { return Ok(false) };
        while !self.is_over() {
            let (db, keys) = match scan.next(&mut connection) {
                Ok(Some(page)) => page,
                Ok(None) => break,
                Err(Trouble::Lost(_)) => return Ok(false),
                Err(fatal) => return Err(fatal),
            };
            let extra = self.absent_in_source(db, &keys)?;
            self.compare(db, extra)?;
        }
        Ok(true)
    }

    fn shard_of(&mut self, key: &[u8]) -> Result<&mut Connection, Trouble> {
        self.source
            .shards
            .iter_mut()
            .find(|shard| shard.slots.has(slot_of(key)))
            .expect("the shards have all slots")
            .connection()
    }

    /// Decides whether a key is equal, different or busy.
    fn judge(&mut self, db: u32, key: &[u8], may_wait: bool) -> Result<(), Trouble> {
        select(self.shard_of(key)?, db)?.ask(&[b"WATCH", key])?;
        let (theirs, ours) = self.read(db, &[key.to_vec()], true)?.remove(0);
        let source = self.shard_of(key)?;
        // `WATCH` ignores the groups of a stream.
        let is_other =
            theirs.difference(&ours).is_some() && digest::read(select(source, db)?, &[key])?[0] != theirs;
        let has_changed =
            source.ask(&[b"MULTI"]).and_then(|_| source.ask(&[b"EXEC"]))? == Reply::NilArray || is_other;
        let is_busy = has_changed && self.direction == Direction::FromRedis;
        let source = self.shard_of(key)?;
        let soon = source.time()?.now().after(Skew::BETWEEN_NODES_MAX).0.cast_signed();
        match theirs.difference(&ours) {
            None => {}
            Some(_) if is_busy => {
                let listed: usize = self.outcome.busy.iter().map(|(_, name)| name.len() + 8).sum();
                match listed < NOTE_LEN_MAX {
                    true => drop(self.outcome.busy.insert((db, encode64(key)))),
                    false => self.outcome.unlisted += 1,
                }
            }
            // The key may have expired by only one of the two clocks.
            Some(_)
                if may_wait
                    && [theirs, ours]
                        .iter()
                        .any(|digest| digest.earliest_deadline.is_some_and(|at| at <= soon)) =>
            {
                thread::sleep(Skew::BETWEEN_NODES_MAX);
                return self.judge(db, key, false);
            }
            Some(difference) => {
                let how = match (difference, self.direction) {
                    (Difference::Missing, Direction::FromRedis) => "is missing in the target".to_owned(),
                    (Difference::Extra, Direction::FromRedis) => "is only in the target".to_owned(),
                    (Difference::Missing, Direction::ToRedis) => "is only in Redis".to_owned(),
                    (Difference::Extra, Direction::ToRedis) => "is missing in Redis".to_owned(),
                    (Difference::Other(what), _) => format!("has {what}"),
                };
                let line = format!("the key \"{}\" in database {db} {how}", format_name(key));
                // A scan may return a key twice.
                if !self.differences.contains(&line) {
                    self.differences.push(line);
                }
            }
        }
        Ok(())
    }

    fn absent_in_source(&mut self, db: u32, keys: &[Vec<u8>]) -> Result<Keys, Trouble> {
        let mut absent = Vec::new();
        for shard in &mut self.source.shards {
            let own = Vec::from_iter(keys.iter().filter(|key| shard.slots.has(slot_of(key))));
            let connection = select(shard.connection()?, db)?;
            own.iter().for_each(|key| connection.stage(&[b"EXISTS", key]));
            absent.extend(
                own.into_iter()
                    .zip(connection.send()?)
                    .filter(|(_, reply)| *reply != Reply::Int(1))
                    .map(|(key, _)| key.clone()),
            );
        }
        Ok(absent)
    }

    /// Each primary of the copy must have the libraries of all primaries of the original.
    pub(super) fn compare_functions(&mut self) -> Result<(), Trouble> {
        let shards = self.source.shards.iter_mut();
        let theirs = shards.map(|shard| libraries(shard.connection()?)).collect::<Result<Vec<_>, _>>()?;
        self.catch_up()?;
        let ours: Vec<_> = self
            .sets
            .retrying(|sets| sets.all.iter_mut().map(|set| libraries(&mut set.connection)).collect())?;
        let (original, copy, name_of_copy) = match self.direction {
            Direction::FromRedis => (theirs, ours, "the target"),
            Direction::ToRedis => (ours, theirs, "Redis"),
        };
        let lacking = BTreeSet::from_iter(
            original.iter().flatten().filter(|library| copy.iter().any(|of_one| !of_one.contains(library))),
        );
        self.differences.extend(lacking.into_iter().map(|[name, _]| {
            format!(
                "the function library {} is missing in {name_of_copy}, or has other code",
                format_name(name)
            )
        }));
        Ok(())
    }
}

/// The name and the code of each function library.
pub(crate) fn libraries(connection: &mut Connection) -> Result<Vec<[Vec<u8>; 2]>, Trouble> {
    let reply = connection.ask(&[b"FUNCTION", b"LIST", b"WITHCODE"])?;
    let of = |library| {
        ["library_name", "library_code"]
            .map(|name| field(library, name).and_then(bytes).unwrap_or_default().to_vec())
    };
    Ok(items(&reply).unwrap_or_default().iter().map(of).collect())
}
