//! [`Replica`], which joins the store, the clock, the outboxes and the tables of the features. Each file has its methods
//! for one job.

mod acknowledgements;
mod disk_reads;
mod eviction;
mod fetched_copies;
mod foreign_copies;
pub(crate) mod handed_keys;
mod invalidation;
mod journal;
pub(crate) mod limits;
mod lite;
mod loading;
mod near_reads;
mod new;
mod on_change;
mod options;
mod phase;
mod placement;
pub(crate) mod removal;
mod replica;
mod rollback;
mod snapshots;
mod status;
mod units;
mod unstored;
mod view;
mod write_scope;

use foreign_copies::Departing;
pub(crate) use loading::LATEST;
use near_reads::Near;
pub(crate) use new::ReplicaSettings;
pub(crate) use on_change::ChangeCause;
pub use options::{Condition, SetExpiry, SetOptions, Ttl, Version};
use phase::Phase;
pub(crate) use removal::{Filling, NEW_OWNER_GRACE};
pub(crate) use replica::Replica;
pub(crate) use rollback::Rollback;
use status::StatusSource;
use units::Units;
pub use view::View;
