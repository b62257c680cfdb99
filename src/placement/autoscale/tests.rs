//! The policy and the map in virtual time, on a platform that does at once what the metric asks.

use emberkeep_client::internal::{Address, SLOTS};

use super::*;
use crate::placement::{Advertised, target};

/// The limit of each set.
const MAX: u64 = 1_000_000;
const ROUND: Duration = Duration::from_secs(10);
const HOUR: u64 = 3600;

/// What clients do at one moment. Sizes are multiples of [`MAX`].
#[derive(Clone, Copy, Default)]
struct Demand {
    unevictable: f64,
    /// The size of one key on the first set.
    huge: f64,
    /// The size of the cached data, which is read uniformly.
    cached: f64,
}

struct World {
    settings: Autoscale,
    map: Map,
    scaling: Scaling,
    autoscaler: Autoscaler,
    now: Duration,
    /// The number of sets after each change.
    sizes: Vec<usize>,
}

fn pods(set: usize) -> Vec<Advertised> {
    let at = |pod, port| Address::new(format!("emberkeep-set-{pod}.emberkeep-nodes.default.svc"), port);
    (3 * set..3 * set + 3).map(|pod| Advertised { http: at(pod, 8080), resp: Some(at(pod, 6379)) }).collect()
}

impl World {
    fn new(sets: Option<RangeInclusive<usize>>) -> World {
        let (scaling, autoscaler, now, sizes) = Default::default();
        World {
            settings: Autoscale { sets, ..Autoscale::default() },
            map: Map::of_one("0".to_owned(), pods(0)),
            scaling,
            autoscaler,
            now,
            sizes,
        }
    }

    fn observe(&self, demand: Demand) -> Vec<Observed> {
        let observe = |(number, set): (u16, &Set)| {
            let share = set.slots.len() as f64 / f64::from(SLOTS);
            let [largest, spread, cached] = [
                if number == FIRST { demand.huge } else { 0.0 },
                demand.unevictable * share,
                demand.cached * share,
            ]
            .map(|size| (size * MAX as f64) as u64);
            let unevictable = MAX.min(largest + spread);
            let hits = [0.5, 1.0, 2.0, 4.0]
                .map(|factor| ((factor * MAX as f64 / cached as f64).min(1.0) * 1e6) as u32);
            let load = Load {
                fills: [
                    Some(Fill { max: MAX, used: MAX.min(unevictable + cached), unevictable, largest }),
                    None,
                    None,
                ],
                curve: Some(Curve { reads_per_minute: 10_000, hits_per_million: hits }),
                ..Load::default()
            };
            Observed {
                number,
                weight: set.weight,
                load,
                obstacle: (!self.map.moves.is_empty()).then_some("is moving keys"),
                ..Observed::default()
            }
        };
        self.map.by_address().into_iter().map(observe).collect()
    }

    fn round(&mut self, demand: Demand) -> Advice {
        self.now += ROUND;
        let (sets, epoch) = (self.observe(demand), self.map.epoch);
        let (advice, step) = self.autoscaler.decide(&self.settings, &self.scaling, &sets, self.now);
        step.into_iter().for_each(|step| self.scaling.apply(step, Some(&mut self.map)).unwrap());
        let running = self.map.nodes_for(self.scaling.wanted, 3) / 3;
        // The higher pods happen to join first.
        for set in (sets.len()..running).rev() {
            self.map.join(&format!("{set:032}"), 1, pods(set)).unwrap();
            self.scaling.follow(&self.map, &self.map);
        }
        assert_eq!(
            self.map.by_address().last().unwrap().1.nodes,
            pods(running - 1),
            "the metric covers every set"
        );
        self.map.moves.clone().into_keys().for_each(|id| assert!(self.map.complete(id)));
        if self.map.epoch > epoch {
            self.map.plan(|_, _| true);
        }
        self.sizes.extend(Some(self.map.sets.len()).filter(|size| *size != sets.len()));
        advice
    }

    /// `demand` gets the seconds since the call. Returns the last reason.
    fn run(&mut self, seconds: u64, demand: impl Fn(u64) -> Demand) -> String {
        (0..seconds)
            .step_by(ROUND.as_secs() as usize)
            .map(|second| self.round(demand(second)))
            .fold(String::new(), |_, advice| advice.reason)
    }
}

fn kept(unevictable: f64) -> Demand {
    Demand { unevictable, ..Demand::default() }
}

fn cached(cached: f64) -> Demand {
    Demand { cached, ..Demand::default() }
}

#[test]
fn neither_a_scan_nor_a_burst_nor_a_huge_key_adds_a_set() {
    let mut world = World::new(Some(1..=5));
    assert!(world.run(HOUR, |_| cached(1000.0)).contains("would add little"));
    world.run(HOUR, |second| cached(if second % 600 < 240 { 1.8 } else { 0.5 }));
    assert!(world.run(HOUR, |_| Demand { huge: 0.9, ..kept(0.05) }).contains("a single key"));
    assert_eq!(world.sizes, [0; 0]);
}

#[test]
fn a_cache_grows_until_its_hit_ratio_is_good_and_stays_while_it_is_full() {
    let mut world = World::new(Some(1..=5));
    world.run(5 * HOUR, |_| cached(2.9));
    world.run(5 * HOUR, |_| cached(1000.0));
    assert_eq!(world.sizes, [2, 3]);
    assert!(world.run(HOUR, |_| kept(9.0)).contains("the maximum is reached"));
    assert_eq!(world.sizes, [2, 3, 4, 5]);
}

#[test]
fn a_daily_load_cycle_causes_each_step_once_a_day_and_a_small_cycle_none() {
    let wave = |mean: f64, height: f64| {
        move |second: u64| {
            let [day, ripple] = [24 * HOUR, HOUR / 3]
                .map(|period| (second as f64 / period as f64 * std::f64::consts::TAU).cos());
            kept(mean - height * day + 0.05 * ripple)
        }
    };
    let mut world = World::new(Some(1..=5));
    world.run(72 * HOUR, wave(1.1, 0.9));
    assert_eq!(std::mem::take(&mut world.sizes), [2, 3, 2, 1].repeat(3));
    world.run(72 * HOUR, wave(0.8, 0.2));
    assert_eq!(world.sizes, [2]);
}

#[test]
fn without_a_range_the_autoscaler_only_advises() {
    let mut world = World::new(None);
    assert!(world.run(HOUR, |_| kept(0.9)).starts_with("One more set is needed, because"));
    world.map.join("1", 1, pods(1)).unwrap();
    world.map.plan(|_, _| true);
    assert!(world.run(HOUR, |_| kept(0.1)).starts_with("One set can go, because"));
    assert_eq!((world.map.nodes_for(1, 3), world.scaling), (6, Scaling::default()));
}

#[test]
fn the_highest_pods_drain_and_a_new_primary_cancels_that_if_the_keys_grow() {
    let mut world = World::new(Some(5..=5));
    world.run(HOUR, |_| kept(0.1));
    world.settings.sets = Some(1..=5);
    while world.scaling.drained.is_empty() {
        world.round(kept(0.1));
    }
    assert!(world.scaling.has_drained(2));
    let (mut scaling, mut without) = (world.scaling.clone(), world.map.clone());
    without.forget(2).unwrap();
    scaling.follow(&world.map, &without);
    assert!(!scaling.has_drained(2), "a forgotten set would delete its keys");
    world.autoscaler = Autoscaler::default();
    assert!(world.round(kept(4.5)).reason.contains("no longer fit"));
    assert_eq!(
        (world.map.sets[&2].weight, world.scaling.wanted, world.scaling.has_drained(2)),
        (1, 5, false)
    );
}

#[test]
fn the_set_that_was_drained_last_returns_first_also_if_another_has_new_volumes() {
    let mut world = World::new(Some(1..=3));
    world.run(3 * HOUR, |second| kept(if second < HOUR { 2.0 } else { 0.1 }));
    let World { scaling, map, .. } = &mut world;
    assert!(!scaling.recalls(2, map));
    scaling.wanted = 3;
    assert_eq!([2, 3].map(|set| scaling.recalls(set, map)), [true, false]);
    map.join("new", 1, pods(2)).unwrap();
    scaling.follow(map, map);
    assert!(scaling.recalls(2, map) && !scaling.has_drained(3));
}

#[test]
fn the_metric_covers_the_highest_pod_when_a_lower_member_or_set_is_removed() {
    let mut world = World::new(Some(1..=3));
    [1, 2].into_iter().for_each(|set| drop(world.map.join(&set.to_string(), 1, pods(set))));
    world.round(kept(0.1));
    world.map.report(FIRST, pods(0)[1..].to_vec());
    world.map.forget(2).unwrap();
    assert_eq!(world.map.nodes_for(world.scaling.wanted, 3), 9);
}

#[test]
#[ignore = "plans hundreds of moves: .ci/deep many_sets"]
fn a_hundred_sets_are_reached_step_by_step_and_their_map_fits() {
    let mut world = World::new(Some(1..=SETS_MAX));
    // The slots of a cluster that has grown to 98 sets, one at a time.
    let mut owners = vec![FIRST; SLOTS.into()];
    for set in 1..98 {
        world.map.join(&format!("{set:032}"), 1, pods(set)).unwrap();
        owners = target(&world.map.sets.keys().map(|number| (*number, 1)).collect(), &owners);
    }
    for (number, set) in &mut world.map.sets {
        set.slots = (0..SLOTS).filter(|slot| owners[usize::from(*slot)] == *number).collect();
    }
    world.run(HOUR, |_| kept(80.0));
    assert_eq!(world.sizes, [99, 100]);
    let (len, most) = (
        serde_json::to_vec(&world.map).unwrap().len(),
        world.map.sets.values().map(|set| set.slots.len()).max().unwrap(),
    );
    println!("result: the map has {len} bytes; the largest set has {most} slots");
    assert!(len < emberkeep_storage::internal::limits::CONFIG_LEN_MAX && most <= 173 && world.map.is_sound());
    world.run(HOUR, |_| kept(50.0));
    assert_eq!(world.map.sets.len(), SETS_MAX - 1);
}

/// A set whose memory is full to this percentage, with entries that cannot be evicted.
fn filled(number: u16, percent: u64) -> Observed {
    let fill = Fill { max: 100, used: percent, unevictable: percent, largest: 0 };
    let load = Load { fills: [Some(fill), None, None], ..Load::default() };
    Observed { number, weight: 1, load, ..Observed::default() }
}

/// Gives a set disks that hold this percentage of its memory limit.
fn on_disk(mut set: Observed, max: u64) -> Observed {
    set.load.disk = set.load.fills[0].map(|fill| Fill { max, ..fill });
    set
}

/// A full cache with these hit ratios, now and with twice the memory.
fn hitting(number: u16, percent: u32, doubled: u32) -> Observed {
    let fill = Fill { max: 100, used: 100, ..Fill::default() };
    let hits_per_million = [0, percent, doubled, 100].map(|percent| percent * 10_000);
    let curve = Some(Curve { reads_per_minute: 1000, hits_per_million });
    Observed { load: Load { fills: [Some(fill), None, None], curve, ..Load::default() }, ..filled(number, 0) }
}

/// The first step under a constant load, with its delay in seconds and the advised number of sets.
fn first_step(range: RangeInclusive<usize>, sets: &[Observed]) -> Option<(Step, u64, usize)> {
    let settings = Autoscale { sets: Some(range), ..Autoscale::default() };
    let (scaling, mut autoscaler) = (Scaling { wanted: sets.len(), drained: vec![] }, Autoscaler::default());
    (0..HOUR).step_by(10).find_map(|second| {
        let (advice, step) = autoscaler.decide(&settings, &scaling, sets, Duration::from_secs(HOUR + second));
        Some((step?, second, advice.sets))
    })
}

#[test]
fn a_step_follows_a_passed_threshold_after_its_delay() {
    for (sets, step) in [
        ([filled(1, 75), filled(2, 75)], None),
        ([filled(1, 75), filled(2, 76)], Some((Step::Want(3), 30, 3))),
        ([filled(1, 100), filled(2, 34)], Some((Step::Want(3), 30, 3))),
        ([on_disk(filled(1, 40), 50), filled(2, 40)], Some((Step::Want(3), 30, 3))),
        (
            [on_disk(filled(1, 70), 200), Observed { lacks_room: true, ..on_disk(filled(2, 0), 30) }],
            Some((Step::Want(3), 30, 3)),
        ),
        ([on_disk(filled(1, 70), 200), Observed { lacks_room: true, ..on_disk(filled(2, 0), 10) }], None),
        ([on_disk(filled(1, 20), 50), on_disk(filled(2, 20), 90)], None),
        ([on_disk(filled(1, 20), 90), on_disk(filled(2, 20), 50)], Some((Step::Drain(2), 1800, 1))),
        ([on_disk(filled(1, 70), 70), Observed { lacks_room: true, ..on_disk(filled(2, 0), 0) }], None),
        ([filled(1, 30), filled(2, 30)], None),
        ([filled(1, 30), filled(2, 29)], Some((Step::Drain(2), 1800, 1))),
        ([filled(2, 30), filled(1, 29)], None),
        ([hitting(1, 80, 83), hitting(2, 80, 83)], None),
        ([hitting(1, 80, 85), hitting(2, 80, 85)], Some((Step::Want(3), 300, 3))),
        ([hitting(1, 95, 100), hitting(2, 95, 100)], None),
    ] {
        assert_eq!(first_step(1..=5, &sets), step, "{sets:?}");
        assert_eq!(first_step(2..=2, &sets), None, "{sets:?}");
    }
}

#[test]
fn a_leaving_set_is_divided_by_weight_but_its_largest_key_is_not() {
    let mut sets = [Observed { weight: 3, ..filled(1, 10) }, filled(2, 10), filled(3, 50)];
    sets[2].load.fills[0].as_mut().unwrap().largest = 10;
    assert_eq!(fill_without_last(&sets), Some(0.5));
}

#[test]
fn a_drain_is_cancelled_only_by_a_full_receiver_a_lack_of_progress_or_an_operator() {
    let (mut map, mut scaling) = (Map::of_one("0".to_owned(), pods(0)), Scaling::default());
    map.join("1", 3, pods(1)).unwrap();
    assert!(scaling.is_empty());
    scaling.apply(Step::Drain(2), Some(&mut map)).unwrap();
    assert!(!scaling.is_empty());
    let leaving = || Observed { weight: 0, ..filled(2, 99) };
    for (sets, step) in [
        ([filled(1, 85), leaving()], None),
        ([filled(1, 86), leaving()], Some(Step::Keep(2, 3))),
        ([Observed { lacks_room: true, ..filled(1, 0) }, leaving()], Some(Step::Keep(2, 3))),
        ([filled(1, 86), Observed { obstacle: Some(SILENT), ..leaving() }], None),
        ([on_disk(filled(1, 45), 50), leaving()], Some(Step::Keep(2, 3))),
        (
            [filled(1, 0), Observed { obstacle: Some(SILENT), is_stuck: true, ..leaving() }],
            Some(Step::Keep(2, 3)),
        ),
        ([filled(1, 0), filled(2, 0)], Some(Step::Keep(2, 1))),
    ] {
        let (advice, found) = continue_step(&Autoscale::default(), &scaling, &sets).unwrap();
        assert_eq!((found, advice.sets), (step, if step.is_some() { 2 } else { 1 }), "{sets:?}");
    }
}

#[test]
fn each_drain_that_is_undone_doubles_the_wait_for_the_next() {
    let mut world = World::new(Some(1..=2));
    world.run(HOUR, |_| kept(1.0));
    let hours = [(); 3].map(|()| {
        let begun = world.now;
        while world.scaling.drained.is_empty() {
            world.round(kept(0.1));
        }
        assert!(world.round(kept(2.0)).reason.contains("no longer fit"));
        (world.now - begun).as_secs() / HOUR
    });
    assert_eq!(hours, [0, 1, 2]);
}

#[test]
fn a_range_of_sets_ascends_from_one_to_a_hundred() {
    assert_eq!(["1..100", "2 .. 2"].map(parse_sets), [Ok(1..=100), Ok(2..=2)]);
    assert!(["0..3", "3..2", "1..101", "3", "a..b"].iter().all(|text| parse_sets(text).is_err()));
}
