//! Search areas, and the ranges of scores that cover them.

use std::f64::consts::FRAC_PI_2;
use std::ops::{Range, RangeInclusive};

use super::geohash::{AXIS_BITS, scores_in};
use super::point::{EARTH_RADIUS_M, LATITUDE_MAX, LONGITUDE_MAX, Point};

/// The margin around an area that absorbs rounding errors, in degrees.
const MARGIN: f64 = 1e-9;
/// Half of the equator in the Mercator projection.
const HALF_EQUATOR_M: f64 = 20_037_726.37;
/// A cell and its neighbours, as steps to the east and to the north. Redis returns unsorted results in this order.
const NEIGHBOURHOOD: [(i64, i64); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    Circle {
        radius_m: f64,
    },
    /// The width is measured at the latitude of each point.
    Box {
        width_m: f64,
        height_m: f64,
    },
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Area {
    pub(super) centre: Point,
    pub(super) shape: Shape,
}

impl Area {
    /// Returns the distance of a point from the centre, or `None` if the point is outside the area.
    pub(super) fn distance_m(self, point: Point) -> Option<f64> {
        match self.shape {
            Shape::Circle { radius_m } => {
                Some(self.centre.distance_m(point)).filter(|distance| *distance <= radius_m)
            }
            Shape::Box { width_m, height_m } => {
                let corner = Point { longitude: self.centre.longitude, latitude: point.latitude };
                let is_inside = corner.distance_m(self.centre) <= height_m / 2.0
                    && point.distance_m(corner) <= width_m / 2.0;
                is_inside.then(|| self.centre.distance_m(point))
            }
        }
    }

    /// Returns disjoint ranges that contain the scores of all points in the area.
    pub(super) fn score_ranges(self) -> Vec<Range<u64>> {
        let (longitude_reach, latitude_reach) = self.reach();
        let spans = |level: u32| {
            let columns = Span::new(self.centre.longitude, longitude_reach, LONGITUDE_MAX, level);
            (columns, Span::new(self.centre.latitude, latitude_reach, LATITUDE_MAX, level).clipped(level))
        };
        let fits = |level: &u32| {
            let (columns, rows) = spans(*level);
            columns.is_within_neighbours() && rows.is_within_neighbours()
        };
        // At level 1, every cell is a neighbour of the others.
        let level = (2..=self.finest_level()).rev().find(fits).unwrap_or(1);
        let (columns, rows) = spans(level);
        let side = 1_i64 << level;
        // Points on the eastern and northern limits lie one step beyond the last cell.
        let with_limit = |step: i64| step as u32..=(if step == side - 1 { side } else { step }) as u32;
        let mut ranges = Vec::new();
        for (east, north) in NEIGHBOURHOOD {
            let column = columns.centre + east;
            let row = rows.centre + north;
            if !columns.steps.contains(&column) || !rows.steps.contains(&row) {
                continue;
            }
            for column in with_limit(column.rem_euclid(side)) {
                for scores in with_limit(row).map(|row| scores_in(column, row, level)) {
                    if !ranges.contains(&scores) {
                        ranges.push(scores);
                    }
                }
            }
        }
        ranges
    }

    /// Returns by how many degrees of longitude and of latitude a point in the area can differ from the centre.
    fn reach(self) -> (f64, f64) {
        // Returns the largest difference in longitude at the given angle from a point, unless that includes a pole.
        let sideways = |angle: f64, latitude: f64| {
            (angle + latitude < FRAC_PI_2)
                .then(|| libm::asin((libm::sin(angle) / libm::cos(latitude)).min(1.0)))
        };
        let latitude = self.centre.latitude.abs().to_radians();
        let (across, along) = match self.shape {
            Shape::Circle { radius_m } => {
                (sideways(radius_m / EARTH_RADIUS_M, latitude), radius_m / EARTH_RADIUS_M)
            }
            Shape::Box { width_m, height_m } => {
                // A box spans the most degrees at the edge that is closest to a pole.
                let along = height_m / 2.0 / EARTH_RADIUS_M;
                let edge = (latitude + along).min(LATITUDE_MAX.to_radians());
                (sideways(width_m / 4.0 / EARTH_RADIUS_M, edge).map(|half| 2.0 * half), along)
            }
        };
        (across.map_or(180.0, f64::to_degrees) + MARGIN, along.to_degrees().min(180.0) + MARGIN)
    }

    /// Returns the level of a grid whose cells are about as large as the area. Redis starts from the same level.
    fn finest_level(self) -> u32 {
        let radius_m = match self.shape {
            Shape::Circle { radius_m } => radius_m,
            Shape::Box { width_m, height_m } => libm::hypot(width_m / 2.0, height_m / 2.0),
        };
        // Cells become narrower towards the poles.
        let narrowing =
            [66.0, 80.0].iter().filter(|latitude| self.centre.latitude.abs() > **latitude).count();
        let doublings = libm::log2(HALF_EQUATOR_M / radius_m.abs()).ceil() as u32;
        doublings.saturating_sub(1 + narrowing as u32).min(AXIS_BITS)
    }
}

/// The columns or the rows of a grid that an area touches. Columns continue beyond the date line.
struct Span {
    centre: i64,
    steps: RangeInclusive<i64>,
}

impl Span {
    /// Covers `reach` degrees around `centre`, on an axis from `-max` to `max` with `level` bits.
    fn new(centre: f64, reach: f64, max: f64, level: u32) -> Self {
        let step = |degrees: f64| ((degrees + max) / (2.0 * max) * f64::from(1_u32 << level)).floor() as i64;
        Self {
            centre: step(centre).min((1 << level) - 1),
            steps: step(centre - reach)..=step(centre + reach),
        }
    }

    /// Removes the steps beyond the ends of the axis.
    fn clipped(self, level: u32) -> Self {
        let (first, last) = self.steps.into_inner();
        Self { centre: self.centre, steps: first.max(0)..=last.min((1 << level) - 1) }
    }

    fn is_within_neighbours(&self) -> bool {
        self.centre - 1 <= *self.steps.start() && *self.steps.end() <= self.centre + 1
    }
}
