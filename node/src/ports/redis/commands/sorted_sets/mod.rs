//! Commands about sorted sets.

pub(crate) mod add;
pub(crate) mod bounds;
pub(crate) mod members;
pub(crate) mod pop;
pub(crate) mod random;
pub(crate) mod range;
pub(crate) mod rank;
pub(crate) mod remove;
pub(crate) mod scan;
pub(crate) mod score;
pub(crate) mod union_inter_diff;
