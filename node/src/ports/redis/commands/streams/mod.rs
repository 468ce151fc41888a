//! Commands about streams.
//!
//! Both sides of a partition can add entries under the same ID. Such entries are all kept, and every command
//! treats them as neighbours in one order.

pub(crate) mod add;
mod entries;
mod error;
pub(crate) mod groups;
mod id;
pub(crate) mod info;
pub(crate) mod last_ids;
pub(crate) mod range;
pub(crate) mod read;
pub(crate) mod remove;
pub(crate) mod set_id;
mod trim;
