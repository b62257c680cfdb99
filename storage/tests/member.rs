//! Members of a replica set: what a majority has is on every member, and nothing else is.

use std::{
    collections::HashMap,
    pin::pin,
    sync::{Arc, Mutex, mpsc},
    task::{Context, Wake},
};

use emberkeep_storage::{
    Condition, Engine, ErrorKind, Fsync, Lsn, Result, Write,
    internal::{Agree, random::Random, sim::choice::Choice, unconfirmed},
};

use crate::{
    follow::{lab_on, settings},
    lab::{Lab, seed_bytes, seeds, values},
};

/// Takes the place of the votes. The member with this term leads, and its groups are agreed.
#[derive(Debug, Default)]
struct Majority {
    term: u64,
    groups: Vec<Vec<u8>>,
    /// What happens to the next groups, the last one first. If it is empty, they are agreed.
    next: Vec<Fate>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Agreed,
    /// A majority has the group, but the leader does not learn it.
    AgreedSilently,
    Lost,
}

#[derive(Debug)]
struct Seat {
    majority: Arc<Mutex<Majority>>,
    term: Mutex<u64>,
}

impl Agree for Seat {
    fn agree(&self, _last: Lsn, frames: Vec<u8>) -> Result<()> {
        let mut majority = self.majority.lock().unwrap();
        if majority.term != *self.term.lock().unwrap() {
            return Err(unconfirmed());
        }
        let fate = majority.next.pop().unwrap_or(Fate::Agreed);
        if fate != Fate::Lost {
            majority.groups.push(frames);
        }
        if fate == Fate::Agreed { Ok(()) } else { Err(unconfirmed()) }
    }
}

struct Member {
    lab: Lab,
    engine: Engine,
    seat: Arc<Seat>,
}

struct Set {
    majority: Arc<Mutex<Majority>>,
    members: Vec<Member>,
    seed: u64,
}

impl Set {
    fn new(size: usize, seed: u64) -> Set {
        let majority = Arc::new(Mutex::new(Majority::default()));
        let mut set = Set { majority, members: Vec::new(), seed: 100 * seed };
        for _ in 0..size {
            let lab = Lab::new(settings(Fsync::Always));
            set.seed += 1;
            let engine = match set.members.first() {
                None => lab.open_replica_seeded(set.seed),
                Some(first) => lab.open_copy(first.engine.data_set().unwrap(), set.seed),
            };
            let member = set.seat(lab, engine.unwrap());
            set.members.push(member);
        }
        set
    }

    fn seat(&self, lab: Lab, engine: Engine) -> Member {
        let seat = Arc::new(Seat { majority: self.majority.clone(), term: Mutex::new(0) });
        engine.join(seat.clone());
        Member { lab, engine, seat }
    }

    /// Sends a member all agreed groups from the first one on, as after a power cut.
    fn catch_up(&self, member: usize) {
        let groups = self.majority.lock().unwrap().groups.clone();
        for group in &groups {
            self.members[member].engine.follow(group).unwrap();
        }
    }

    /// Makes this member the leader, with as many elections as that takes.
    fn elect(&mut self, member: usize) {
        loop {
            self.majority.lock().unwrap().term += 1;
            for member in &self.members {
                member.engine.resign(&|_| {}).unwrap();
            }
            self.catch_up(member);
            let Majority { term, .. } = *self.majority.lock().unwrap();
            *self.members[member].seat.term.lock().unwrap() = term;
            match self.members[member].engine.lead(term) {
                Err(e) if e.kind() == ErrorKind::Unconfirmed => {}
                led => return led.unwrap(),
            }
        }
    }

    /// The power fails at one member. Its disk keeps what `choice` says.
    fn cut(&mut self, member: usize, choice: &Choice) {
        let Member { lab, .. } = &self.members[member];
        let image = lab_on(lab.disk.image(lab.disk.op_count(), choice), &lab.clock, &lab.settings);
        self.seed += 1;
        let engine = image.open_replica_seeded(self.seed).unwrap();
        self.members[member] = self.seat(image, engine);
    }
}

#[test]
fn a_write_that_a_majority_may_not_have_is_of_unknown_outcome_and_gone_from_the_old_leader() {
    for fate in [Fate::Lost, Fate::AgreedSilently] {
        let mut set = Set::new(2, 1);
        set.elect(0);
        let old = set.members[0].engine.clone();
        old.put("a", Write::new(b"1")).unwrap().wait().unwrap();
        set.majority.lock().unwrap().next = vec![fate];
        // Two writes in one group, and a read of the second.
        let first = old.put("a", Write::new(b"2")).unwrap();
        let second = old.put("b", Write::new(b"2")).unwrap();
        let read = old.get("b");
        for error in [first.wait().map(|_| ()), second.wait().map(|_| ()), read.wait().map(|_| ())]
            .map(Result::unwrap_err)
        {
            assert_eq!(error.kind(), ErrorKind::Unconfirmed, "{fate:?}");
        }
        assert_eq!(old.put("c", Write::new(b"3")).unwrap_err().kind(), ErrorKind::NotPrimary);

        set.elect(1);
        set.members[1].engine.put("d", Write::new(b"4")).unwrap().wait().unwrap();
        set.catch_up(0);
        let value = |key: &str| old.get(key).wait().unwrap().map(|entry| entry.value().unwrap().to_vec());
        let (a, b): (&[u8], _) = if fate == Fate::Lost { (b"1", None) } else { (b"2", Some(b"2".to_vec())) };
        assert_eq!((value("a").unwrap(), value("b")), (a.to_vec(), b), "{fate:?}");
        assert_eq!(values(&old), values(&set.members[1].engine));
    }
}

#[test]
fn one_answer_that_rests_on_a_lost_write_holds_back_all_that_wait_with_it() {
    let mut set = Set::new(1, 2);
    set.elect(0);
    let engine = set.members[0].engine.clone();
    set.majority.lock().unwrap().next = vec![Fate::Lost];
    let mut barrier = Default::default();
    engine.put("a", Write::new(b"1")).unwrap().defer(&mut barrier);
    assert!(engine.wait_for(barrier).wait().is_err());
    // Member 0 leads again, with higher LSNs.
    set.elect(0);
    engine.put("b", Write::new(b"2")).unwrap().defer(&mut barrier);
    assert_eq!(engine.wait_for(barrier).wait().unwrap_err().kind(), ErrorKind::Unconfirmed);
    assert!(engine.put("c", Write::new(b"2")).unwrap().wait().is_ok());
}

#[test]
fn a_snapshot_never_holds_a_lost_write() {
    let mut set = Set::new(1, 3);
    set.elect(0);
    let engine = set.members[0].engine.clone();
    engine.put("a", Write::new(b"1")).unwrap().wait().unwrap();
    set.majority.lock().unwrap().next = vec![Fate::Lost];
    drop(engine.put("b", Write::new(b"lost")).unwrap());
    assert_eq!(engine.checkpoint().unwrap_err().kind(), ErrorKind::Unconfirmed);
    set.elect(0);
    engine.checkpoint().unwrap();
    set.cut(0, &Choice::None);
    set.catch_up(0);
    assert!(!values(&set.members[0].engine).contains_key("b"));
}

/// The index holds a lost write until the member follows another leader. A snapshot taken before that kept the write for good.
#[test]
fn no_snapshot_is_taken_between_a_loss_and_the_next_leader() {
    let mut set = Set::new(1, 4);
    set.elect(0);
    let engine = set.members[0].engine.clone();
    set.majority.lock().unwrap().next = vec![Fate::Lost];
    assert!(engine.put("a", Write::new(b"lost")).unwrap().wait().is_err());
    assert_eq!(engine.checkpoint().unwrap_err().kind(), ErrorKind::Unconfirmed);
}

/// A leader that has lost its majority for a while leads again in the same term.
#[test]
fn a_member_that_leads_twice_in_a_term_uses_no_number_twice() {
    let mut set = Set::new(1, 5);
    set.elect(0);
    let engine = set.members[0].engine.clone();
    let kept = engine.put("a", Write::new(b"1")).unwrap().wait().unwrap().lsn;
    set.majority.lock().unwrap().next = vec![Fate::Lost];
    let lost = engine.put("a", Write::new(b"lost")).unwrap();
    let lost_lsn = lost.lsn();
    assert!(lost.wait().is_err());
    engine.resign(&|_| {}).unwrap();
    let term = set.majority.lock().unwrap().term;
    engine.lead(term).unwrap();
    let next = engine.put("a", Write::new(b"2")).unwrap().wait().unwrap().lsn;
    assert!(kept < lost_lsn && lost_lsn < next, "{kept} {lost_lsn} {next}");
    assert_eq!(next.term(), term);
}

/// One member whose last segment has no frames, and cannot be continued. The majority has the lost key "a".
fn set_with_an_emptied_segment() -> Set {
    let mut set = Set::new(1, 1);
    set.elect(0);
    // This node has no spare yet, so it begins a segment after each unclean stop.
    set.cut(0, &Choice::All);
    set.elect(0);
    set.members[0].engine.put("a", Write::new(b"1")).unwrap().wait().unwrap();
    set.cut(0, &Choice::None);
    assert_eq!(values(&set.members[0].engine).len(), 0);
    set
}

/// Regression: the new segment named itself as its predecessor, so the next startup refused the log.
#[test]
fn a_segment_that_a_power_cut_has_emptied_can_be_begun_again() {
    let mut set = set_with_an_emptied_segment();
    set.catch_up(0);
    set.members[0].engine.sync_log().unwrap();
    set.cut(0, &Choice::None);
    assert_eq!(values(&set.members[0].engine)["a"], b"1");
}

/// Regression: it kept the replaced file, and reported a damaged log.
#[test]
fn a_reader_in_an_emptied_segment_continues_in_the_one_that_replaces_it() {
    let set = set_with_an_emptied_segment();
    let engine = &set.members[0].engine;
    let emptied = engine.agreed_position();
    let (mut early, mut frames) = (engine.read_log(emptied).unwrap(), Vec::new());
    set.catch_up(0);
    engine.sync_log().unwrap();
    early.read(&mut frames, 1 << 20).unwrap();
    assert_ne!(early.position(), emptied);
    assert_eq!(early.position(), engine.agreed_position());
}

/// Leaders change, groups are lost, the power fails at members, snapshots are taken.
#[test]
fn what_was_acknowledged_is_on_every_member_after_random_elections_and_faults() {
    for seed in seeds(40) {
        let mut random = Random::from_seed(seed_bytes(seed));
        let mut below = |n: usize| (random.next_u64() % n as u64) as usize;
        let mut set = Set::new(3, seed);
        // The possible values of a key: the last acknowledged one first, then those of unknown outcome.
        let mut may_hold: HashMap<String, Vec<Option<Vec<u8>>>> = HashMap::new();
        let mut leader = below(3);
        set.elect(leader);
        for step in 0..300_u64 {
            let engine = &set.members[leader].engine;
            match below(40) {
                0 => {
                    leader = below(3);
                    set.elect(leader);
                }
                1 => {
                    let choice = [Choice::None, Choice::All, Choice::Seeded(step)][below(3)].clone();
                    let member = below(3);
                    set.cut(member, &choice);
                    if member == leader {
                        leader = below(3);
                        set.elect(leader);
                    }
                }
                2 => {
                    let fate = [Fate::Lost, Fate::AgreedSilently][below(2)];
                    set.majority.lock().unwrap().next.push(fate);
                }
                3 => drop(engine.checkpoint()),
                4 => set.catch_up((leader + 1 + below(2)) % 3),
                5 => drop(set.members[below(3)].engine.step()),
                _ => {
                    let key = format!("k{}", below(20));
                    let value = (below(5) > 0).then(|| vec![step as u8; below(700)]);
                    let wrote = match &value {
                        Some(value) => {
                            engine.put(key.as_str(), Write::new(value)).map(|put| put.wait().map(|_| ()))
                        }
                        None => engine
                            .delete(key.as_str(), Condition::Always, None)
                            .map(|delete| delete.wait().map(|_| ())),
                    };
                    let may_hold = may_hold.entry(key).or_insert_with(|| vec![None]);
                    match wrote {
                        Ok(Ok(())) => *may_hold = vec![value],
                        Ok(Err(e)) if e.kind() == ErrorKind::Unconfirmed => {
                            may_hold.push(value);
                            leader = below(3);
                            set.elect(leader);
                        }
                        other => panic!("seed={seed} step={step}: {other:?}"),
                    }
                }
            }
        }
        set.majority.lock().unwrap().next.clear();
        set.elect(leader);
        let at_leader = values(&set.members[leader].engine);
        for (key, may_hold) in &may_hold {
            let holds = at_leader.get(key).cloned();
            assert!(may_hold.contains(&holds), "seed={seed} key={key}");
        }
        for member in 0..3 {
            if member != leader {
                set.catch_up(member);
            }
            set.members[member].engine.check();
            assert_eq!(values(&set.members[member].engine), at_leader, "seed={seed} member={member}");
            set.members[member].engine.close().unwrap();
        }
    }
}

#[test]
fn groups_that_are_proposed_ahead_are_written_or_lost_in_order() {
    let mut set = Set::new(2, 6);
    set.elect(0);
    let engine = set.members[0].engine.clone();
    let proposed = || set.majority.lock().unwrap().groups.len();
    let (mut stored, before) = (engine.stats().appended, proposed());
    set.majority.lock().unwrap().next = vec![Fate::Lost, Fate::AgreedSilently, Fate::Agreed];
    let [first, second, third] = ["a", "b", "c"].map(|key| {
        let put = engine.put(key, Write::new(b"1")).unwrap();
        let count = proposed();
        engine.propose_ahead(Lsn(stored.0 - 1)).unwrap();
        assert_eq!(proposed(), count, "the last group is not stored yet");
        engine.propose_ahead(std::mem::replace(&mut stored, put.lsn())).unwrap();
        put
    });
    assert_eq!(proposed(), before + 2);
    assert!(engine.stats().durable < first.lsn(), "nothing was written meanwhile");
    first.wait().unwrap();
    for lost in [third, second] {
        assert_eq!(lost.wait().unwrap_err().kind(), ErrorKind::Unconfirmed);
    }

    set.elect(1);
    set.catch_up(0);
    assert_eq!(["a", "b", "c"].map(|key| values(&engine).contains_key(key)), [true, true, false]);
    assert_eq!(values(&engine), values(&set.members[1].engine));
}

#[test]
fn a_group_is_proposed_inline_only_if_no_other_is_in_flight() {
    let mut set = Set::new(1, 7);
    set.elect(0);
    let engine = &set.members[0].engine;
    let before = set.majority.lock().unwrap().groups.len();
    let proposed =
        || engine.propose_inline(None).map(|()| set.majority.lock().unwrap().groups.len() - before).unwrap();
    let first = engine.put("a", Write::new(b"1")).unwrap();
    assert_eq!(proposed(), 1);
    let second = engine.put("b", Write::new(b"1")).unwrap();
    assert_eq!(proposed(), 1);
    first.wait().unwrap();
    assert_eq!(proposed(), 2);
    second.wait().unwrap();
}

/// A loss woke the reader and dropped its waker, so a watcher slept through the frames of the next leader.
#[test]
fn a_log_reader_is_woken_by_the_first_frame_after_a_loss() {
    struct Sends(mpsc::Sender<()>);
    impl Wake for Sends {
        fn wake(self: Arc<Self>) {
            self.0.send(()).ok();
        }
    }
    let mut set = Set::new(1, 9);
    set.elect(0);
    let engine = set.members[0].engine.clone();
    let mut log = engine.read_log(engine.position().wait().unwrap()).unwrap();
    let (sender, wakes) = mpsc::channel();
    let (waker, mut ready) = (Arc::new(Sends(sender)).into(), pin!(log.ready()));
    let mut is_ready = || ready.as_mut().poll(&mut Context::from_waker(&waker)).is_ready();
    assert!(!is_ready());
    set.majority.lock().unwrap().next = vec![Fate::Lost];
    engine.put("a", Write::new(b"1")).unwrap().wait().unwrap_err();
    wakes.try_iter().for_each(|()| assert!(!is_ready()));
    set.elect(0);
    assert!(wakes.try_recv().is_ok() && is_ready());
}

#[test]
fn abandoned_waits_fail_and_the_member_keeps_the_write_and_leads_again() {
    let mut set = Set::new(1, 10);
    set.elect(0);
    let engine = set.members[0].engine.clone();
    engine.put("written", Write::new(b"1")).unwrap().wait().unwrap();
    let stuck = engine.put("stuck", Write::new(b"1")).unwrap();
    engine.abandon_waits();
    assert_eq!(stuck.wait().unwrap_err().kind(), ErrorKind::Unconfirmed);
    assert_eq!(engine.get("stuck").wait().unwrap_err().kind(), ErrorKind::Unconfirmed);
    assert!(engine.get("written").wait().unwrap().is_some());
    engine.resign(&|_| {}).unwrap();
    set.elect(0);
    assert!(engine.get("stuck").wait().unwrap().is_some());
    engine.put("later", Write::new(b"1")).unwrap().wait().unwrap();
}
