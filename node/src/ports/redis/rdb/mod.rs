//! The RDB format of Redis and Valkey: whole files for `rumour import` and `export`, and the payloads of `DUMP`
//! and `RESTORE`, which hold one value each.
//!
//! The only link to nodes is their size limits, which bound the memory use whatever lengths the input
//! declares. Files of newer RDB versions are accepted too: a new layout always gets a new type code, and an
//! unknown type code is an error.
//!
//! This module is not part of the public API. It is public for the `rumour` binary and the fuzzer.

mod collector;
mod error;
mod file;
mod groups;
mod input;
mod layout;
mod output;
mod packed;
#[cfg(feature = "binary")]
mod padding;
pub mod payload;
mod skip;
mod stream;
#[cfg(test)]
mod tests;
mod value;
#[cfg(feature = "binary")]
mod writer;

pub use crate::replica::state::limits::SizeLimits;
pub use error::Error;
pub use file::{About, Key, Reader, Record};
pub use groups::{PendingEntry, StreamConsumer, StreamGroup};
pub use rumour_crdt::StreamId;
pub use value::{Element, Kind, Stream, StreamEntry, StreamHistory, Unsupported, Value};
#[cfg(feature = "binary")]
pub use writer::{Target, Writer};
