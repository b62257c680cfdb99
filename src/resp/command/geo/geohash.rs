//! Points on the earth, and their scores.
//!
//! A score is a cell in a grid of 2^26 columns and as many rows. The bits of both numbers alternate, so each cell of a coarser
//! grid is a range of scores. The order of the arithmetic decides the last digits of replies, and must stay that of Redis.

use std::{f64::consts::PI, ops::Range};

/// Bits of a column, and of a row, in a score.
pub(super) const BITS_MAX: u32 = 26;
/// The radius of the earth in meters, as Redis defines it.
pub(super) const EARTH_RADIUS: f64 = 6_372_797.560_856;
pub(super) const RADIANS_PER_DEGREE: f64 = PI / 180.0;

pub(super) const LONGITUDE: Axis = Axis { max: 180.0 };
/// The Web Mercator map ends before the poles.
pub(super) const LATITUDE: Axis = Axis { max: 85.051_128_78 };
const STANDARD_LATITUDE: Axis = Axis { max: 90.0 };

/// The degrees from `-max` to `max`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Axis {
    pub max: f64,
}

impl Axis {
    /// Which of 2^`bits` slices a coordinate is in. `max` itself is in an extra one, after the last.
    pub(super) fn slice(self, degrees: f64, bits: u32) -> i64 {
        ((degrees + self.max) / (2.0 * self.max) * f64::from(1 << bits)) as i64
    }

    /// Where a slice begins.
    pub(super) fn edge(self, slice: i64, bits: u32) -> f64 {
        -self.max + slice as f64 / f64::from(1 << bits) * (2.0 * self.max)
    }

    fn middle(self, slice: i64) -> f64 {
        ((self.edge(slice, BITS_MAX) + self.edge(slice + 1, BITS_MAX)) / 2.0).clamp(-self.max, self.max)
    }
}

/// A point on the map, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

impl Point {
    /// Returns `None` if the point is not on the map.
    pub(super) fn new(longitude: f64, latitude: f64) -> Option<Point> {
        (longitude.abs() <= LONGITUDE.max && latitude.abs() <= LATITUDE.max)
            .then_some(Point { longitude, latitude })
    }

    /// The middle of the cell with this score. A score that is no geohash gives some point on the map too.
    pub(super) fn of_score(score: f64) -> Point {
        let hash = if score < 0.0 { (score as i64).cast_unsigned() } else { score as u64 };
        Point {
            longitude: LONGITUDE.middle(even_bits(hash >> 1)),
            latitude: LATITUDE.middle(even_bits(hash)),
        }
    }

    pub(super) fn score(self) -> f64 {
        self.hash(LATITUDE) as f64
    }

    /// The standard geohash, whose latitudes reach the poles. 52 bits fill ten of its characters.
    pub(super) fn geohash(self) -> [u8; 11] {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let hash = self.hash(STANDARD_LATITUDE);
        std::array::from_fn(|at| if at < 10 { DIGITS[(hash >> (47 - 5 * at)) as usize % 32] } else { b'0' })
    }

    fn hash(self, latitude: Axis) -> u64 {
        interleave(LONGITUDE.slice(self.longitude, BITS_MAX), latitude.slice(self.latitude, BITS_MAX))
    }

    /// The distance in meters on a sphere, by the haversine formula.
    pub(super) fn distance(self, other: Point) -> f64 {
        let half_sine =
            |from: f64, to: f64| ((to * RADIANS_PER_DEGREE - from * RADIANS_PER_DEGREE) / 2.0).sin();
        let across = half_sine(self.longitude, other.longitude);
        if across == 0.0 {
            return self.distance_north_south(other);
        }
        let along = half_sine(self.latitude, other.latitude);
        let cosines =
            (self.latitude * RADIANS_PER_DEGREE).cos() * (other.latitude * RADIANS_PER_DEGREE).cos();
        // Between antipodes rounding can exceed 1, whose arcsine is NaN.
        2.0 * EARTH_RADIUS * (along * along + cosines * across * across).sqrt().min(1.0).asin()
    }

    /// The distance in meters between the latitudes of the two points.
    pub(super) fn distance_north_south(self, other: Point) -> f64 {
        EARTH_RADIUS * (other.latitude * RADIANS_PER_DEGREE - self.latitude * RADIANS_PER_DEGREE).abs()
    }
}

/// The scores in a cell of the grid with 2^`bits` columns and rows.
pub(super) fn scores_of_cell(column: i64, row: i64, bits: u32) -> Range<u64> {
    let (cell, shift) = (interleave(column, row), 2 * (BITS_MAX - bits));
    cell << shift..(cell + 1) << shift
}

/// `MASKS[n]` has groups of 2^n ones, with as many zeros between them.
const MASKS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

fn interleave(column: i64, row: i64) -> u64 {
    let spread =
        |number: i64| (0..5).rev().fold(number as u64, |bits, n| (bits | bits << (1 << n)) & MASKS[n]);
    spread(column) << 1 | spread(row)
}

fn even_bits(hash: u64) -> i64 {
    (0..5).fold(hash & MASKS[0], |bits, n| (bits | bits >> (1 << n)) & MASKS[n + 1]) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const PALERMO: Point = Point { longitude: 13.361389, latitude: 38.115556 };
    const CATANIA: Point = Point { longitude: 15.087269, latitude: 37.502669 };

    #[test]
    fn scores_geohashes_and_distances_are_those_of_redis() {
        assert_eq!([PALERMO.score(), CATANIA.score()], [3479099956230698.0, 3479447370796909.0]);
        let [palermo, catania] = [PALERMO, CATANIA].map(|point| Point::of_score(point.score()));
        assert_eq!(
            format!("{:.17} {:.17}", palermo.longitude, palermo.latitude),
            "13.36138933897018433 38.11555639549629859"
        );
        assert_eq!([&palermo.geohash(), &catania.geohash()], [b"sqc8b49rny0", b"sqdtr74hyu0"]);
        assert_eq!(format!("{:.4}", palermo.distance(catania)), "166274.1516");
    }

    #[test]
    fn a_score_keeps_a_point_to_half_a_meter() {
        for x in -20..=20 {
            for y in -20..=20 {
                let point = Point::new(f64::from(x) * 9.0, f64::from(y) / 20.0 * LATITUDE.max).unwrap();
                assert!(Point::of_score(point.score()).distance(point) < 0.5, "{point:?}");
            }
        }
    }

    #[test]
    fn any_score_is_on_the_map() {
        for score in [f64::NEG_INFINITY, -1.0, 0.0, 0.5, 1e18, f64::INFINITY] {
            let point = Point::of_score(score);
            assert_eq!(Point::new(point.longitude, point.latitude), Some(point));
        }
    }
}
