//! Commands about serialized values. The format itself is in [`rdb::payload`](crate::ports::redis::rdb::payload).

pub(crate) mod dump;
mod error;
pub(crate) mod export;
mod groups;
pub(crate) mod restore;
