//! HyperLogLog: strings of at most 12 KiB that estimate how many distinct elements were added to them.

mod estimate;
mod layout;

use self::{
    estimate::REGISTERS,
    layout::{Raised, Sketch},
};
use super::{
    key_spec::{KeySpec, ONE_KEY},
    keys::Keys,
    row::{Command, Run, commands},
};
use crate::resp::{
    fail::{Done, Fail},
    wire::{reply::Reply, request::Args},
};

pub(super) const COMMANDS: &[Command] = commands! {
    "pfadd" -2 ONE_KEY => Insert, "hyperloglog" "2.8.9" [Write DenyOom Fast] Run::Keys(pfadd), "Adds elements to a HyperLogLog.";
    "pfcount" -2 KeySpec::Range(1, -1, 1) => Read, "hyperloglog" "2.8.9" [ReadOnly] Run::Keys(pfcount), "Estimates the number of distinct elements in HyperLogLogs.";
    "pfmerge" -2 KeySpec::Range(1, -1, 1) => Merge Read, "hyperloglog" "2.8.9" [Write DenyOom] Run::Keys(pfmerge), "Adds the elements of HyperLogLogs to another.";
};

/// The sketch in the value of a key; an absent one is empty.
fn sketch(value: Option<&[u8]>) -> Result<Sketch<'_>, Fail> {
    value.map_or(Ok(Sketch::EMPTY), Sketch::of)
}

fn pfadd(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let value = keys.get(&args[1])?;
    let mut ranks: Vec<_> = args.from(2).iter().map(estimate::place).collect();
    ranks.sort_unstable_by_key(|(index, rank)| (*index, u8::MAX - rank));
    ranks.dedup_by_key(|(index, _)| *index);
    let raised = sketch(value.as_deref())?.raise(&ranks, false)?;
    let is_changed = raised.is_higher || value.is_none();
    if is_changed {
        store(keys, &args[1], raised)?;
    }
    reply.int(is_changed.into());
    Ok(())
}

/// Unlike in redis-server, `PFCOUNT` does not cache the count in the value: that would make a read wait for the log.
fn pfcount(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if args.len() == 2 {
        reply.int(
            sketch(keys.string(&args[1])?.as_ref().map(|value| value.slice(0..usize::MAX)).as_deref())?
                .count()?,
        );
        return Ok(());
    }
    let mut registers = [0; REGISTERS];
    merge(keys, args.from(1), &mut registers)?;
    reply.int(estimate::count_registers(&registers));
    Ok(())
}

fn pfmerge(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (mut own, mut others, mut ranks) = ([0; REGISTERS], [0; REGISTERS], Vec::new());
    let has_dense = merge(keys, args.range(1, 2), &mut own)? | merge(keys, args.from(2), &mut others)?;
    others.iter_mut().zip(&own).for_each(|(other, own)| *other = *own.max(other));
    // Most blocks are unchanged, and comparing one takes a few instructions.
    for block in (0..REGISTERS)
        .step_by(64)
        .map(|start| start..start + 64)
        .filter(|block| others[block.clone()] != own[block.clone()])
    {
        ranks.extend(block.filter(|index| others[*index] > own[*index]).map(|index| (index, others[index])));
    }
    let raised = sketch(keys.get(&args[1])?.as_deref())?.raise(&ranks, has_dense)?;
    store(keys, &args[1], raised)?;
    reply.ok();
    Ok(())
}

/// Raises `registers` to those of all sources. Returns whether one of them is dense.
fn merge(keys: &mut Keys<'_, '_>, sources: Args<'_>, registers: &mut [u8; REGISTERS]) -> Result<bool, Fail> {
    let mut has_dense = false;
    for source in sources.iter() {
        if let Some(value) = keys.get(source)? {
            let sketch = Sketch::of(&value)?;
            sketch.merge_into(registers)?;
            has_dense |= sketch.is_dense();
        }
    }
    Ok(has_dense)
}

fn store(keys: &mut Keys<'_, '_>, key: &[u8], Raised { bytes, patches, .. }: Raised) -> Done {
    let Some(patches) = patches else { return keys.change("pfadd", key, &bytes) };
    if patches.is_empty() {
        keys.event("pfadd", key);
        return Ok(());
    }
    keys.patch("pfadd", key, &patches.into_iter().map(|at| (at.start, &bytes[at])).collect::<Vec<_>>())
}
