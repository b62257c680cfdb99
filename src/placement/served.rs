//! Tracks since when a node has served each slot without interruption.
//!
//! A scan finds all keys of a slot only if the slot stays for the whole scan. A scanner that asks between its pages would miss a
//! slot that has left and returned, so each slot has the number of the change that last brought it.

use std::{collections::BTreeMap, fmt, str::FromStr};

use super::Slots;

/// The served slots, by the number of the change that brought them. As text: `0:0-99,200;3:100-199`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServedSince {
    slots: BTreeMap<u64, Slots>,
    /// The number of the next change.
    next: u64,
}

impl ServedSince {
    /// Notes that exactly these slots are served from now on.
    pub(crate) fn change_to(&mut self, mut served: Slots) {
        for earlier in self.slots.values_mut() {
            earlier.keep(&served);
            served.remove(earlier);
        }
        self.slots.insert(self.next, served);
        self.slots.retain(|_, slots| !slots.is_empty());
        self.next += 1;
    }

    /// Notes that every slot may have been away.
    pub(crate) fn interrupt(&mut self) {
        self.slots.clear();
    }

    /// The slots that are served.
    pub(crate) fn all(&self) -> Slots {
        self.since(u64::MAX)
    }

    /// The slots that have stayed since this change.
    pub(crate) fn since(&self, change: u64) -> Slots {
        let mut stayed = Slots::default();
        self.slots.range(..=change).for_each(|(_, slots)| stayed.add(slots));
        stayed
    }

    /// The last change that brought one of the slots. A slot that comes later gets a higher number.
    pub(crate) fn last_change(&self) -> u64 {
        self.slots.keys().next_back().copied().unwrap_or_default()
    }
}

impl From<Slots> for ServedSince {
    fn from(slots: Slots) -> ServedSince {
        let mut served = ServedSince::default();
        served.change_to(slots);
        served
    }
}

impl fmt::Display for ServedSince {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> = self.slots.iter().map(|(change, slots)| format!("{change}:{slots}")).collect();
        f.write_str(&parts.join(";"))
    }
}

impl FromStr for ServedSince {
    type Err = String;

    fn from_str(text: &str) -> Result<ServedSince, String> {
        let mut served = ServedSince::default();
        for part in text.split(';').filter(|part| !part.is_empty()) {
            let parsed = part.split_once(':').and_then(|(change, slots)| Some((change.parse().ok()?, slots)));
            let (change, slots) = parsed.ok_or("served slots are a number and slots, as in 3:0-100")?;
            served.slots.insert(change, slots.parse()?);
        }
        served.next = served.last_change().saturating_add(1);
        Ok(served)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_that_has_left_and_returned_has_not_stayed() {
        let slots = |text: &str| text.parse::<Slots>().unwrap();
        let mut served = ServedSince::from(slots("0-9"));
        let begin = served.last_change();
        ["0-4", "0-9,20"].into_iter().for_each(|now| served.change_to(slots(now)));
        assert_eq!(served.to_string(), "0:0-4;2:5-9,20");
        assert_eq!(served.to_string().parse(), Ok(served.clone()));
        assert_eq!(
            [begin, served.last_change()].map(|change| served.since(change)),
            ["0-4", "0-9,20"].map(slots)
        );

        let begin = served.last_change();
        served.interrupt();
        served.change_to(slots("0-9"));
        assert!(served.since(begin).is_empty());
        assert!(["0-4", "x:1", "1:16384"].iter().all(|text| text.parse::<ServedSince>().is_err()));
    }
}
