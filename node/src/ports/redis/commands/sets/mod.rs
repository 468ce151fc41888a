//! Commands about sets.

pub(crate) mod add;
pub(crate) mod members;
pub(crate) mod pop;
pub(crate) mod random;
pub(crate) mod scan;
pub(crate) mod union_inter_diff;
