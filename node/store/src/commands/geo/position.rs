//! Positions on the Earth, the distances between them, and their encoding as sorted set scores.
//!
//! A grid divides longitude into 2^26 columns and latitude into 2^26 rows. A score interleaves the
//! bits of the column and the row, so scores that differ only in their lowest 2n bits form a *cell*
//! of 2^n columns by 2^n rows. All trigonometry uses the `libm` crate, which gives identical
//! results on every architecture.

use std::collections::BTreeSet;
use std::f64::consts::PI;
use std::ops::Range;

const GRID_BITS: u32 = 26;
const GRID_SIZE: f64 = (1 << GRID_BITS) as f64;
const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
const RADIANS_PER_DEGREE: f64 = PI / 180.0;
/// Maximum number of cells used to cover a search area.
const CELLS_MAX: u64 = 16;

/// A coordinate axis that spans `-limit` to `limit` degrees.
#[derive(Clone, Copy)]
struct Axis {
    limit: f64,
}

const LONGITUDES: Axis = Axis { limit: 180.0 };
/// The latitude range of the Web Mercator projection.
const LATITUDES: Axis = Axis { limit: 85.051_128_78 };
const GEOHASH_LATITUDES: Axis = Axis { limit: 90.0 };

impl Axis {
    /// Returns the grid column or row that contains `degrees`. As in Redis, the upper limit maps to
    /// the index 2^26.
    fn index(self, degrees: f64) -> u64 {
        let offset = degrees.clamp(-self.limit, self.limit) + self.limit;
        (offset / (2.0 * self.limit) * GRID_SIZE) as u64
    }

    /// Returns the center of a column or row, in degrees.
    fn middle(self, index: u64) -> f64 {
        let edge = |index: u64| index as f64 / GRID_SIZE * (2.0 * self.limit) - self.limit;
        ((edge(index) + edge(index + 1)) / 2.0).clamp(-self.limit, self.limit)
    }
}

fn interleave(column: u64, row: u64) -> u64 {
    let spread = |index: u64| (0..32).map(|bit| ((index >> bit) & 1) << (2 * bit)).sum::<u64>();
    (spread(column) << 1) | spread(row)
}

fn even_bits(bits: u64) -> u64 {
    (0..32).map(|bit| ((bits >> (2 * bit)) & 1) << bit).sum()
}

/// A position in degrees.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Position {
    pub(super) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDES.limit && self.latitude.abs() <= LATITUDES.limit
    }

    /// Maps any score to a valid position, because `ZADD` can store arbitrary scores.
    pub(super) fn from_score(score: f64) -> Position {
        let bits = score as u64;
        Position {
            longitude: LONGITUDES.middle(even_bits(bits >> 1)),
            latitude: LATITUDES.middle(even_bits(bits)),
        }
    }

    pub(super) fn score(self) -> f64 {
        interleave(LONGITUDES.index(self.longitude), LATITUDES.index(self.latitude)) as f64
    }

    /// Returns the standard geohash. Its last character is always `0`, as in Redis.
    pub(super) fn geohash(self) -> [u8; 11] {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let row = GEOHASH_LATITUDES.index(self.latitude);
        let bits = interleave(LONGITUDES.index(self.longitude), row);
        let mut text = [b'0'; 11];
        for (place, digit) in text[..10].iter_mut().enumerate() {
            *digit = DIGITS[(bits >> (47 - 5 * place)) as usize % 32];
        }
        text
    }

    /// Returns the great-circle distance, using the haversine formula.
    pub(super) fn meters_to(self, other: Position) -> f64 {
        let [from, to] = [self, other].map(|it| it.latitude * RADIANS_PER_DEGREE);
        let longitude_delta =
            other.longitude * RADIANS_PER_DEGREE - self.longitude * RADIANS_PER_DEGREE;
        if longitude_delta == 0.0 {
            return EARTH_RADIUS_METERS * (to - from).abs();
        }
        let (north, east) = (libm::sin((to - from) / 2.0), libm::sin(longitude_delta / 2.0));
        let haversine = north * north + libm::cos(from) * libm::cos(to) * east * east;
        2.0 * EARTH_RADIUS_METERS * libm::asin(libm::sqrt(haversine.min(1.0)))
    }
}

/// The search area around a center, in meters. Lengths are never negative but may be infinite.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

impl Shape {
    pub(super) fn contains(self, center: Position, point: Position) -> bool {
        match self {
            Shape::Circle { radius } => center.meters_to(point) <= radius,
            Shape::Box { width, height } => {
                let corner = Position { longitude: center.longitude, latitude: point.latitude };
                corner.meters_to(center) <= height / 2.0 && point.meters_to(corner) <= width / 2.0
            }
        }
    }

    /// Returns ascending, disjoint intervals of scores that contain all positions in the shape.
    pub(super) fn covering_scores(self, center: Position) -> Vec<Range<f64>> {
        let (east, north) = self.extent_degrees(center);
        let rows = [-north, north].map(|by| LATITUDES.index(center.latitude + by));
        let mut spans = Vec::new();
        // An area that crosses the 180th meridian continues at the other end of the grid.
        for middle in [center.longitude - 360.0, center.longitude, center.longitude + 360.0] {
            if middle.abs() - east <= LONGITUDES.limit {
                spans.push([-east, east].map(|by| LONGITUDES.index(middle + by)));
            }
        }
        let cell_count = |shift: u32| {
            let count = |[first, last]: [u64; 2]| (last >> shift) - (first >> shift) + 1;
            count(rows) * spans.iter().copied().map(count).sum::<u64>()
        };
        let shift = (0..GRID_BITS).find(|it| cell_count(*it) <= CELLS_MAX).unwrap_or(GRID_BITS);
        let indices = |[first, last]: [u64; 2]| (first >> shift)..=(last >> shift);
        let mut cells = BTreeSet::new();
        for column in spans.into_iter().flat_map(indices) {
            cells.extend(indices(rows).map(|row| interleave(column, row)));
        }
        let first_score = |cell: u64| (cell << (2 * shift)) as f64;
        cells.into_iter().map(|cell| first_score(cell)..first_score(cell + 1)).collect()
    }

    /// Returns upper bounds on how far the shape extends from the center, in degrees of longitude
    /// and latitude.
    fn extent_degrees(self, center: Position) -> (f64, f64) {
        /// A safety margin that exceeds both the rounding errors and the size of the smallest grid
        /// cell.
        const MARGIN_DEGREES: f64 = 1e-5;
        let (east_meters, north_meters) = match self {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let north = north_meters / EARTH_RADIUS_METERS / RADIANS_PER_DEGREE;
        // Use the latitude nearest to a pole, because a meter spans the most degrees of longitude
        // there.
        let polar = (center.latitude.abs() + north).min(LATITUDES.limit) * RADIANS_PER_DEGREE;
        let half_angle = (east_meters / EARTH_RADIUS_METERS).min(PI) / 2.0;
        let east = 2.0 * libm::asin((libm::sin(half_angle) / libm::cos(polar)).min(1.0));
        (east / RADIANS_PER_DEGREE + MARGIN_DEGREES, north + MARGIN_DEGREES)
    }
}
