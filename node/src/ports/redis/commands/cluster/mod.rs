//! `CLUSTER`, and the other commands that clients of a Redis Cluster send.

pub(crate) mod nodes;
pub(crate) mod readonly;
pub(crate) mod slot_keys;
pub(crate) mod slots;
pub(crate) mod topology;
