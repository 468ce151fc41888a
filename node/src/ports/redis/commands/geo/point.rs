//! Points on the Earth, the distances between them, and their forms in requests and replies.
//!
//! Trigonometry comes from `libm`, so that nodes on different platforms compute the same results.

use crate::ports::redis::protocol::{CommandError, Protocol, Reply, parse_f64};

/// The radius of the sphere on which Redis measures distances.
pub(super) const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
pub(super) const LONGITUDE_MAX: f64 = 180.0;
/// The highest latitude of the Web Mercator projection. Points closer to a pole cannot be stored.
pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;

/// A position in degrees.
#[derive(Debug, Clone, Copy)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    pub(super) fn parse(longitude: &[u8], latitude: &[u8]) -> Result<Self, CommandError> {
        let degrees = |argument: &[u8]| parse_f64(argument).ok_or(CommandError::NotAFloat);
        let longitude = degrees(longitude)?;
        let latitude = degrees(latitude)?;
        if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
            return Err(CommandError::Other(format!(
                "invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
            )));
        }
        Ok(Self { longitude, latitude })
    }

    /// Returns the great-circle distance, by the haversine formula.
    pub(super) fn distance_m(self, other: Self) -> f64 {
        let across = libm::sin((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0);
        let from = self.latitude.to_radians();
        let to = other.latitude.to_radians();
        if across == 0.0 {
            return EARTH_RADIUS_M * (to - from).abs();
        }
        let along = libm::sin((to - from) / 2.0);
        let haversine = along * along + libm::cos(from) * libm::cos(to) * across * across;
        2.0 * EARTH_RADIUS_M * libm::asin(haversine.min(1.0).sqrt())
    }

    /// Writes the longitude and the latitude with up to 17 decimals.
    pub(super) fn write(self, reply: &mut Reply<'_>) {
        reply.array(2);
        for degrees in [self.longitude, self.latitude] {
            let digits = format!("{degrees:.17}");
            let digits = digits.trim_end_matches('0').trim_end_matches('.');
            match reply.protocol() {
                Protocol::Resp2 => reply.bulk(digits),
                Protocol::Resp3 => reply.written(format!(",{digits}\r\n").as_bytes()),
            }
        }
    }
}

/// Parses a unit of length, and returns it in metres.
pub(super) fn parse_unit(argument: &[u8]) -> Result<f64, CommandError> {
    match argument.to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(CommandError::Other("unsupported unit provided. please use M, KM, FT, MI".to_owned())),
    }
}

/// Writes a distance, which is a string with four decimals in both protocols.
pub(super) fn write_distance(reply: &mut Reply<'_>, distance: f64) {
    reply.bulk(format!("{distance:.4}"));
}
