//! The comparison behind the fence: the functions, and the keys that never held still for `--verify`.
//!
//! Writes wait for it, so it has a deadline. It runs on a thread and connections of its own, smallest keys first, and is abandoned
//! at the deadline however long one request takes.

use std::{
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::internal::resp::Value as Reply;

use super::{
    sets::Sets,
    shards::Source,
    verify::{Comparison, Direction, Keys, Verified, select},
};
use crate::{
    text::decode64,
    tool::import::{connection::Trouble, name::format_name},
};

/// Keys are compared together while they have at most this size.
const GROUP_BYTES: u64 = 256 << 10;
const GROUP_KEYS: usize = 200;

pub(super) struct Busy {
    source: Source,
    sets: Sets,
    /// Groups of keys, each with its database.
    groups: Vec<(u32, Keys)>,
}

/// What was compared.
#[derive(Debug, Default)]
pub(super) struct Compared {
    pub keys: usize,
    /// The names of the items that were not compared before the deadline.
    pub left_out: Vec<String>,
}

impl Busy {
    /// Connects, and measures the keys. That need not wait for the fence.
    pub(super) fn prepare(
        source: &Source,
        sets: &Sets,
        verified: Option<&Verified>,
    ) -> Result<Busy, Trouble> {
        let (mut source, mut sets, mut sized) = (source.reopen()?, sets.fork(), Vec::new());
        sets.retrying(|_| Ok(()))?;
        let busy = Vec::from_iter(verified.iter().flat_map(|verified| &verified.busy));
        for of_db in busy.chunk_by(|one, next| one.0 == next.0) {
            let db = of_db[0].0;
            for shard in &mut source.shards {
                let keys = of_db.iter().filter_map(|(_, key)| decode64(key));
                let keys = Keys::from_iter(
                    keys.filter(|key| shard.slots.has(emberkeep_client::internal::slot_of(key))),
                );
                let connection = select(shard.connection()?, db)?;
                keys.iter().for_each(|key| connection.stage(&[b"MEMORY", b"USAGE", key]));
                let bytes = |reply| if let Reply::Int(bytes) = reply { bytes.unsigned_abs() } else { 0 };
                sized.extend(
                    connection.send()?.into_iter().zip(keys).map(|(reply, key)| (bytes(reply), db, key)),
                );
            }
        }
        Ok(Busy { source, sets, groups: grouped(sized) })
    }

    /// # Errors
    /// `Fatal` also for a difference.
    pub(super) fn compare(mut self, within: Duration) -> Result<Compared, Trouble> {
        let (deadline, groups, (tell, told)) =
            (Instant::now() + within, self.groups.clone(), mpsc::channel());
        thread::spawn(move || {
            let mut comparison = Comparison::new(&mut self.source, &mut self.sets, Direction::FromRedis);
            for group in [None].into_iter().chain(self.groups.into_iter().map(Some)) {
                let done = match group {
                    None => comparison.compare_functions(),
                    Some((db, keys)) => comparison.compare(db, keys),
                };
                if tell.send(done.map(|()| std::mem::take(&mut comparison.differences))).is_err() {
                    return;
                }
            }
        });
        let is_done = || match told.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(Ok(differences)) if differences.is_empty() => Ok(true),
            Ok(Ok(differences)) => Err(Trouble::fatal(differences.join("\n"))),
            Ok(Err(trouble)) => Err(trouble),
            Err(_) => Ok(false),
        };
        let (mut compared, mut is_in_time) = (Compared::default(), is_done()?);
        compared.left_out.extend((!is_in_time).then(|| "the functions".to_owned()));
        for (db, keys) in groups {
            is_in_time = is_in_time && is_done()?;
            match is_in_time {
                true => compared.keys += keys.len(),
                false => compared
                    .left_out
                    .extend(keys.iter().map(|key| format!("\"{}\" in database {db}", format_name(key)))),
            }
        }
        Ok(compared)
    }
}

/// Groups keys, given as size, database and name. Small keys come first, so that a large one delays none of them.
fn grouped(mut sized: Vec<(u64, u32, Vec<u8>)>) -> Vec<(u32, Keys)> {
    sized.sort_by_key(|(bytes, db, _)| (bytes / GROUP_BYTES, *db, *bytes));
    let (mut groups, mut sum) = (Vec::<(u32, Keys)>::new(), 0);
    for (bytes, db, key) in sized {
        sum += bytes;
        match groups.last_mut() {
            Some((own, keys)) if *own == db && sum <= GROUP_BYTES && keys.len() < GROUP_KEYS => {
                keys.push(key)
            }
            _ => {
                groups.push((db, vec![key]));
                sum = bytes;
            }
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_keys_are_compared_together_and_first() {
        let sized = [(9 << 20, 0, "huge"), (50, 1, "c"), (1 << 20, 1, "large"), (70, 0, "b"), (60, 0, "a")];
        let groups = grouped(sized.map(|(bytes, db, key)| (bytes, db, key.into())).into());
        let names =
            Vec::from_iter(groups.iter().map(|(_, keys)| String::from_utf8(keys.join(&b' ')).unwrap()));
        assert_eq!(names, ["a b", "c", "large", "huge"]);
    }
}
