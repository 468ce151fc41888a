//! Removes dead records, and keeps the data that they removed from returning.

pub(super) mod fence;
pub(super) mod merged_writes;
pub(super) mod open_writes;
mod spent_shares;
pub(super) mod tombstone_collection;
pub(super) mod tombstone_queue;
