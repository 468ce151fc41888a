//! Commands about geospatial indexes, which are sorted sets whose scores are 52-bit geohashes.

mod area;
mod geohash;
pub(crate) mod members;
mod point;
pub(crate) mod query;
pub(crate) mod search;
