//! Publish/subscribe.

pub(crate) mod census;
pub(crate) mod publish;
pub(crate) mod subscribe;
