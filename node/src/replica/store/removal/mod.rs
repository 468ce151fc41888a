//! Removes dead records, and keeps the data that they removed from returning.

pub(super) mod fence;
mod spent_shares;
pub(super) mod tombstone_collection;
pub(super) mod tombstone_queue;
