//! Checks the elements of collections in lines of JSON, which any program may have written.

use std::{
    collections::HashSet,
    hash::{BuildHasher, RandomState},
};

use emberkeep_storage::{
    DataType,
    internal::stream::{Consumer, Pending, Record, StreamId},
};

use super::name::format_name;
use crate::export::Part;

/// What the earlier parts of a stream have declared.
#[derive(Default)]
pub(super) struct Declared {
    last_id: StreamId,
    /// The hashes of the names of the consumer groups.
    groups: HashSet<u64>,
    hasher: RandomState,
}

impl Declared {
    /// Checks the next part of the file.
    pub(super) fn check(&mut self, part: &Part) -> Result<(), String> {
        if part.offset == 0 {
            *self = Declared::default();
        }
        let mut elements = part.elements.iter();
        match part.elements.data_type() {
            DataType::Stream => elements
                .filter_map(|element| Record::decode(element.name, element.value))
                .try_for_each(|record| self.check_record(record)),
            // The scan of a large collection may return an element twice.
            DataType::Hash | DataType::Set | DataType::SortedSet if part.is_whole() => {
                let mut seen = HashSet::new();
                let repeated = elements.find(|element| !seen.insert(element.name));
                repeated.map_or(Ok(()), |element| {
                    Err(format!("the element \"{}\" is repeated", format_name(element.name)))
                })
            }
            _ => Ok(()),
        }
    }

    fn check_record(&mut self, record: Record<'_>) -> Result<(), String> {
        match record {
            Record::Entry(id, _) if id <= self.last_id => {
                return Err(format!("the ids of a stream must ascend, and {id} follows {}", self.last_id));
            }
            Record::Entry(id, _) => self.last_id = id,
            Record::Header(_) => {}
            Record::Group(group) => _ = self.groups.insert(self.hasher.hash_one(group.name)),
            Record::Consumer(Consumer { group, .. }) | Record::Pending(Pending { group, .. }) => {
                if !self.groups.contains(&self.hasher.hash_one(group)) {
                    return Err(format!(
                        "the group \"{}\" is not declared before its consumers",
                        format_name(group)
                    ));
                }
            }
        }
        Ok(())
    }
}
