//! Error types. Each error documents its effect on the data.

mod cache;
mod failure;
mod node;

pub use self::cache::{CacheError, LoadError};
pub(crate) use self::failure::Failure;
pub use self::node::{ForgetError, MaintenanceError, NodeError, NotReady};
pub use crate::cluster::lock_group::LockError;
