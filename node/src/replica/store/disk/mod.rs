//! The disk tier, which stores entries evicted from memory. It is emptied at each start.
//!
//! A record on disk is addressed by its key's hash and its version, and memory tracks which version is
//! current. A lost, damaged or late write therefore causes a miss, never an older value.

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
pub(crate) use tier::{DiskEntry, DiskTier, READ_TIMEOUT};
