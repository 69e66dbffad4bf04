//! Points on the earth, the distances between them, and their forms in commands and replies.

use serde::{Deserialize, Serialize};

use crate::number::{NO_FLOAT, float};
use crate::{CommandError, Reply};

/// A longitude and a latitude, in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    pub(super) fn parse(longitude: &[u8], latitude: &[u8]) -> Result<Self, CommandError> {
        let degrees = |word| float(word).ok_or(CommandError::Fixed(NO_FLOAT));
        let longitude = degrees(longitude)?;
        let latitude = degrees(latitude)?;
        if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
            return Err(CommandError::Position(format!(
                "{longitude:.6},{latitude:.6}"
            )));
        }
        Ok(Self {
            longitude,
            latitude,
        })
    }

    /// The length of the shortest way on a sphere, by the haversine formula.
    pub(super) fn meters_to(self, other: Self) -> f64 {
        let across = half_sine(self.longitude, other.longitude);
        if across == 0.0 {
            return self.meters_to_latitude(other.latitude);
        }
        let along = half_sine(self.latitude, other.latitude);
        let cosines = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        arc_meters(along * along + cosines * across * across)
    }

    /// The length of the way due north or south to a latitude.
    pub(super) fn meters_to_latitude(self, latitude: f64) -> f64 {
        EARTH_RADIUS_METERS * (latitude.to_radians() - self.latitude.to_radians()).abs()
    }

    /// The longitude and the latitude, with up to 17 digits after the decimal point.
    pub(super) fn reply(self) -> Reply {
        let text = |degrees: f64| {
            let mut text = format!("{degrees:.17}");
            text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
            Reply::Decimal(text)
        };
        Reply::Array(vec![text(self.longitude), text(self.latitude)])
    }
}

/// The sine of half the angle between two others, which are in degrees.
pub(super) fn half_sine(from: f64, to: f64) -> f64 {
    ((to.to_radians() - from.to_radians()) / 2.0).sin()
}

/// The length of the arc with this haversine.
pub(super) fn arc_meters(haversine: f64) -> f64 {
    2.0 * EARTH_RADIUS_METERS * haversine.sqrt().min(1.0).asin()
}

/// The unit of the lengths in a command and its reply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LengthUnit {
    #[default]
    #[serde(rename = "m")]
    Meters,
    #[serde(rename = "k")]
    Kilometers,
    #[serde(rename = "f")]
    Feet,
    #[serde(rename = "i")]
    Miles,
}

impl LengthUnit {
    pub(super) fn parse(upper: &[u8]) -> Result<Self, CommandError> {
        Ok(match upper {
            b"M" => Self::Meters,
            b"KM" => Self::Kilometers,
            b"FT" => Self::Feet,
            b"MI" => Self::Miles,
            _ => return Err(CommandError::Fixed(NO_UNIT)),
        })
    }

    /// The length of the unit. The mile is that of Redis, 4 mm short.
    pub(super) const fn meters(self) -> f64 {
        match self {
            Self::Meters => 1.0,
            Self::Kilometers => 1_000.0,
            Self::Feet => 0.3048,
            Self::Miles => 1_609.34,
        }
    }

    /// A distance in this unit, with four digits after the decimal point.
    pub(super) fn reply(self, meters: f64) -> Reply {
        let digits = (meters / self.meters() * 10_000.0).round_ties_even() as u64;
        Reply::Bulk(format!("{}.{:04}", digits / 10_000, digits % 10_000).into())
    }
}

pub(super) const LONGITUDE_MAX: f64 = 180.0;
/// Where the square map of the Web Mercator projection ends.
pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;
/// The radius with which Redis computes distances.
pub(super) const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
const NO_UNIT: &str = "ERR unsupported unit provided. please use M, KM, FT, MI";
