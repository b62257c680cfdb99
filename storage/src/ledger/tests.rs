//! The ledger on a disk whose power may fail at every operation.

use super::{spares::SPARES_MAX, *};
use crate::format::ledger::longest_write_in;
use crate::sim::{
    choice::{Choice, Plan},
    disk::SimDisk,
    faults::{Call, Effect, Errno, Fault},
};
use crate::tests::{is_full_size, seeds};

const DIR: &str = "/data";
/// Room for a few small records.
const SMALL: u64 = 2048;

fn open(disk: &SimDisk) -> Result<(Ledger, Found)> {
    Ledger::open_with(Arc::new(disk.clone()), Path::new(DIR), SMALL, 0x5eed)
}

fn empty_disk() -> SimDisk {
    let disk = SimDisk::new();
    disk.create_dir(Path::new(DIR)).unwrap();
    // The directory is there from the first operation on.
    disk.image(disk.op_count(), &Choice::All)
}

fn entry(index: u64, len: usize) -> Entry {
    let bytes = (0..len).map(|i| (index as usize * 31 + i * 7) as u8).collect::<Vec<_>>();
    Entry { place: Place { term: 1 + index / 10, index }, bytes: bytes.into() }
}

fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
    indexes.map(|index| entry(index, 50)).collect()
}

fn indexes(found: &Found) -> Vec<u64> {
    found.entries.iter().map(|entry| entry.place.index).collect()
}

fn segments(disk: &SimDisk) -> Vec<(PathBuf, u64)> {
    let mut files = disk.tree();
    files.retain(|(path, _)| path.extension().is_some_and(|ending| ending == "wal"));
    files
}

#[test]
fn restarts_on_a_nearly_full_disk_continue_in_short_segments() {
    let (disk, segment_bytes) = (empty_disk(), 64 << 10);

    for index in 1..=5 {
        let (mut ledger, found) =
            Ledger::open_with(Arc::new(disk.clone()), Path::new(DIR), segment_bytes, 1).unwrap();
        assert_eq!(indexes(&found), Vec::from_iter(1..index));
        ledger.append(&[entry(index, 100)]).unwrap();
        disk.set_capacity(Some(disk.tree().iter().map(|(_, len)| len).sum::<u64>() + segment_bytes / 2));
    }
}

#[test]
fn the_reserve_takes_short_and_long_records_after_other_files_have_filled_the_disk() {
    let disk = empty_disk();
    let open = || Ledger::open_with(Arc::new(disk.clone()), Path::new(DIR), 64 << 10, 1).unwrap();
    let (mut ledger, _) = open();
    ledger.spares.files_min = 5;
    ledger.spares.fill_reserve(ledger.segments.len(), 0);
    disk.set_capacity(Some(disk.tree().iter().map(|(_, len)| len).sum()));
    for (index, len) in (1..).zip([60_000, 60_000, 100_000, 60_000]) {
        ledger.append(&[entry(index, len)]).unwrap();
    }
    assert_eq!(ledger.append(&[entry(5, 60_000)]).unwrap_err().kind(), ErrorKind::DiskFull);
    drop(ledger);
    assert_eq!(indexes(&open().1), [1, 2, 3, 4]);
}

#[test]
fn a_reserved_file_is_used_only_on_a_full_disk_and_is_freed_by_a_start() {
    let disk = empty_disk();
    let used = || disk.tree().iter().map(|(_, len)| len).sum::<u64>();
    let (mut ledger, _) = open(&disk).unwrap();
    ledger.reserve(100_000).unwrap();
    ledger.append(&[entry(1, 100_000)]).unwrap();
    disk.set_capacity(Some(used()));
    assert_eq!(ledger.reserve(20 << 20).unwrap_err().kind(), ErrorKind::DiskFull);
    ledger.append(&[entry(2, 100_000)]).unwrap();
    ledger.append(&[entry(3, 10)]).unwrap();
    assert_eq!(ledger.reserved(), 0);
    disk.set_capacity(None);
    let before = used();
    ledger.reserve(100_000).unwrap();
    drop(ledger);
    assert_eq!((indexes(&open(&disk).unwrap().1), used()), (vec![1, 2, 3], before));
}

#[test]
fn a_backlog_of_long_records_leaves_spare_segments_for_a_disk_that_then_fills() {
    let disk = empty_disk();
    let (mut ledger, _) = Ledger::open_with(Arc::new(disk.clone()), Path::new(DIR), 64 << 10, 1).unwrap();
    ledger.spares.files_min = FILES_MIN;
    ledger.spares.fill_reserve(ledger.segments.len(), 0);
    ledger.reserve(100_000).unwrap();
    // Each short record begins a segment, which stays nearly empty.
    for (index, len) in (1..=12).zip([10, 100_000].into_iter().cycle()) {
        ledger.append(&[entry(index, len)]).unwrap();
    }
    disk.set_capacity(Some(disk.tree().iter().map(|(_, len)| len).sum()));
    for index in 13..=14 {
        ledger.append(&[entry(index, 60_000)]).unwrap();
    }
    ledger.append(&[entry(15, (reserve_len(100_000) - 1000) as usize)]).unwrap();
}

#[test]
fn a_short_record_leaves_the_reserved_file_alone_while_a_short_segment_fits() {
    let (disk, segment_bytes) = (empty_disk(), 64 << 10);
    let (mut ledger, _) =
        Ledger::open_with(Arc::new(disk.clone()), Path::new(DIR), segment_bytes, 1).unwrap();
    ledger.reserve(100_000).unwrap();
    disk.set_capacity(Some(disk.tree().iter().map(|(_, len)| len).sum::<u64>() + segment_bytes / 2));
    ledger.append(&[entry(1, 65_000)]).unwrap();
    ledger.append(&[entry(2, 1000)]).unwrap();
    ledger.append(&[entry(3, (reserve_len(100_000) - 500) as usize)]).unwrap();
}

#[test]
fn the_longest_write_for_some_disk_space_has_a_reserve_that_just_fits() {
    for disk_bytes in [8 << 20, (20 << 20) - 1, 20 << 20, (100 << 20) + 1] {
        let longest = longest_write_in(disk_bytes);
        assert!(reserve_len(longest) <= disk_bytes && reserve_len(longest + 1) > disk_bytes, "{disk_bytes}");
    }
}

// ---- against a model ----

#[derive(Clone, Debug)]
enum Step {
    Save(Vec<u8>),
    /// The first index, and the length of each entry.
    Append(u64, Vec<usize>),
    Truncate(Option<u64>),
    Purge(Place),
    Restart,
}

/// The model: what a ledger must hold.
#[derive(Clone, Debug, Default)]
struct Model {
    found: Found,
    last: Option<u64>,
}

impl Model {
    fn draw(&self, random: &mut Random) -> Step {
        let last = self.last.unwrap_or(0);
        let near = |random: &mut Random, back: u64| (last + 2).saturating_sub(random.below(back));
        match random.below(20) {
            0..=1 => Step::Save(vec![random.next_u64() as u8; random.below(700) as usize]),
            2..=4 => Step::Truncate((random.below(8) > 0).then(|| near(random, 6))),
            5..=7 => Step::Purge(Place { term: random.below(3), index: near(random, 9) }),
            8 => Step::Restart,
            _ => {
                let first = self.last.map_or(random.below(2), |last| last + 1);
                let len = if random.below(12) == 0 { SMALL + 100 } else { 200 };
                let count = 1 + random.below(3);
                Step::Append(first, (0..count).map(|_| random.below(len) as usize).collect())
            }
        }
    }

    fn apply(&mut self, step: &Step) {
        let purged = self.found.purged.map(|place| place.index);
        match step {
            Step::Save(state) => self.found.state = state.clone(),
            Step::Append(first, lens) => {
                self.found.entries.extend(made(*first, lens));
                self.last = Some(first + lens.len() as u64 - 1);
            }
            Step::Truncate(index) if *index < self.last => {
                self.found.entries.retain(|entry| Some(entry.place.index) <= *index);
                self.last = purged.max(*index);
            }
            Step::Purge(upto) if purged < Some(upto.index) => {
                self.found.purged = Some(*upto);
                self.found.entries.retain(|entry| entry.place.index > upto.index);
                self.last = self.last.max(Some(upto.index));
            }
            Step::Truncate(_) | Step::Purge(_) | Step::Restart => {}
        }
    }
}

fn made(first: u64, lens: &[usize]) -> Vec<Entry> {
    (first..).zip(lens).map(|(index, len)| entry(index, *len)).collect()
}

fn run(ledger: &mut Ledger, step: &Step) -> Result<()> {
    match step {
        Step::Save(state) => ledger.save_state(state),
        Step::Append(first, lens) => ledger.append(&made(*first, lens)),
        Step::Truncate(index) => ledger.truncate_after(*index),
        Step::Purge(upto) => ledger.purge(*upto),
        Step::Restart => Ok(()),
    }
}

/// Opens `disk`, which must hold one of `expected`, and runs random steps. Then cuts the power after
/// every operation of the disk, and repeats this on the possible images, `depth` times.
fn explore(disk: &SimDisk, expected: &[&Found], seed: u64, steps: usize, depth: usize, what: &str) {
    let (mut ledger, found) = open(disk).unwrap_or_else(|e| panic!("{what}: {e}"));
    assert!(expected.contains(&&found), "{what}: found={found:?} expected={expected:?}");
    let mut random = Random::from_seed(std::array::from_fn(|at| (seed >> (at % 8 * 8)) as u8));
    let mut model = Model { found: found.clone(), last: ledger.last };
    // For each step: the operation at which it ended, what is promised from then on, and the step.
    let mut promises = vec![(disk.op_count(), found, Step::Restart)];
    for _ in 0..steps {
        let step = model.draw(&mut random);
        if matches!(step, Step::Restart) {
            let (again, found) = open(disk).unwrap_or_else(|e| panic!("{what}: {e}"));
            assert_eq!(found, model.found, "{what}");
            ledger = again;
        }
        run(&mut ledger, &step).unwrap_or_else(|e| panic!("{what} {step:?}: {e}"));
        model.apply(&step);
        promises.push((disk.op_count(), model.found.clone(), step));
    }
    if depth == 0 {
        let (_, found) = open(&disk.after_kill()).unwrap_or_else(|e| panic!("{what}: {e}"));
        assert_eq!(found, model.found, "{what}");
        return;
    }
    let plan = Plan { exhaustive_max: 8, class_max: 1, seeded: 2, garbage: 2, unsafe_overwrite: 0, seed };
    for point in disk.crash_points() {
        let next = promises.partition_point(|(from, ..)| *from <= point.k());
        let (during, allowed) = match next {
            // The outcome of an interrupted step is decided when an open has returned.
            0 => (&Step::Restart, expected.to_vec()),
            next if next == promises.len() => (&Step::Restart, vec![&promises[next - 1].1]),
            next => (&promises[next].2, vec![&promises[next - 1].1, &promises[next].1]),
        };
        for (n, choice) in point.choices(&plan).into_iter().enumerate() {
            let image = point.image(&choice);
            let seed = seed.wrapping_mul(31).wrapping_add(point.k() * 7 + n as u64);
            let what = format!("{what} k={} choice={choice} during {during:?}", point.k());
            explore(&image, &allowed, seed, 3, depth - 1, &what);
        }
    }
}

#[test]
fn what_was_promised_is_there_after_a_power_cut_at_any_operation() {
    for seed in seeds(12) {
        explore(&empty_disk(), &[&Found::default()], seed, 25, 1, &format!("seed={seed}"));
    }
}

#[test]
fn a_power_cut_soon_after_another_one_does_no_harm_either() {
    for seed in seeds(2).map(|seed| seed + 100) {
        explore(&empty_disk(), &[&Found::default()], seed, 5, 2, &format!("seed={seed}"));
    }
}

// ---- what a call costs ----

#[test]
fn a_small_append_costs_one_write_and_one_sync_and_a_long_file_is_not_grown() {
    let disk = empty_disk();
    let (mut ledger, _) = open(&disk).unwrap();
    ledger.append(&entries(1..=1)).unwrap();
    let counts = || [Call::AnyChange, Call::Write, Call::Sync].map(|call| disk.calls(call));
    let (before, files) = (counts(), disk.tree());
    ledger.append(&entries(2..=4)).unwrap();
    let after = counts();
    assert_eq!([0, 1, 2].map(|i| after[i] - before[i]), [2, 1, 1]);
    assert_eq!(disk.tree(), files);
}

#[test]
fn purged_segments_are_used_again_and_few_are_kept() {
    let disk = empty_disk();
    let (mut ledger, _) = open(&disk).unwrap();
    for index in 1..=200 {
        ledger.append(&[entry(index, 300)]).unwrap();
    }
    let many = segments(&disk).len();
    assert!(many > 30, "{many}");
    ledger.purge(Place { term: 1, index: 199 }).unwrap();
    assert_eq!(segments(&disk).len(), 1 + SPARES_MAX);
    let created = disk.calls(Call::Create);
    for index in 201..=300 {
        ledger.append(&[entry(index, 300)]).unwrap();
        ledger.purge(Place { term: 1, index: index - 3 }).unwrap();
    }
    assert_eq!(disk.calls(Call::Create), created);
    assert_eq!(indexes(&open(&disk).unwrap().1), [298, 299, 300]);
}

#[test]
fn a_record_longer_than_a_segment_has_a_file_of_its_own_until_it_is_purged() {
    let disk = empty_disk();
    let (mut ledger, _) = open(&disk).unwrap();
    ledger.append(&[entry(0, 10), entry(1, 3 * SMALL as usize)]).unwrap();
    ledger.append(&[entry(2, 10)]).unwrap();
    assert!(segments(&disk).iter().any(|(_, len)| *len > 3 * SMALL));
    assert_eq!(open(&disk.after_kill()).unwrap().1.entries[1], entry(1, 3 * SMALL as usize));
    ledger.purge(Place { term: 1, index: 1 }).unwrap();
    assert!(segments(&disk).iter().all(|(_, len)| *len == SMALL));
}

// ---- what is refused ----

#[test]
fn only_entries_that_continue_are_taken() {
    let disk = empty_disk();
    let (mut ledger, _) = open(&disk).unwrap();
    let refused = |ledger: &mut Ledger, entries: &[Entry]| {
        assert_eq!(ledger.append(entries).unwrap_err().kind(), ErrorKind::Invalid);
    };
    refused(&mut ledger, &entries(2..=2));
    refused(&mut ledger, &[entry(1, 1), entry(3, 1)]);
    ledger.append(&entries(1..=2)).unwrap();
    refused(&mut ledger, &entries(2..=2));
    refused(&mut ledger, &entries(4..=4));
    ledger.purge(Place { term: 1, index: 9 }).unwrap();
    refused(&mut ledger, &entries(3..=3));
    ledger.append(&entries(10..=11)).unwrap();
    ledger.save_state(&vec![0; STATE_LEN_MAX]).unwrap();
    assert_eq!(ledger.save_state(&vec![0; STATE_LEN_MAX + 1]).unwrap_err().kind(), ErrorKind::Invalid);
    let (_, found) = open(&disk.after_kill()).unwrap();
    assert_eq!((indexes(&found), found.state.len()), (vec![10, 11], STATE_LEN_MAX));
}

#[test]
fn after_a_failed_write_or_sync_everything_is_refused_with_the_first_cause() {
    // After a failed sync the page cache still shows the entry. It counts only if the disk gets it after all.
    let cases = [
        (Call::Write, Effect::Fail(Errno::IO), vec![1, 2]),
        (Call::Sync, Effect::Fail(Errno::IO), vec![1, 2, 3]),
        (Call::Sync, Effect::DropDirty, vec![1, 2]),
    ];
    for (call, effect, left) in cases {
        let disk = empty_disk();
        let (mut ledger, _) = open(&disk).unwrap();
        ledger.append(&entries(1..=2)).unwrap();
        disk.arm(Fault::next(call, effect));
        let first = ledger.append(&entries(3..=3)).unwrap_err();
        let changes = disk.calls(Call::AnyChange);
        for error in [
            ledger.append(&[]).unwrap_err(),
            ledger.append(&entries(3..=3)).unwrap_err(),
            ledger.truncate_after(None).unwrap_err(),
            ledger.purge(Place::default()).unwrap_err(),
            ledger.save_state(b"").unwrap_err(),
        ] {
            assert_eq!((error.kind(), error.to_string()), (ErrorKind::Halted, first.to_string()));
        }
        assert_eq!(disk.calls(Call::AnyChange), changes);
        assert_eq!(indexes(&open(&disk.after_kill()).unwrap().1), left, "{call:?} {effect:?}");
    }
}

#[test]
fn an_append_whose_segment_has_no_room_for_its_name_may_be_repeated() {
    // The refused record needs a usual segment or a longer one. The next record would fit into the old segment.
    for (refused, next) in [(1500, 1500), (1500, 10), (5000, 5000), (5000, 10)] {
        let disk = empty_disk();
        let (mut ledger, _) = open(&disk).unwrap();
        ledger.append(&[entry(1, 1000)]).unwrap();
        disk.arm(Fault::next(Call::Rename, Effect::Fail(Errno::NOSPC)).from_then_on());
        for _ in 0..3 {
            assert_eq!(ledger.append(&[entry(2, refused)]).unwrap_err().kind(), ErrorKind::DiskFull);
        }
        disk.disarm();
        assert_eq!(indexes(&open(&disk.after_kill()).unwrap().1), [1]);
        let all = [entry(1, 1000), entry(2, next), entry(3, 10)];
        ledger.append(&all[1..2]).unwrap();
        ledger.append(&all[2..]).unwrap();
        assert_eq!(open(&disk.image(disk.op_count(), &Choice::None)).unwrap().1.entries, all);
    }
}

// ---- damage ----

/// Several segments, a truncation, purged entries, and a state that was saved last.
fn full_disk() -> (SimDisk, Found) {
    let disk = empty_disk();
    let (mut ledger, _) = open(&disk).unwrap();
    for index in 1..=30 {
        ledger.append(&[entry(index, 100)]).unwrap();
    }
    ledger.truncate_after(Some(27)).unwrap();
    ledger.purge(Place { term: 2, index: 15 }).unwrap();
    let (mut ledger, _) = open(&disk).unwrap();
    ledger.append(&entries(28..=30)).unwrap();
    ledger.save_state(b"vote").unwrap();
    let (_, found) = open(&disk.after_kill()).unwrap();
    assert_eq!((indexes(&found), &found.state[..]), ((16..=30).collect(), &b"vote"[..]));
    (disk, found)
}

#[test]
fn sampled_bit_flips_are_found_or_harmless() {
    let (disk, expected) = full_disk();
    let mut refused = 0;
    for (path, len) in disk.tree() {
        let bits = (0..len.min(SMALL)).flat_map(|offset| (0..8).map(move |bit| (offset, bit)));
        for (offset, bit) in bits.filter(|(offset, bit)| is_full_size() || *bit == offset * 5 % 8) {
            let damaged = disk.after_kill();
            damaged.flip_bit(&path, offset, bit as u8);
            match open(&damaged) {
                Ok((_, found)) => assert_eq!(found, expected, "{} offset={offset} bit={bit}", path.display()),
                Err(e) => {
                    refused += 1;
                    let at = e.place().map(|place| place.file.clone());
                    let is_named = e.kind() == ErrorKind::Unsupported || at.as_ref() == Some(&path);
                    assert!(is_named, "{} offset={offset} bit={bit}: {e}", path.display());
                }
            }
        }
    }
    assert!(refused > 2000, "{refused}");
}

#[test]
fn a_record_behind_it_proves_that_damage_is_no_torn_append() {
    let disk = empty_disk();
    let (mut ledger, _) = open(&disk).unwrap();
    let mut ends = Vec::new();
    for index in 1..=4 {
        ledger.append(&[entry(index, 100)]).unwrap();
        ends.push(ledger.state.end.offset);
    }
    let path = ledger.path(1);
    for offset in [ends[1], ends[1] + 17, ends[2] - 9] {
        let damaged = disk.after_kill();
        damaged.flip_bit(&path, offset, 3);
        let error = open(&damaged).unwrap_err();
        assert_eq!((error.kind(), error.place().unwrap().offset), (ErrorKind::Corrupt, ends[1]), "{error}");
    }
    // Damage to the last record looks like a torn append …
    let damaged = disk.after_kill();
    damaged.flip_bit(&path, ends[3] - 9, 3);
    assert_eq!(indexes(&open(&damaged).unwrap().1), [1, 2, 3]);
    // … until the state vouches for the record.
    ledger.save_state(b"").unwrap();
    disk.flip_bit(&path, ends[3] - 9, 3);
    assert_eq!(open(&disk).unwrap_err().place().unwrap().offset, ends[2]);
}

#[test]
fn a_missing_or_shortened_file_is_refused_and_nothing_is_changed() {
    let (disk, expected) = full_disk();
    for (path, len) in segments(&disk) {
        let number = file_name::parse_segment(path.file_name().unwrap().to_str().unwrap()).unwrap();
        let is_needed =
            number >= load_state(&disk, &Path::new(DIR).join(SET_DIR)).unwrap().unwrap().2.first_segment;
        let (gone, shorter) = (disk.after_kill(), disk.after_kill());
        gone.remove(&path);
        shorter.write_file(&path, &disk.read_file(&path).unwrap()[..len as usize - 8]);
        for damaged in [gone, shorter] {
            let files = damaged.tree();
            match open(&damaged) {
                Ok((_, found)) => assert!(!is_needed && found == expected, "{}", path.display()),
                Err(e) => {
                    assert!(is_needed && e.kind() == ErrorKind::Corrupt && damaged.tree() == files, "{e}")
                }
            }
        }
    }
}

#[test]
fn an_entry_that_holds_a_copy_of_the_ledger_is_no_proof_of_damage() {
    let disk = empty_disk();
    let (mut ledger, _) = open(&disk).unwrap();
    ledger.append(&entries(1..=4)).unwrap();
    let path = ledger.path(1);
    let copy = disk.read_file(&path).unwrap()[..500].to_vec();
    assert!(RecordHeader::decode(&copy[40..], LogPosition { segment: 1, offset: 40 }, Salt(0x5eed)).is_ok());
    let torn_at = ledger.state.end.offset;
    ledger.append(&[Entry { bytes: copy.into(), ..entry(5, 0) }]).unwrap();
    disk.flip_bit(&path, torn_at, 0);
    assert_eq!(indexes(&open(&disk).unwrap().1), [1, 2, 3, 4]);
}
