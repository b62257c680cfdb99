//! Coordinates, units and distances in requests and replies.

use super::geohash::Point;
use crate::resp::{
    fail::Fail,
    wire::{
        number,
        reply::{Proto, Reply},
        request::is,
    },
};

pub(super) fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Fail> {
    let (x, y) = number::double(longitude).zip(number::double(latitude)).ok_or(Fail::NOT_A_FLOAT)?;
    Point::new(x, y)
        .ok_or_else(|| Fail::Text(format!("ERR invalid longitude,latitude pair {x:.6},{y:.6}").into()))
}

/// Parses a unit, and returns its length in meters.
pub(super) fn parse_unit(word: &[u8]) -> Result<f64, Fail> {
    const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let meters = UNITS.iter().find_map(|&(name, meters)| is(word, name).then_some(meters));
    meters.ok_or(Fail::text("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

/// Writes a distance with four decimals, as a string even in RESP3.
pub(super) fn write_distance(reply: &mut Reply<'_>, distance: f64) {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    reply.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes());
}

/// Writes coordinates with up to 17 decimals, which is more than other doubles get.
pub(super) fn write_point(reply: &mut Reply<'_>, point: Point) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        let text = format!("{degrees:.17}");
        let text = text.trim_end_matches('0').trim_end_matches('.');
        match reply.proto() {
            Proto::Two => reply.bulk(text.as_bytes()),
            Proto::Three => reply.raw(format!(",{text}\r\n").as_bytes()),
        }
    }
}
