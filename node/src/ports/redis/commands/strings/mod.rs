//! Commands about strings and numbers.

pub(crate) mod fence;
pub(crate) mod get;
pub(crate) mod incr;
pub(crate) mod lcs;
pub(crate) mod range;
pub(crate) mod set;
pub(crate) mod set_options;
pub(crate) mod throttle;
