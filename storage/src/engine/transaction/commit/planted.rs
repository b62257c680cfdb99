//! Writes the frames of the bugs in `index::planted`. The index gets the right changes, so only the log is wrong.

use super::Plan;
use crate::{
    engine::transaction::overlay::Overlay,
    format::{
        collection::{DataType, Edit, Packed, Step, Tag},
        op::{Op, Put},
        reader::Reader,
    },
    index::{
        apply::Change,
        planted::{Bug, PLANTED},
    },
};

pub(super) fn spoil(plan: &mut Plan, overlay: &Overlay) {
    let Some(bug) = PLANTED.get() else { return };
    let removal = plan.changes.iter().find(|(_, change)| matches!(change, Change::Remove { .. }));
    let removed = removal.and_then(|(place, _)| overlay.states[*place].before);
    let right = std::mem::take(&mut plan.payload);
    let mut reader = Reader::new(&right);
    while let Ok(op) = Op::decode(&mut reader) {
        let Op::Put(put) = op else {
            op.encode(&mut plan.payload);
            continue;
        };
        let tag = Tag::of_put(&put);
        let mut edit = |base, steps: &mut dyn Iterator<Item = Step<'_>>| {
            let (mut encoded, mut value) = (Vec::new(), Vec::new());
            steps.for_each(|step| step.encode(&mut encoded));
            Edit { base, len: None, steps: &encoded }.encode(&mut value);
            Op::Put(Put { type_tag: Tag::Edit(tag.data_type()).byte(), value: &value, ..put })
                .encode(&mut plan.payload);
        };
        match (bug, tag, removed) {
            (Bug::SplitEdit, Tag::Edit(data_type @ Some(_)), _) => {
                let Edit { base, steps, .. } = Edit::of(data_type, put.value);
                edit(base, &mut Step::all(steps).take(1));
                edit(base, &mut Step::all(steps).skip(1));
                plan.ops += 1;
            }
            (Bug::CreateByEdit, Tag::Whole(data_type), _) if data_type != DataType::List => {
                edit(0, &mut Packed::of(put.value).items.map(Step::Insert))
            }
            (Bug::RenameByReference, Tag::Whole(_), Some(old)) => edit(old.version, &mut std::iter::empty()),
            _ => op.encode(&mut plan.payload),
        }
    }
}
