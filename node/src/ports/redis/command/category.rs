//! Access categories that do not follow from a command's flags, as bits.

pub(crate) const KEYSPACE: u16 = 1;
pub(crate) const STRING: u16 = 1 << 1;
pub(crate) const DANGEROUS: u16 = 1 << 2;
pub(crate) const CONNECTION: u16 = 1 << 3;
pub(crate) const SET: u16 = 1 << 4;
pub(crate) const SORTED_SET: u16 = 1 << 5;
pub(crate) const HASH: u16 = 1 << 6;
pub(crate) const TRANSACTION: u16 = 1 << 7;
pub(crate) const ADMINISTRATION: u16 = 1 << 8;
pub(crate) const LIST: u16 = 1 << 9;
pub(crate) const STREAM: u16 = 1 << 10;
pub(crate) const BITMAP: u16 = 1 << 11;
pub(crate) const GEO: u16 = 1 << 12;
pub(crate) const HYPERLOGLOG: u16 = 1 << 13;
pub(crate) const SCRIPTING: u16 = 1 << 14;

/// The categories of the types that have elements.
pub(crate) const COLLECTIONS: u16 = SET | SORTED_SET | HASH | LIST | GEO | STREAM;
