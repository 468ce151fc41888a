//! What a Rust service calls: the [`cache`] with its handles, the [`codec`]s of typed values, and support for [`web`]
//! services.
//!
//! These modules turn calls into operations of the engine. They keep no replicated state, and define no request between
//! nodes.

pub mod cache;
pub mod codec;
pub(crate) mod web;
