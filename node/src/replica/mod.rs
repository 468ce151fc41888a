//! This node's data, and what it knows of the other replicas. Nothing here waits for the network.

mod acknowledgements;
pub(crate) mod clock;
mod disk_reads;
mod eviction;
mod fetched_copies;
pub(crate) mod handed_keys;
mod invalidation;
mod journal;
pub(crate) mod limits;
mod loading;
mod lost_edits;
mod near_reads;
mod on_change;
mod options;
pub(crate) mod outbox;
mod phase;
mod placement;
pub(crate) mod progress;
mod snapshots;
mod state;
mod status;
mod units;
mod unstored;
mod view;
mod write_scope;

pub(crate) use loading::LATEST;
pub(crate) use near_reads::Near;
pub(crate) use on_change::ChangeCause;
pub use options::{Condition, SetExpiry, SetOptions, Ttl, Version};
pub(crate) use phase::Phase;
pub(crate) use placement::Departing;
pub(crate) use progress::{Filling, NEW_OWNER_GRACE};
pub(crate) use state::Replica;
pub(crate) use status::StatusSource;
pub(crate) use units::Units;
pub use view::View;
