//! Where slots should be: consistent hashing with bounded loads (Mirrokni, Thorup, Zadimoghaddam, 2018), and sticky.
//!
//! The slots are on a ring in ascending order, and each set has 150 points there for each unit of its weight. A slot that needs a
//! new set goes to the next point whose set has room. While every set is within 5 % of its fair share, no slot moves at all.
//!
//! The slots are not hashed again. So a set has some hundred ranges of slots, not thousands. That keeps the map short, which
//! clients of Redis Cluster read often.

use std::collections::BTreeMap;

use emberkeep_client::internal::SLOTS;

/// Points on the ring for each unit of weight.
const POINTS: u32 = 150;
/// A share may differ from the fair one by 1/20 of it.
const TOLERANCE: usize = 20;

/// The set that each slot should have. `weights`: of all sets; one with weight 0 gets no slot. `now`: the set of each slot now.
pub(crate) fn target(weights: &BTreeMap<u16, u32>, now: &[u16]) -> Vec<u16> {
    let fair = fair_shares(weights);
    let mut held: BTreeMap<u16, Vec<u16>> = weights.keys().map(|set| (*set, Vec::new())).collect();
    now.iter().zip(0..SLOTS).for_each(|(set, slot)| held.entry(*set).or_default().push(slot));
    let is_fair = |(set, slots): (&u16, &Vec<u16>)| {
        let fair = fair.get(set).copied().unwrap_or(0);
        slots.len() <= fair + fair / TOLERANCE && slots.len() + fair / TOLERANCE >= fair
    };
    if fair.is_empty() || held.iter().all(is_fair) {
        return now.to_vec();
    }
    let ring = Ring::new(weights);
    let mut target = now.to_vec();
    let (mut room, mut homeless) = (BTreeMap::new(), Vec::new());
    for (set, slots) in held {
        let fair = fair.get(&set).copied().unwrap_or(0);
        // A set keeps the slots that the ring gives it.
        let (mut slots, others): (Vec<u16>, Vec<u16>) =
            slots.into_iter().partition(|slot| ring.behind(*slot).next() == Some(set));
        slots.extend(others);
        homeless.extend(slots.split_off(fair.min(slots.len())));
        room.insert(set, fair - slots.len());
    }
    for slot in homeless {
        let next = ring.behind(slot).find(|set| room[set] > 0).expect("the fair shares hold all slots");
        *room.get_mut(&next).expect("it was just found") -= 1;
        target[usize::from(slot)] = next;
    }
    target
}

/// How many slots each set with a weight should have. Together they have all slots.
fn fair_shares(weights: &BTreeMap<u16, u32>) -> BTreeMap<u16, usize> {
    let total: u64 = weights.values().map(|weight| u64::from(*weight)).sum();
    let (mut before, mut shares) = (0, BTreeMap::new());
    for (set, weight) in weights.iter().filter(|(_, weight)| **weight > 0) {
        let upto = |sum: u64| (sum * u64::from(SLOTS) / total) as usize;
        shares.insert(*set, upto(before + u64::from(*weight)) - upto(before));
        before += u64::from(*weight);
    }
    shares
}

/// The points of all sets, in ascending order.
struct Ring(Vec<(u64, u16)>);

impl Ring {
    fn new(weights: &BTreeMap<u16, u32>) -> Ring {
        let points = |(set, weight): (&u16, &u32)| {
            let set = *set;
            (0..weight * POINTS).map(move |number| (place(set.into(), number.into()), set))
        };
        let mut ring: Vec<(u64, u16)> = weights.iter().flat_map(points).collect();
        ring.sort_unstable();
        Ring(ring)
    }

    /// The sets of all points, from the place of a slot on. A set appears once for each of its points.
    fn behind(&self, slot: u16) -> impl Iterator<Item = u16> {
        let place = u64::from(slot) * (u64::MAX / u64::from(SLOTS));
        let at = self.0.partition_point(|(point, _)| *point < place);
        self.0[at..].iter().chain(&self.0[..at]).map(|(_, set)| *set)
    }
}

/// A point of a set: the same on every node and in every release. The mixing function of SplitMix64 (Steele, Lea, Flood, 2014).
fn place(set: u64, number: u64) -> u64 {
    let mut mixed = (set << 32 | number).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ mixed >> 31
}
