//! Commands on places by name.

use super::{geohash::Point, text};
use crate::{
    node::{Collection, DataType, Element},
    resp::{
        command::{
            keys::Keys,
            sorted_sets::add::{AddOptions, add},
        },
        fail::{Done, Fail},
        wire::{reply::Reply, request::Args},
    },
};

/// The position of a member.
pub(super) fn position(set: Collection<'_>, name: &[u8]) -> Option<Point> {
    set.get(name).map(|member| Point::of_score(member.score))
}

pub(super) fn geoadd(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut options = AddOptions::default();
    let triples = args.from(2 + args.from(2).iter().take_while(|word| options.take_common(word)).count());
    if triples.len() == 0 || !triples.len().is_multiple_of(3) || (options.only_new && options.only_existing) {
        return Err(Fail::SYNTAX);
    }
    let mut members = Vec::with_capacity(triples.len() / 3);
    for at in (0..triples.len()).step_by(3) {
        members.push(Element::scored(
            &triples[at + 2],
            text::parse_point(&triples[at], &triples[at + 1])?.score(),
        ));
    }
    add(keys, &args[1], members, options, reply)
}

pub(super) fn geopos(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    for_each_position(keys, args, reply, |reply, point| match point {
        Some(point) => text::write_point(reply, point),
        None => reply.nil_array(),
    })
}

pub(super) fn geohash(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    for_each_position(keys, args, reply, |reply, point| match point {
        Some(point) => reply.bulk(&point.geohash()),
        None => reply.nil(),
    })
}

fn for_each_position(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    write: fn(&mut Reply<'_>, Option<Point>),
) -> Done {
    let found = keys.read(&args[1], DataType::SortedSet)?;
    reply.array(args.len() - 2);
    for name in args.from(2).iter() {
        write(reply, position(found.view(), name));
    }
    Ok(())
}

pub(super) fn geodist(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let unit = match args.len() {
        4 => 1.0,
        5 => text::parse_unit(&args[4])?,
        _ => return Err(Fail::SYNTAX),
    };
    let found = keys.read(&args[1], DataType::SortedSet)?;
    match position(found.view(), &args[2]).zip(position(found.view(), &args[3])) {
        Some((from, to)) => text::write_distance(reply, from.distance(to) / unit),
        None => reply.nil(),
    }
    Ok(())
}
