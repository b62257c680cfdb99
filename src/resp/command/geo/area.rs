//! The area of a search, and the ranges of scores that cover it.

use std::{f64::consts::FRAC_PI_2, ops::Range};

use super::geohash::{
    Axis, BITS_MAX, EARTH_RADIUS, LATITUDE, LONGITUDE, Point, RADIANS_PER_DEGREE, scores_of_cell,
};

/// Half of the equator on the map, in meters.
const HALF_EQUATOR: f64 = 20_037_726.37;

/// A cell and its neighbors, as steps to the east and the north. Unsorted results have this order in Redis too.
const NEIGHBORS: [(i64, i64); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// The shape of an area, with sizes in meters.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Area {
    pub center: Point,
    pub shape: Shape,
}

impl Area {
    /// The distance of a point from the center, if it is inside.
    pub(super) fn distance_within(self, point: Point) -> Option<f64> {
        match self.shape {
            Shape::Circle { radius } => Some(self.center.distance(point)).filter(|&meters| meters <= radius),
            Shape::Box { width, height } => {
                let is_inside = point.distance_north_south(self.center) <= height / 2.0
                    && point.distance(Point { latitude: point.latitude, ..self.center }) <= width / 2.0;
                is_inside.then(|| self.center.distance(point))
            }
        }
    }

    /// Disjoint ranges that contain the scores of all points inside.
    pub(super) fn score_ranges(self) -> Vec<Range<u64>> {
        let (east_west, north_south) = self.reach();
        let mut bits = self.finest_grid();
        let (columns, rows) = loop {
            let columns = Span::new(LONGITUDE, self.center.longitude, east_west, bits);
            let rows = Span::new(LATITUDE, self.center.latitude, north_south, bits);
            if bits == 1 || (columns.is_covered && rows.is_covered) {
                break (columns, rows);
            }
            bits -= 1;
        };
        let side = 1 << bits;
        // The points on the eastern and the northern edge of the map are in an extra column and row.
        let with_edge = |slice: i64| slice..=if slice == side - 1 { side } else { slice };
        let mut ranges = Vec::new();
        for (east, north) in NEIGHBORS {
            let (Some(column), Some(row)) = (columns.neighbor(east), rows.neighbor(north)) else { continue };
            if !(0..side).contains(&row) {
                continue;
            }
            for column in with_edge(column.rem_euclid(side)) {
                for scores in with_edge(row).map(|row| scores_of_cell(column, row, bits)) {
                    if !ranges.contains(&scores) {
                        ranges.push(scores);
                    }
                }
            }
        }
        ranges
    }

    /// The maximum distance of a point inside from the center, in degrees of longitude and of latitude.
    fn reach(self) -> (f64, f64) {
        let north_south = match self.shape {
            Shape::Circle { radius } => radius / EARTH_RADIUS,
            Shape::Box { height, .. } => height / 2.0 / EARTH_RADIUS,
        };
        // Meridians are closest to each other at the latitude that is nearest to a pole.
        let narrowest = (self.center.latitude.abs() * RADIANS_PER_DEGREE + north_south).min(FRAC_PI_2).cos();
        let east_west = match self.shape {
            Shape::Circle { .. } => north_south / narrowest,
            Shape::Box { width, .. } => {
                2.0 * ((width / 4.0 / EARTH_RADIUS).min(FRAC_PI_2).sin() / narrowest).min(1.0).asin()
            }
        };
        (east_west / RADIANS_PER_DEGREE, north_south / RADIANS_PER_DEGREE)
    }

    /// The bits of a grid whose cells are about as large as the area.
    ///
    /// The estimate and its thresholds near the poles follow `geohashEstimateStepsByRadius` of Redis.
    fn finest_grid(self) -> u32 {
        let radius = match self.shape {
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => (width / 2.0).hypot(height / 2.0),
        };
        let latitude = self.center.latitude.abs();
        let near_pole = u8::from(latitude > 66.0) + u8::from(latitude > 80.0);
        let bits = (HALF_EQUATOR / radius.abs()).log2().ceil() - 1.0 - f64::from(near_pole);
        (bits as u32).clamp(1, BITS_MAX)
    }
}

/// The columns or the rows that an area touches.
struct Span {
    center: i64,
    touches_previous: bool,
    touches_next: bool,
    /// The area touches no columns or rows beyond these three.
    is_covered: bool,
}

impl Span {
    fn new(axis: Axis, degrees: f64, reach: f64, bits: u32) -> Span {
        let center = axis.slice(degrees, bits).min((1 << bits) - 1);
        let edge = |offset| axis.edge(center + offset, bits);
        let (min, max) = (degrees - reach, degrees + reach);
        Span {
            center,
            touches_previous: min <= edge(0),
            touches_next: max >= edge(1),
            is_covered: min > edge(-1) && max < edge(2),
        }
    }

    fn neighbor(&self, offset: i64) -> Option<i64> {
        let is_touched = offset == 0 || if offset < 0 { self.touches_previous } else { self.touches_next };
        is_touched.then_some(self.center + offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sampled_points_inside_are_in_exactly_one_range() {
        let longitudes = [-180.0, -179.999, -91.0, -0.001, 0.0, 13.4, 44.9, 135.1, 179.999, 180.0];
        let latitudes = [-LATITUDE.max, -81.0, -42.6, -0.001, 0.0, 38.1, 65.9, 79.0, 85.0, LATITUDE.max];
        let points: Vec<_> =
            longitudes.iter().flat_map(|&x| latitudes.map(|y| Point::new(x, y).unwrap())).collect();
        for (&center, point) in
            points.iter().flat_map(|center| points.iter().map(move |point| (center, point)))
        {
            let (score, stored) = (point.score() as u64, Point::of_score(point.score()));
            // The smallest shapes that contain the point, and the largest.
            let width = 2.0 * stored.distance(Point { latitude: stored.latitude, ..center });
            for shape in [
                Shape::Circle { radius: center.distance(stored) },
                Shape::Box { width, height: 2.0 * stored.distance_north_south(center) },
                Shape::Circle { radius: f64::INFINITY },
                Shape::Box { width: f64::INFINITY, height: f64::INFINITY },
            ] {
                let area = Area { center, shape };
                assert!(area.distance_within(stored).is_some(), "{area:?} {point:?}");
                let hits = area.score_ranges().iter().filter(|scores| scores.contains(&score)).count();
                assert_eq!(hits, 1, "{area:?} {point:?}");
            }
        }
    }

    #[test]
    fn a_small_area_covers_a_small_fraction_of_all_scores() {
        for (longitude, latitude) in [(13.4, 38.1), (0.0, 0.0), (180.0, -85.0)] {
            let area =
                Area { center: Point { longitude, latitude }, shape: Shape::Circle { radius: 1000.0 } };
            let scores: u64 = area.score_ranges().iter().map(|scores| scores.end - scores.start).sum();
            assert!(scores < (1 << (2 * BITS_MAX)) / 50_000, "{area:?} {scores}");
        }
    }
}
