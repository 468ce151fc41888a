//! Commands about hashes.

pub(crate) mod expire;
pub(crate) mod extended;
pub(crate) mod fields;
pub(crate) mod get;
pub(crate) mod incr;
pub(crate) mod random;
pub(crate) mod scan;
pub(crate) mod set;
