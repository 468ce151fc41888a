//! Support for web services: HTTP layers, and a store for sessions.

#[cfg(feature = "tower")]
pub mod layers;
#[cfg(feature = "sessions")]
pub mod sessions;
