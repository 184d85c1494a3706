//! Parses positions and units from arguments, and writes positions and distances to replies.

use super::position::Position;
use crate::commands::prelude::*;
use crate::commands::scores::{NOT_A_FLOAT, parse_double};

pub(super) fn parse_position([longitude, latitude]: [&[u8]; 2]) -> Outcome<Position> {
    let (longitude, latitude) =
        (parse_double(longitude, NOT_A_FLOAT)?, parse_double(latitude, NOT_A_FLOAT)?);
    let position = Position { longitude, latitude };
    if !position.is_valid() {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(error(text));
    }
    Ok(position)
}

/// Parses `M | KM | FT | MI` and returns the unit's length in meters.
pub(super) fn parse_unit(args: &mut Args<'_>) -> Outcome<f64> {
    match args.keyword().as_deref() {
        Some(b"m") => Ok(1.0),
        Some(b"km") => Ok(1000.0),
        Some(b"ft") => Ok(0.3048),
        Some(b"mi") => Ok(1609.34),
        _ => Err(error("ERR unsupported unit provided. please use M, KM, FT, MI")),
    }
}

pub(super) fn write_position(reply: &mut ReplyWriter, position: Position) {
    reply.array(2);
    reply.double(position.longitude);
    reply.double(position.latitude);
}

/// A distance is a string with four decimal places, even in RESP3.
pub(super) fn write_distance(reply: &mut ReplyWriter, distance: f64) {
    let scaled = libm::rint(distance * 10_000.0) as u64;
    reply.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000));
}
