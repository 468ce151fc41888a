//! Commands about lists.

pub(crate) mod edit;
mod elements;
pub(crate) mod moves;
pub(crate) mod pop;
pub(crate) mod position;
pub(crate) mod push;
pub(crate) mod read;
mod repeated;
