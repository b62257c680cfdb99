//! A set of slots.

use std::{fmt, str::FromStr};

use emberkeep_client::internal::SLOTS;
use serde::{Deserialize, Serialize};

const WORDS: usize = SLOTS as usize / 64;

/// A set of slots. As text: `0-5460,9000`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Slots(Box<[u64; WORDS]>);

impl Default for Slots {
    /// No slots.
    fn default() -> Slots {
        Slots(Box::new([0; WORDS]))
    }
}

impl Slots {
    /// All slots.
    pub fn all() -> Slots {
        Slots(Box::new([u64::MAX; WORDS]))
    }

    /// Whether this slot is among them.
    pub fn has(&self, slot: u16) -> bool {
        self.0[usize::from(slot) / 64] >> (slot % 64) & 1 == 1
    }

    /// The number of slots.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether there are no slots.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// Whether the two have no slot in common.
    pub fn is_disjoint(&self, others: &Slots) -> bool {
        self.0.iter().zip(&*others.0).all(|(own, other)| own & other == 0)
    }

    /// Adds slots.
    pub fn add(&mut self, others: &Slots) {
        self.0.iter_mut().zip(&*others.0).for_each(|(own, other)| *own |= other);
    }

    /// Removes slots.
    pub fn remove(&mut self, others: &Slots) {
        self.0.iter_mut().zip(&*others.0).for_each(|(own, other)| *own &= !other);
    }

    /// Removes all slots but these.
    pub(crate) fn keep(&mut self, others: &Slots) {
        self.0.iter_mut().zip(&*others.0).for_each(|(own, other)| *own &= other);
    }

    /// In ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        (0u16..).step_by(64).zip(*self.0).flat_map(|(first, mut word)| {
            std::iter::from_fn(move || {
                let bit = word.trailing_zeros();
                // Clears the lowest bit.
                word &= word.checked_sub(1)?;
                Some(first + bit as u16)
            })
        })
    }

    /// The first and the last slot of each range.
    pub fn ranges(&self) -> Vec<(u16, u16)> {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for slot in self.iter() {
            match ranges.last_mut() {
                Some((_, last)) if *last + 1 == slot => *last = slot,
                _ => ranges.push((slot, slot)),
            }
        }
        ranges
    }
}

impl FromIterator<u16> for Slots {
    fn from_iter<T: IntoIterator<Item = u16>>(slots: T) -> Slots {
        let mut all = Slots::default();
        slots.into_iter().for_each(|slot| all.0[usize::from(slot) / 64] |= 1 << (slot % 64));
        all
    }
}

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.ranges().into_iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            match first == last {
                true => write!(f, "{comma}{first}")?,
                false => write!(f, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Slots({self})")
    }
}

impl FromStr for Slots {
    type Err = String;

    fn from_str(text: &str) -> Result<Slots, String> {
        let parse = |text: &str| text.parse::<u16>().ok().filter(|slot| *slot < SLOTS);
        let range = |range: &str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last) = (parse(first)?, parse(last)?);
            (first <= last).then_some(first..=last)
        };
        let ranges = text.split(',').filter(|range| !range.is_empty()).map(range);
        let ranges: Option<Vec<_>> = ranges.collect();
        let ranges = ranges.ok_or_else(|| format!("slots are numbers below {SLOTS}, as in 0-100,200"))?;
        Ok(ranges.into_iter().flatten().collect())
    }
}

impl TryFrom<String> for Slots {
    type Error = String;

    fn try_from(text: String) -> Result<Slots, String> {
        text.parse()
    }
}

impl From<Slots> for String {
    fn from(slots: Slots) -> String {
        slots.to_string()
    }
}
