//! Finds the places in an area, and returns or stores them.

use super::{
    area::Area,
    geohash::Point,
    query::{Form, Order, Query},
    text,
};
use crate::{
    node::{Collection, DataType, Element},
    resp::{
        command::{keys::Keys, sorted_sets::output::store},
        fail::Done,
        wire::{reply::Reply, request::Args},
    },
};

/// A member inside of the area.
struct Hit<'a> {
    name: &'a [u8],
    score: f64,
    /// The distance from the center.
    meters: f64,
}

pub(super) fn georadius(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    search(keys, args, reply, Form::Radius { may_store: true })
}

pub(super) fn georadius_ro(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    search(keys, args, reply, Form::Radius { may_store: false })
}

pub(super) fn georadiusbymember(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    search(keys, args, reply, Form::RadiusByMember { may_store: true })
}

pub(super) fn georadiusbymember_ro(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    search(keys, args, reply, Form::RadiusByMember { may_store: false })
}

pub(super) fn geosearch(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    search(keys, args, reply, Form::Search)
}

pub(super) fn geosearchstore(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    search(keys, args, reply, Form::SearchStore)
}

fn search(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>, form: Form) -> Done {
    let found = keys.read(&args[form.source_at()], DataType::SortedSet)?;
    let query = Query::parse(args, form, found.view())?;
    let places = query.area().map(|area| select(found.view(), area, &query)).unwrap_or_default();
    let Some(destination) = query.destination else {
        write(reply, &places, &query);
        return Ok(());
    };
    let members = places.iter().map(|place| {
        Element::scored(
            place.name,
            if query.stores_distance { place.meters / query.unit } else { place.score },
        )
    });
    store(
        keys,
        if form.is_search() { "geosearchstore" } else { "georadiusstore" },
        destination,
        members,
        reply,
    )
}

fn select<'a>(set: Collection<'a>, area: Area, query: &Query<'_>) -> Vec<Hit<'a>> {
    let rank = |score: u64| set.count_below_score(score as f64, false);
    let candidates =
        area.score_ranges().into_iter().flat_map(|scores| set.range(rank(scores.start)..rank(scores.end)));
    let inside = candidates.filter_map(|Element { name, score, .. }| {
        area.distance_within(Point::of_score(score)).map(|meters| Hit { name, score, meters })
    });
    let count = query.count.unwrap_or(usize::MAX);
    let mut places: Vec<_> = inside.take(if query.takes_any { count } else { usize::MAX }).collect();
    let Some(order) = query.order else { return places };
    let compare = |a: &Hit<'_>, b: &Hit<'_>| {
        let nearer = a.meters.total_cmp(&b.meters);
        if order == Order::NearestFirst { nearer } else { nearer.reverse() }.then_with(|| a.name.cmp(b.name))
    };
    if count < places.len() {
        places.select_nth_unstable_by(count, compare);
        places.truncate(count);
    }
    places.sort_unstable_by(compare);
    places
}

fn write(reply: &mut Reply<'_>, places: &[Hit<'_>], query: &Query<'_>) {
    reply.array(places.len());
    for place in places {
        if reply.is_full() {
            break;
        }
        if query.details() > 0 {
            reply.array(1 + query.details());
        }
        reply.bulk(place.name);
        if query.with_distance {
            text::write_distance(reply, place.meters / query.unit);
        }
        if query.with_score {
            reply.int(place.score as i64);
        }
        if query.with_point {
            text::write_point(reply, Point::of_score(place.score));
        }
    }
}
