//! One member at a time gets a flipped bit or a truncated file, and loses its power while it heals. The set becomes whole by itself.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
    thread,
    time::Duration,
};

use emberkeep_storage::{Clock, Write, internal::sim::choice::Choice};

use super::{
    SETTLE_MAX, Set,
    member::{DIR, Death, Life},
    network::{Wire, id},
    on_settled_set, run_with, seeds,
};
use crate::{
    error::{Code, Error},
    node::role::{Decision, Formed, Membership},
    replica_set::healing::{DamagedMember, Healing},
};

/// The kinds of files, by a part of their path.
const KINDS: [&str; 5] = ["wal/00", "snap/", "MANIFEST", "set/0", "set/STATE"];
const WHOLE_WITHIN: Duration = Duration::from_secs(10);

impl Set {
    /// Kills a member, and gives it the file `ROLE` that a real startup writes.
    fn stop_for_damage(&mut self, at: usize) {
        self.end_member(at, &Death::Killed);
        let members =
            self.members.iter().map(|member| (member.start.hello.id, member.start.me.clone())).collect();
        let (id, set) = (self.members[at].start.hello.id, Some(Formed { members, founder: 0 }));
        let decision = Decision {
            membership: Some(Membership { id, set, ..Membership::default() }),
            ..Decision::default()
        };
        decision.save(&self.members[at].disk, Path::new(DIR)).unwrap();
    }

    fn files(&self, at: usize, kind: &str) -> Vec<(PathBuf, Vec<u8>)> {
        let (disk, prefix) = (&self.members[at].disk, format!("{DIR}/{kind}"));
        let paths = disk
            .tree()
            .into_iter()
            .map(|(path, _)| path)
            .filter(|path| path.to_string_lossy().starts_with(&prefix));
        paths.filter_map(|path| Some((path.clone(), disk.read_file(&path)?))).collect()
    }

    /// Damages one file of a kind, or all of them.
    fn damage(&mut self, at: usize, kind: &str) {
        let mut files = self.files(at, kind);
        if self.random.below(2) == 0 {
            files = vec![files.swap_remove(self.random.below(files.len() as u64) as usize)];
        }
        for (path, mut bytes) in files {
            let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64 + 1;
            let (offset, truncates) = (self.random.below(used) as usize, self.random.below(3) == 0);
            tracing::info!("damage in {path:?} of member {at}, offset={offset} truncates={truncates}");
            if truncates {
                bytes.truncate(offset)
            } else {
                bytes[offset] ^= 1 << self.random.below(8)
            }
            self.members[at].disk.write_file(path, &bytes);
        }
    }

    /// One startup up to the point where the member joins. False: it cannot heal yet.
    fn try_to_heal(&mut self, at: usize) -> Result<bool, Error> {
        let (member, dir) = (&self.members[at], Path::new(DIR));
        let pending = || {
            Decision::load(&member.disk, dir)
                .and_then(|decision| Healing::pending(&member.disk, dir, &decision))
        };
        if pending()?.is_none() {
            let Err(error) = member.open(None, self.random.next_u64(), &self.network) else {
                return Ok(true);
            };
            let mut damaged =
                DamagedMember::of(&member.disk, dir, error, member.clock.wall(), Some(Duration::ZERO))?;
            let wire = Wire {
                from: at,
                life: Arc::new(Life { is_alive: AtomicBool::new(true) }),
                network: self.network.clone(),
            };
            let Ok(retired) =
                self.network.courier.block_on(damaged.retire(&wire, &member.start.me.http, &[]))
            else {
                return Ok(false);
            };
            damaged.renew(retired, self.random.next_u64(), member.clock.wall())?;
        }
        pending()?.unwrap().set_aside(&member.disk, dir).map(|()| true)
    }

    /// Starts a damaged member until it runs, and cuts its power at any step of the first startups.
    fn start_damaged(&mut self, at: usize, mut power_cuts: u64) -> Result<(), Error> {
        for _ in 0..200 {
            let begun = self.members[at].disk.op_count();
            if !self.try_to_heal(at)? {
                thread::sleep(Duration::from_millis(200));
                continue;
            }
            let member = &mut self.members[at];
            if power_cuts == 0 {
                member.start.hello.id = Decision::load(&member.disk, Path::new(DIR))?.membership.unwrap().id;
                member.start.founds = None;
                return self.start(at).map_err(Error::invalid);
            }
            let step = begun + self.random.below(member.disk.op_count() - begun + 1);
            member.disk = member.disk.image(step, &Choice::Seeded(self.random.next_u64()));
            power_cuts -= 1;
        }
        Err(Error::invalid("no primary takes the vote of the damaged member"))
    }

    fn is_whole(&self) -> bool {
        let ids = self.members.iter().map(|member| member.start.hello.id).collect();
        let running = self.network.wires().running.clone();
        running.values().map(|member| &member.driver.inner().consensus).all(|consensus| {
            consensus.voters() == ids
                && consensus.members().len() == self.members.len()
                && consensus.is_settled_voter()
        })
    }

    fn suffer_damage(&mut self, kind: &str) -> Result<(), String> {
        let at = self.random.below(self.members.len() as u64) as usize;
        let engine = self.network.wires().running[&at].node.engine().clone();
        self.until(SETTLE_MAX, "no snapshot", |_| engine.checkpoint().is_ok())?;
        self.network.bursts.notify_waiters();
        thread::sleep(Duration::from_millis(200 + self.random.below(1000)));
        self.stop_for_damage(at);
        // Damage to the last record looks like a torn write, and rolls the disk back. That is safe once the others have a primary.
        self.until(SETTLE_MAX, "no primary", |set| kind != "set/0" || set.leader().is_some())?;
        let whole = self.members[at].disk.after_kill();
        self.damage(at, kind);
        let (damaged, power_cuts) = (self.files(at, ""), self.random.below(4));
        match self.start_damaged(at, power_cuts) {
            // The bit was in a version number. The operator has a backup.
            Err(error) if error.code() == Code::Unsupported && self.files(at, "") == damaged => {
                self.members[at].disk = whole;
                self.start(at)?;
            }
            started => started.map_err(|error| error.to_string())?,
        }
        if self.random.below(2) == 0 {
            thread::sleep(Duration::from_millis(self.random.below(500)));
            self.hand_over();
        }
        self.until(WHOLE_WITHIN, "the set is not whole", Set::is_whole)
    }
}

#[test]
#[ignore = "many seeds: .ci/run sets"]
fn a_set_heals_random_damage_in_each_kind_of_file_of_one_member() {
    seeds::check(seeds::many(10), |seed| {
        run_with(seed, None, id, |set| KINDS.iter().try_for_each(|kind| set.suffer_damage(kind)))
    });
}

#[test]
fn a_damaged_member_with_the_last_running_copy_of_a_write_changes_no_file_until_another_copy_is_back() {
    on_settled_set(5, |mut set| {
        let (size, primary) = (set.members.len(), set.leader().unwrap());
        let order: Vec<usize> = (0..size).map(|after| (primary + after) % size).collect();
        let (holders, others) = order.split_at(size / 2 + 1);
        others.iter().for_each(|at| set.end_member(*at, &Death::Killed));
        let engine = set.network.leaders()[0].node.engine().clone();
        engine.put("precious", Write::new(b"1")).unwrap().wait().unwrap();
        holders.iter().for_each(|at| set.stop_for_damage(*at));
        let at = holders[1];
        set.members[at].disk.flip_bit(&set.files(at, "set/0")[0].0, 80, 0);
        others.iter().for_each(|at| set.start(*at).unwrap());
        let before = set.files(at, "");
        assert!(set.start_damaged(at, 0).unwrap_err().detail().contains("no primary"));
        assert!(set.files(at, "") == before);

        holders.iter().filter(|holder| **holder != at).for_each(|holder| set.start(*holder).unwrap());
        set.start_damaged(at, 0).unwrap();
        set.until(WHOLE_WITHIN, "the set is not whole", Set::is_whole).unwrap();
        set.settle().unwrap();
        let healed = set.network.wires().running[&at].node.clone();
        assert!(healed.engine().get("precious").wait().unwrap().is_some());
        set.until(WHOLE_WITHIN, "more than the record and the damaged file stay", |set| {
            set.files(at, "lost/").len() == 2
        })
        .unwrap();
    });
}
