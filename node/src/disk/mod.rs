//! The disk tier: room for what memory evicts. It is emptied at each start.
//!
//! A record on disk is found by the hash of its key and its version, and memory says which version counts. So whatever the disk loses,
//! damages or writes late is a miss, and never an older value.

#[cfg(unix)]
mod folder;
mod invalidated;
mod record;
mod settings;
mod storage;
mod tier;
mod write_queue;

#[cfg(unix)]
#[doc(hidden)]
pub use folder::DiskFolder;
pub use settings::DiskSettings;
#[doc(hidden)]
pub use storage::DiskStorage;
pub use tier::DiskStatus;
pub(crate) use tier::{DiskTier, Stored};
