//! What a node reports about itself: its status, events and conflicts.

pub(crate) mod conflicts;
pub mod events;
pub(crate) mod inspection;
pub mod status;
