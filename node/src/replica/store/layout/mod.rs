//! How entries are laid out in memory: shards, slots and packed records.

pub(super) mod actors;
pub(super) mod compaction;
pub(super) mod copies;
pub(super) mod counts;
pub(super) mod due;
pub(super) mod flush_bound;
pub(super) mod order;
pub(super) mod originals;
pub(super) mod prefetch;
pub(super) mod record;
mod rewrite;
pub(super) mod shard;
pub(super) mod slots;
mod steps;
pub(super) mod table_place;
