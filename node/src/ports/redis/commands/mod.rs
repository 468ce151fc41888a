//! The command handlers, grouped as in Redis. The number of arguments is checked against the command table
//! before a handler runs.

pub(crate) mod arguments;
pub(crate) mod bitmaps;
pub(crate) mod cluster;
mod collection_scan;
mod collections;
pub(crate) mod connection;
pub(crate) mod expiry_options;
pub(crate) mod generic;
pub(crate) mod geo;
pub(crate) mod hashes;
pub(crate) mod help;
pub(crate) mod hyperloglog;
mod intersection_size;
pub(crate) mod lists;
pub(crate) mod loading;
mod multi_pop;
pub(crate) mod pubsub;
mod random_elements;
pub(crate) mod role;
#[cfg(feature = "scripts")]
pub(crate) mod scripts;
pub(crate) mod sentinel;
pub(crate) mod serialization;
pub(crate) mod server;
pub(crate) mod set_clauses;
pub(crate) mod sets;
pub(crate) mod short_requests;
pub(crate) mod single_elements;
pub(crate) mod sorted_sets;
pub(crate) mod streams;
pub(crate) mod strings;
mod type_names;
mod value_encoding;
