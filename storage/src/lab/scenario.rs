//! A scenario is three words that can be typed: a mode, a size, a seed. All else follows from it.

use std::{fmt, str::FromStr, time::Duration};

use crate::{
    random::Random,
    settings::{Codec, Eviction, Fsync, Settings},
    sim::choice::Plan,
};

use super::step::{Generator, Step};

/// Where the data lives on the simulated disk.
pub(crate) const DIR: &str = "/data";

/// The length of a workload, and the share of its images that is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// A dozen steps with little data: every possible image of a point is tried if there are at
    /// most 256, or 4,096 for every eighth seed.
    Small,
    /// Hundreds of steps with rotation, eviction and snapshots: images are sampled.
    Large,
}

/// What is run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// The mode of the engine.
    pub fsync: Fsync,
    /// The length.
    pub size: Size,
    /// Decides settings and steps.
    pub seed: u64,
    /// The indexes of the steps that are run; `None`: all.
    pub kept: Option<Vec<usize>>,
}

impl Scenario {
    /// All steps of this seed.
    pub fn new(fsync: Fsync, size: Size, seed: u64) -> Scenario {
        Scenario { fsync, size, seed, kept: None }
    }

    /// The `n`-th of the scenarios that belong to a seed: modes and sizes take turns.
    pub fn nth(seed: u64, n: u64) -> Scenario {
        let fsync = [Fsync::Always, Fsync::Interval, Fsync::Never, Fsync::Always][(n % 4) as usize];
        let size = if (n / 4).is_multiple_of(3) { Size::Large } else { Size::Small };
        Scenario::new(fsync, size, seed.wrapping_add(n))
    }

    /// The settings that the seed draws: everything small, so that rotation, eviction and the
    /// limits of the buffers happen soon.
    pub fn settings(&self) -> Settings {
        let mut draw = self.random(1);
        let mut below = |n: u64| draw.next_u64() % n;
        let bounded = below(3) > 0;
        Settings {
            fsync: self.fsync,
            fsync_interval: Duration::from_millis([10, 100, 1000][below(3) as usize]),
            allow_downgrade: below(4) == 0,
            max_items: bounded.then(|| 4 + below(30)),
            max_bytes: (below(4) == 0).then_some(64 << 10),
            eviction: if below(2) == 0 { Eviction::S3Fifo } else { Eviction::Lru },
            max_key_bytes: 64,
            max_value_bytes: 64 << 10,
            staging_bytes: [4 << 10, 16 << 10][below(2) as usize],
            checkpoint_bytes: 1 << 20,
            // Each snapshot prunes the log before it at once.
            replica_log_bytes: 0,
            stripes: Some([1, 4][below(2) as usize]),
            compress: [None, None, Some(Codec::Zstd), Some(Codec::Gzip)][below(4) as usize],
            compress_threshold: 64,
            // In a third of the scenarios segments grow.
            first_segment_bytes: 16 << 10,
            segment_bytes: [16 << 10, 16 << 10, 64 << 10][below(3) as usize],
            ..Settings::new(DIR)
        }
    }

    /// The steps, without those that are left out.
    pub fn steps(&self) -> Vec<Step> {
        self.steps_with_random().into_iter().map(|(step, _)| step).collect()
    }

    /// Whether a transaction on collections follows each step.
    pub fn has_collections(&self) -> bool {
        self.seed.is_multiple_of(5)
    }

    /// Whether the engine has a tier.
    pub(super) fn has_tier(&self) -> bool {
        self.seed % 7 == 6
    }

    /// The steps, each with the random numbers of its transactions. Those stay the same if other steps are left out.
    pub(super) fn steps_with_random(&self) -> Vec<(Step, Random)> {
        let mut random = self.random(3);
        let mut seed =
            || Random::from_seed([random.next_id(), random.next_id()].concat().try_into().expect("32 bytes"));
        let all: Vec<_> = self.all_steps().into_iter().map(|step| (step, seed())).collect();
        match &self.kept {
            Some(kept) => kept.iter().filter_map(|i| all.get(*i).cloned()).collect(),
            None => all,
        }
    }

    fn all_steps(&self) -> Vec<Step> {
        let mut generator = Generator {
            random: self.random(2),
            keys: if self.size == Size::Small { 5 } else { 60 },
            value_max: if self.size == Size::Small { 300 } else { 3000 },
            downgrade: self.settings().allow_downgrade,
        };
        let count = match self.size {
            Size::Small => 6 + generator.below(10),
            // A transaction follows each step, and its images take longer to check.
            Size::Large if self.has_collections() => 80 + generator.below(30),
            Size::Large => 200 + generator.below(80),
        };
        let mut steps = Vec::new();
        for _ in 0..count {
            // The promise of `interval` is tested only if time passes between writes.
            if self.fsync == Fsync::Interval && generator.below(3) == 0 {
                steps.push(Step::Pass(self.settings().fsync_interval, 0));
            }
            let step = generator.step();
            let unanswered = if let Step::Put { key, wait: false, .. } = step { Some(key) } else { None };
            steps.push(step);
            // A client reads a value whose write is not acknowledged yet.
            if let Some(key) = unanswered
                && generator.below(2) == 0
            {
                steps.push(Step::Get(key));
            }
        }
        // At least one snapshot, at a random step.
        let at = generator.below(count) as usize;
        steps.insert(at, Step::Checkpoint);
        // Every fourth scenario has a fault.
        if generator.below(4) == 0 {
            let at = generator.below(count) as usize;
            steps.insert(at, generator.fault());
        }
        steps
    }

    /// Which images are tried at each point.
    pub(super) fn plan(&self, k: u64) -> Plan {
        let seed = self.seed ^ k;
        match self.size {
            Size::Small => {
                // Every eighth seed tries more combinations.
                let exhaustive_max = if self.seed.is_multiple_of(8) { 4096 } else { 256 };
                Plan { exhaustive_max, class_max: 8, seeded: 12, garbage: 4, unsafe_overwrite: 0, seed }
            }
            Size::Large => {
                Plan { exhaustive_max: 64, class_max: 3, seeded: 3, garbage: 2, unsafe_overwrite: 0, seed }
            }
        }
    }

    fn random(&self, salt: u8) -> Random {
        let mut seed = [salt; 32];
        seed[..8].copy_from_slice(&self.seed.to_le_bytes());
        seed[8] = self.fsync as u8;
        seed[9] = self.size as u8;
        Random::from_seed(seed)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", format!("{:?} {:?}", self.fsync, self.size).to_lowercase(), self.seed)?;
        if let Some(kept) = &self.kept {
            let kept: Vec<String> = kept.iter().map(usize::to_string).collect();
            write!(f, "/{}", kept.join(","))?;
        }
        Ok(())
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || {
            format!(
                "a scenario is a mode, a size and a seed, as: always large 17, or: never small 3/0,4,5; got: {text}"
            )
        };
        let words: Vec<&str> = text.split_whitespace().collect();
        let [mode, size, seed] = words[..] else { return Err(wrong()) };
        let fsync = match mode {
            "always" => Fsync::Always,
            "interval" => Fsync::Interval,
            "never" => Fsync::Never,
            _ => return Err(wrong()),
        };
        let size = match size {
            "small" => Size::Small,
            "large" => Size::Large,
            _ => return Err(wrong()),
        };
        let (seed, kept) = seed.split_once('/').map_or((seed, None), |(seed, kept)| (seed, Some(kept)));
        let kept = kept.map(|kept| kept.split(',').filter(|i| !i.is_empty()).map(str::parse).collect());
        Ok(Scenario {
            fsync,
            size,
            seed: seed.parse().map_err(|_| wrong())?,
            kept: kept.transpose().map_err(|_: std::num::ParseIntError| wrong())?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_reads_back_as_it_was_printed() {
        let whole = Scenario::new(Fsync::Interval, Size::Small, 7);
        let part = Scenario { kept: Some(vec![0, 3]), ..whole.clone() };
        let nothing = Scenario { kept: Some(Vec::new()), ..whole.clone() };
        for scenario in [whole, part, nothing] {
            assert_eq!(scenario.to_string().parse(), Ok(scenario));
        }
        assert!("always large".parse::<Scenario>().unwrap_err().contains("a mode, a size and a seed"));
    }

    #[test]
    fn a_seed_is_the_same_workload_every_time_and_other_seeds_are_others() {
        let scenario = Scenario::new(Fsync::Always, Size::Large, 1);
        assert_eq!(scenario.steps(), scenario.steps());
        assert_ne!(scenario.steps(), Scenario { seed: 2, ..scenario }.steps());
    }
}
