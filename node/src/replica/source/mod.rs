//! Sources: the systems of record behind namespaces. A missing key is loaded from the source, and writes can
//! be forwarded to it.
//!
//! Implement [`BackingStore`], or use `SqlTable` (feature `sql`) or `Objects` (feature `objects`), and
//! configure it on every node as a [`Source`]. [`MemoryStore`] stands in for them in tests.

mod attached;
mod backing_store;
mod dirty_keys;
pub(crate) mod journal;
mod memory;
#[cfg(feature = "objects")]
mod objects;
mod settings;
#[cfg(feature = "sql")]
mod sql;

/// For implementations of [`BackingStore`].
pub use async_trait::async_trait;
pub use attached::SourceStatus;
pub(crate) use attached::{AttachedSource, BATCH_LIMIT, SourceWrite};
pub use backing_store::{BackingStore, BatchResult, Delete, SourceError, Write, WriteMode, WriteStamp};
pub(crate) use dirty_keys::Due;
pub use memory::MemoryStore;
#[cfg(feature = "objects")]
pub use objects::Objects;
pub use settings::Source;
#[cfg(feature = "sql")]
pub use sql::SqlTable;
